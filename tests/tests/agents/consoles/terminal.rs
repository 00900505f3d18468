//! The CLI on a terminal.

use peerage_tests::Agent;
use peerage_tests::clients::terminal::TerminalSession;
use peerage_tests::process::send_signal;
use rustix::process::Signal;

use super::{fleet_with_shell, wait_for_task};

fn attach(agent: &Agent, options: &[&str], script: &str) -> TerminalSession {
    TerminalSession::attach(agent.cli_command(
        &[&["node", "shell", "--tty"], options, &["pve-2", "--", "sh", "-c", script]].concat(),
    ))
}

/// See podman 10560.
#[test]
fn terminal_has_its_size_from_the_start_and_follows_a_resize() {
    let (fleet, _helper) = fleet_with_shell();
    let mut session =
        attach(&fleet[0], &[], "echo $TERM $(stty size); while sleep 0.1; do stty size; done");
    session.expect("xterm 41 132").resize(90, 30).expect("30 90");
    session.type_text("\x03").expect_exit(130);
}

#[test]
fn ctrl_c_interrupts_a_flood_and_a_large_paste_arrives_whole() {
    let (fleet, _helper) = fleet_with_shell();
    let script = "trap : INT; yes; stty raw -echo; echo ready; head -c 500000 | wc -c";
    let mut session = attach(&fleet[0], &[], script);
    session.expect("y\r\ny\r\n").type_text("\x03").expect("ready");
    session.type_text(&"é".repeat(250_000)).expect("500000").expect_exit(0);
}

#[test]
fn escape_key_works_while_the_guest_reads_nothing_and_can_be_changed() {
    let (fleet, _helper) = fleet_with_shell();
    let mut session = attach(&fleet[0], &[], "stty raw -echo; echo ready; sleep 600");
    session.expect("ready").type_text(&"x".repeat(400_000)).type_text("\x1d");
    session.expect("disconnected from pve-2").expect_exit(255);

    let mut session = attach(&fleet[0], &["--escape", "^o"], "stty raw -echo; echo ready; cat -v");
    session.expect("ready").type_text("\x1d").expect("^]").type_text("\x0f").expect_exit(255);

    let mut session = TerminalSession::attach(fleet[0].cli_command(&["node", "shell", "pve-2"]));
    session.expect("Ctrl-] disconnects").type_text("\x1d").expect_exit(0);
    wait_for_task(&fleet[0], "node.shell", "ok");
}

/// See docker/cli 6058.
#[test]
fn terminal_is_restored_after_a_signal_or_the_loss_of_the_agent() {
    let (mut fleet, _helper) = fleet_with_shell();
    let full_screen = |agent: &Agent| {
        let mut session = attach(agent, &[], r"printf '\033[?1049h\033[?25lready'; sleep 600");
        session.expect("ready");
        session
    };
    for signal in [Signal::TERM, Signal::HUP, Signal::INT, Signal::QUIT] {
        let mut session = full_screen(&fleet[0]);
        send_signal(session.pid(), signal);
        session.expect("\x1b[?1047l").expect_exit(128 + signal.as_raw());
    }
    let mut session = full_screen(&fleet[0]);
    fleet[0].kill();
    session.expect("\x1b[?1047l").expect("cut off").expect_exit(255);
}
