//! Consoles through a second node, with a real helper. A node shell stands for every kind here, and
//! `system::hosts` has the real engines.

mod exec;
mod fake_vms;
mod guest_agent;
mod permissions;
mod terminal;

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

use peerage_tests::helper::HelperProcess;
use peerage_tests::wait::{SOON, until};
use peerage_tests::{Agent, Fleet};
use serde_json::Value;

/// Builds a cluster in which `pve-2` allows a shell.
fn fleet_with_shell() -> (Fleet, HelperProcess) {
    let fleet = Fleet::create(2);
    let helper = HelperProcess::start_for_agent(&fleet[1], "[shell]\n");
    (fleet, helper)
}

/// Returns the command that runs a script on `pve-2`.
fn remote_script(agent: &Agent, script: &str) -> Command {
    agent.cli_command(&["node", "shell", "pve-2", "--", "sh", "-c", script])
}

/// Starts a script on `pve-2`, and returns the CLI's process and the script's PID.
fn start_script(agent: &Agent, script: &str) -> (Child, String) {
    let mut command = remote_script(agent, &format!("echo $$; {script}"));
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let pid = BufReader::with_capacity(1, child.stdout.as_mut().unwrap()).lines().next();
    match pid {
        Some(pid) => (child, pid.unwrap()),
        None => panic!("{:?}", child.wait_with_output()),
    }
}

#[track_caller]
fn wait_until_gone(pid: &str) {
    let state = || std::fs::read_to_string(format!("/proc/{pid}/stat")).ok();
    until("the command has ended", SOON, state, |it| {
        it.as_ref().is_none_or(|it| it.contains(") Z "))
    });
}

/// Waits for the latest task with this action to have a status, and returns it with its output.
#[track_caller]
fn wait_for_task(agent: &Agent, action: &str, status: &str) -> Value {
    let latest =
        || agent.client().get(&format!("tasks?action={action}")).unwrap()["tasks"][0].clone();
    let task = until("the task has its status", SOON, latest, |task| task["status"] == status);
    agent.client().get(&format!("tasks/{}", task["id"].as_str().unwrap())).unwrap()
}
