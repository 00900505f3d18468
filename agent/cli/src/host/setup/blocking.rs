//! Runs the synchronous parts of `peerage setup` on a thread of their own.
//!
//! They run programs on their own runtimes, which cannot be nested in the CLI's. The console stays
//! on the calling thread, which prints their output.

use std::io;
use std::sync::mpsc::{self, Sender};
use std::thread;
use std::time::Duration;

use peerage_uplink::Interaction;
use rustix::termios::{QueueSelector, tcflush};

use crate::Console;

/// Runs `work`, and returns its result.
pub(super) fn run<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| scope.spawn(work).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Runs `work`, and prints the lines that it sends until it returns.
pub(super) fn run_with_output<T: Send>(
    console: &mut Console,
    work: impl FnOnce(Sender<String>) -> T + Send,
) -> T {
    let (sender, lines) = mpsc::channel();
    thread::scope(|scope| {
        let worker = scope.spawn(move || work(sender));
        for line in lines {
            console.print_info(line);
        }
        worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Runs a change of the host's network, which the user confirms unless `is_confirmed`.
pub(super) fn run_with_user<T: Send>(
    is_confirmed: bool,
    console: &mut Console,
    work: impl FnOnce(&mut dyn Interaction) -> T + Send,
) -> T {
    run_with_output(console, |output| work(&mut TerminalUser { output, is_confirmed }))
}

struct TerminalUser {
    output: Sender<String>,
    is_confirmed: bool,
}

impl Interaction for TerminalUser {
    fn report(&mut self, line: &str) {
        // The receiver lives as long as the work.
        let _ = self.output.send(line.to_owned());
    }

    fn confirm(&mut self, timeout: Duration) -> bool {
        if self.is_confirmed {
            return true;
        }
        // The answer proves that the terminal still works, so it must be typed after the change.
        if tcflush(io::stdin(), QueueSelector::IFlush).is_err() {
            return false;
        }
        let seconds = timeout.as_secs();
        self.report(&format!(
            "\nTo keep the new network, type y and Enter within {seconds} seconds. Otherwise it is \
             rolled back.\nKeep it? [y/N]"
        ));

        // A read cannot time out, so the thread may stay until the process exits.
        let (sender, answers) = mpsc::channel();
        thread::spawn(move || sender.send(io::stdin().lines().next()));
        let Ok(Some(Ok(answer))) = answers.recv_timeout(timeout) else { return false };
        matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes")
    }
}
