//! Compares the echo of a keystroke in a console, through a second node, with that in OpenSSH.
//!
//! All programs run on the loopback interface of one network namespace, and the clients on
//! pseudo-terminals. The sessions take turns, so they see the same machine.

use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Parser;
use peerage_tests::Agent;
use peerage_tests::bench::arguments::min_integer_parser;
use peerage_tests::bench::stats::quantile;
use peerage_tests::clients::terminal::TerminalSession;
use peerage_tests::helper::HelperProcess;
use peerage_tests::programs::sshd::{SshComparison, print_comparison};

const KEYSTROKES: usize = 200;

/// Every process is asleep again before the next key, as with a typist.
const PAUSE: Duration = Duration::from_millis(10);

/// The program echoes, as a shell's line editor does.
const ECHO: &str = "stty raw -echo; echo ready; exec cat";

/// Compare the latency of a console with that of ssh. Needs root and openssh-server.
#[derive(Debug, Parser)]
struct CompareArgs {
    /// Number of runs
    #[arg(long, default_value = "9", value_parser = min_integer_parser(1))]
    runs: usize,
}

fn main() {
    let args = CompareArgs::parse();
    let site = SshComparison::start();
    let fleet = &site.fleet;
    let _helper = HelperProcess::start_for_agent(&fleet[1], "[shell]\n");
    let console = |agent: &Agent| {
        agent.cli_command(&["node", "shell", "--tty", "pve-2", "--", "sh", "-c", ECHO])
    };
    let ssh = |options: &[&str]| site.client("ssh", options, &["-t", "127.0.0.2", ECHO]);
    let runs = Vec::from_iter((0..args.runs).map(|_| {
        median_echoes([console(&fleet[0]), console(&fleet[1]), ssh(&[]), ssh(&["-J", "127.0.0.1"])])
    }));
    print_comparison("Echo, ms", "ssh", &runs);
}

/// Returns the median time of an echo in each session, in milliseconds.
fn median_echoes(commands: [Command; 4]) -> [f64; 4] {
    let mut sessions = commands.map(|command| (TerminalSession::attach(command), Vec::new()));
    for (session, _) in &mut sessions {
        session.expect("ready");
    }
    for _ in 0..KEYSTROKES {
        for (session, times) in &mut sessions {
            sleep(PAUSE);
            let typed = Instant::now();
            session.type_text("k").expect("k");
            times.push(typed.elapsed().as_secs_f64() * 1e3);
        }
    }
    sessions.map(|(_, times)| quantile(&times, 0.5))
}
