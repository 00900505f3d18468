//! Signal handling.
//!
//! By default most signals kill a process at once, so other nodes would declare it dead instead of
//! receiving its leave message. Every catchable signal therefore either stops the agent gracefully
//! or is logged. Two are not logged: SIGPIPE, which any reader that hangs up causes, and SIGXFSZ,
//! which accompanies a failed write that is reported anyway. Signals that report a crash, or that
//! pause or kill a process, keep their default action.

use std::io::{self, IsTerminal};

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};
use tokio::sync::mpsc;
use tracing::{info, warn};

/// Reloads the configuration and describes the result.
pub type Reload = Box<dyn FnMut() -> Result<String, String> + Send>;

/// How the agent reacts to a signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Meaning {
    /// Stop gracefully.
    Stop,
    /// Reload the configuration, or stop if the agent runs on a terminal, which has hung up.
    Hangup,
    /// Log the signal and continue.
    Nothing,
    /// Ignore the signal: it accompanies a failure that is reported anyway.
    Known,
}

/// The signals that the agent catches: those that would otherwise terminate it.
const SIGNALS: [(&str, Signal, Meaning); 14] = [
    ("SIGHUP", Signal::HUP, Meaning::Hangup),
    ("SIGINT", Signal::INT, Meaning::Stop),
    ("SIGQUIT", Signal::QUIT, Meaning::Stop),
    ("SIGUSR1", Signal::USR1, Meaning::Nothing),
    ("SIGUSR2", Signal::USR2, Meaning::Nothing),
    ("SIGALRM", Signal::ALARM, Meaning::Nothing),
    ("SIGTERM", Signal::TERM, Meaning::Stop),
    ("SIGXCPU", Signal::XCPU, Meaning::Nothing),
    // With this caught, a write beyond the file size limit fails as on a full disk.
    ("SIGXFSZ", Signal::XFSZ, Meaning::Known),
    ("SIGVTALRM", Signal::VTALARM, Meaning::Nothing),
    ("SIGIO", Signal::IO, Meaning::Nothing),
    ("SIGSTKFLT", Signal::STKFLT, Meaning::Nothing),
    ("SIGPROF", Signal::PROF, Meaning::Nothing),
    // The power is about to fail.
    ("SIGPWR", Signal::POWER, Meaning::Stop),
];

/// The signal handlers of this process.
pub struct Signals {
    caught: mpsc::Receiver<(&'static str, Meaning)>,
    reload: Reload,
    /// Whether the agent runs on a terminal, which may hang up.
    on_terminal: bool,
}

impl Signals {
    /// Installs the signal handlers.
    ///
    /// # Errors
    /// If the system is out of resources.
    pub fn catch(reload: Reload) -> io::Result<Self> {
        let (sender, caught) = mpsc::channel(SIGNALS.len());
        for (name, signal, meaning) in SIGNALS {
            let signal = unix::signal(SignalKind::from_raw(signal.as_raw()))?;
            tokio::spawn(pass_on(signal, name, meaning, sender.clone()));
        }
        Ok(Self { caught, reload, on_terminal: io::stderr().is_terminal() })
    }

    /// Handles signals until one stops the agent.
    pub async fn stop(&mut self) {
        while let Some((name, meaning)) = self.caught.recv().await {
            match meaning {
                Meaning::Stop => return info!("{name}: stopping"),
                Meaning::Hangup if self.on_terminal => {
                    return info!("{name}: the terminal is gone; stopping");
                }
                Meaning::Hangup => match (self.reload)() {
                    Ok(told) => info!("{name}: the configuration was reloaded: {told}"),
                    Err(error) => warn!("{name}: nothing is changed: {error}"),
                },
                Meaning::Known => {}
                Meaning::Nothing => warn!("{name} is ignored"),
            }
        }
    }
}

async fn pass_on(
    mut signal: unix::Signal,
    name: &'static str,
    meaning: Meaning,
    to: mpsc::Sender<(&'static str, Meaning)>,
) {
    while signal.recv().await.is_some() {
        if to.send((name, meaning)).await.is_err() {
            return;
        }
    }
}
