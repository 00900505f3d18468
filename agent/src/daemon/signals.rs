//! Signal handling.
//!
//! By default most signals kill a process at once, so other nodes would declare it dead instead of
//! receiving its leave message. Every catchable signal therefore either stops the agent gracefully
//! or is logged. Two are not logged: SIGPIPE, which any reader that hangs up causes, and SIGXFSZ,
//! which accompanies a failed write that is reported anyway. Signals that report a crash, or that
//! pause or kill a process, keep their default action.

use std::io::{self, IsTerminal};

use peerage_base::task::spawn;
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};
use tokio::sync::mpsc;
use tracing::{info, warn};

/// A callback that reloads the configuration, and returns a summary or an error message for the
/// log.
pub type Reload = Box<dyn FnMut() -> Result<String, String> + Send>;

/// How the agent reacts to a signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SignalAction {
    Stop,
    /// Reload the configuration. If the agent runs on a terminal, stop instead, because there
    /// SIGHUP means that the terminal was closed.
    Hangup,
    Log,
    /// Ignore the signal without logging, because the operation that caused it reports its own
    /// error.
    Ignore,
}

/// The signals that the agent catches: those that would otherwise terminate it.
const SIGNALS: [(&str, Signal, SignalAction); 14] = [
    ("SIGHUP", Signal::HUP, SignalAction::Hangup),
    ("SIGINT", Signal::INT, SignalAction::Stop),
    ("SIGQUIT", Signal::QUIT, SignalAction::Stop),
    ("SIGUSR1", Signal::USR1, SignalAction::Log),
    ("SIGUSR2", Signal::USR2, SignalAction::Log),
    ("SIGALRM", Signal::ALARM, SignalAction::Log),
    ("SIGTERM", Signal::TERM, SignalAction::Stop),
    ("SIGXCPU", Signal::XCPU, SignalAction::Log),
    // Catching SIGXFSZ makes a write beyond the file size limit return an error instead of killing
    // the process.
    ("SIGXFSZ", Signal::XFSZ, SignalAction::Ignore),
    ("SIGVTALRM", Signal::VTALARM, SignalAction::Log),
    ("SIGIO", Signal::IO, SignalAction::Log),
    ("SIGSTKFLT", Signal::STKFLT, SignalAction::Log),
    ("SIGPROF", Signal::PROF, SignalAction::Log),
    // SIGPWR announces a power failure, so stop gracefully.
    ("SIGPWR", Signal::POWER, SignalAction::Stop),
];

/// The signal handlers of this process.
pub struct Signals {
    receiver: mpsc::Receiver<(&'static str, SignalAction)>,
    reload: Reload,
    /// Whether the agent runs on a terminal. If so, SIGHUP stops it instead of reloading the
    /// configuration.
    on_terminal: bool,
}

impl Signals {
    /// Installs the signal handlers.
    ///
    /// # Errors
    /// If the system is out of resources.
    pub fn catch(reload: Reload) -> io::Result<Self> {
        let (sender, caught) = mpsc::channel(SIGNALS.len());
        for (name, signal, action) in SIGNALS {
            let signal = unix::signal(SignalKind::from_raw(signal.as_raw()))?;
            spawn(forward_signals(signal, name, action, sender.clone()));
        }
        Ok(Self { receiver: caught, reload, on_terminal: io::stderr().is_terminal() })
    }

    /// Handles signals until one stops the agent.
    pub async fn stop(&mut self) {
        while let Some((name, action)) = self.receiver.recv().await {
            match action {
                SignalAction::Stop => return info!("{name}: stopping"),
                SignalAction::Hangup if self.on_terminal => {
                    return info!("{name}: the terminal is gone; stopping");
                }
                SignalAction::Hangup => match (self.reload)() {
                    Ok(summary) => info!("{name}: the configuration was reloaded: {summary}"),
                    Err(error) => warn!("{name}: the configuration was not reloaded: {error}"),
                },
                SignalAction::Ignore => {}
                SignalAction::Log => warn!("{name} is ignored"),
            }
        }
    }
}

async fn forward_signals(
    mut signal: unix::Signal,
    name: &'static str,
    action: SignalAction,
    to: mpsc::Sender<(&'static str, SignalAction)>,
) {
    while signal.recv().await.is_some() {
        if to.send((name, action)).await.is_err() {
            return;
        }
    }
}
