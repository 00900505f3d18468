//! Signal handling: the agent shuts down gracefully or logs the signal, and never dies silently.

use std::fs;

use peerage_tests::wait::{SOON, until};
use peerage_tests::{Agent, Fleet, process};
use rustix::process::Signal;

/// Signals that must not stop the agent, although their default action terminates a process.
const STRAY: [(&str, Signal); 9] = [
    ("SIGHUP", Signal::HUP),
    ("SIGUSR1", Signal::USR1),
    ("SIGUSR2", Signal::USR2),
    ("SIGALRM", Signal::ALARM),
    ("SIGXCPU", Signal::XCPU),
    ("SIGVTALRM", Signal::VTALARM),
    ("SIGPROF", Signal::PROF),
    ("SIGIO", Signal::IO),
    ("SIGSTKFLT", Signal::STKFLT),
];

#[test]
fn stray_signal_is_logged_and_ignored() {
    let agent = Agent::start("pve-1");
    for (name, stray) in STRAY {
        process::send_signal(agent.pid(), stray);
        let log = || agent.log_tail();
        until(&format!("{name} is logged"), SOON, log, |log| log.contains(name));
        agent.status();
    }
    // SIGPIPE follows a reader's disconnect and SIGXFSZ a failed write. The agent ignores both
    // without logging.
    for known in [Signal::PIPE, Signal::XFSZ] {
        process::send_signal(agent.pid(), known);
        agent.status();
    }
}

#[test]
fn sighup_reloads_configuration() {
    let mut agent = Agent::new("pve-1").with_config("log = \"warn\"\n");
    agent.restart();
    assert_eq!(agent.log_tail(), "", "only warnings are logged");
    let says = |words: &str| {
        let log = || agent.log_tail();
        until(&format!("{words:?} is logged"), SOON, log, |log| log.contains(words));
    };
    fs::write(agent.temp_file_path("peerage.toml"), "log = \"info\"\ngroup = \"wheel\"\n").unwrap();
    process::send_signal(agent.pid(), Signal::HUP);
    says("the log level is now \"info\"; the changes to group take effect when the agent restarts");

    fs::write(agent.temp_file_path("peerage.toml"), "lgo = \"info\"\n").unwrap();
    process::send_signal(agent.pid(), Signal::HUP);
    says("the configuration was not reloaded: unknown key \"lgo\"");
    agent.status();
}

#[test]
fn stop_signal_sends_leave_message() {
    for (name, stop) in [
        ("SIGTERM", Signal::TERM),
        ("SIGINT", Signal::INT),
        ("SIGQUIT", Signal::QUIT),
        ("SIGPWR", Signal::POWER),
    ] {
        let mut fleet = Fleet::create(2);
        let mut leaver = fleet.take_agent(1);
        process::send_signal(leaver.pid(), stop);
        assert!(leaver.wait_for_exit().success(), "{name}: {}", leaver.log_tail());
        let events = || fleet[0].run_cli(&["events"]).assert_exit(0).stdout;
        until(&format!("{name} is seen as a graceful stop"), SOON, events, |events| {
            events.lines().any(|line| line.contains("stopped") && line.contains(leaver.name()))
        });
    }
}
