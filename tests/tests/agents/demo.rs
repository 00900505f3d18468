//! Tests of `peerage demo`, the first command that a new user runs.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use peerage_tests::agent::wait_with_timeout;
use peerage_tests::command;
use peerage_tests::programs::dockerd::{Dockerd, engines_config};
use peerage_tests::wait::{LATER, SOON, until};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// Timeout for the demo on a busy machine.
const DEMO_TIMEOUT: Duration = Duration::from_secs(120);

#[test]
fn demo_shows_its_steps_and_cleans_up() {
    let temp = temp_dir();
    let mut child = spawn_demo(&["--once"], temp.path());

    let ended = wait_with_timeout(&mut child, DEMO_TIMEOUT).expect("the demo ends");

    let output = child.wait_with_output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(ended.success(), "{stdout}{}", String::from_utf8_lossy(&output.stderr));
    assert!(stdout.contains(" ms") && stdout.contains("pve-3"), "{stdout}");
    assert_cleaned_up(temp.path());
}

#[test]
fn running_demo_cleans_up_on_a_signal() {
    for signal in [Signal::INT, Signal::TERM] {
        let temp = temp_dir();
        let mut child = spawn_and_wait_ready(temp.path());

        send_signal(&child, signal);

        wait_with_timeout(&mut child, DEMO_TIMEOUT).expect("the demo ends");
        assert_cleaned_up(temp.path());
    }
}

#[test]
fn running_demo_has_examples_and_the_guests_of_its_host() {
    let (temp, home, dockerd) = (temp_dir(), temp_dir(), Dockerd::with_containers(&["web"]));
    let config = home.path().join("peerage.toml");
    std::fs::write(&config, engines_config(&[("docker", dockerd.socket())])).unwrap();
    let mut child = spawn_demo_with(&["--nodes", "2"], temp.path(), ("PEERAGE_CONFIG", &config));
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
    let socket = lines
        .find_map(|line| Some(line.split_once("--socket ")?.1.split(' ').next()?.to_owned()))
        .unwrap();
    let run = |words: &[&str]| {
        let output =
            command::peerage_command().args(["--socket", &socket]).args(words).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };

    until(
        "the guest is listed once",
        SOON,
        || run(&["guest", "list"]),
        |list| list.matches("web").count() == 1,
    );
    assert!(
        run(&["user", "list"]).contains("ada")
            && run(&["settings", "list"]).contains("storage/nas1")
    );

    let create = ["--socket", &socket, "guest", "create", "pve-1/db"];
    let refusal = command::peerage_command().args(create).output().unwrap().stderr;
    let refusal = String::from_utf8(refusal).unwrap();
    assert!(refusal.contains("this is a demo without root"), "{refusal}");
    assert!(refusal.contains("`peerage setup`") && !refusal.contains("peerage-hands"), "{refusal}");

    send_signal(&child, Signal::TERM);
    wait_with_timeout(&mut child, DEMO_TIMEOUT).expect("the demo ends");
    assert_cleaned_up(temp.path());
}

#[test]
fn killed_demo_leaves_no_agents_or_files() {
    let temp = temp_dir();
    let mut child = spawn_and_wait_ready(temp.path());

    child.kill().unwrap();

    child.wait().unwrap();
    assert_cleaned_up(temp.path());
}

/// Starts the demo with its temporary files below `temp`.
fn spawn_demo(args: &[&str], temp: &Path) -> Child {
    // Keep the test away from the engines of the machine that runs it.
    spawn_demo_with(args, temp, ("PEERAGE_GUESTS", "off".as_ref()))
}

fn spawn_demo_with(args: &[&str], temp: &Path, (variable, value): (&str, &Path)) -> Child {
    let mut command = command::peerage_command();
    command.arg("demo").args(args).env("TMPDIR", temp).env(variable, value);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// Starts the demo and waits until it prints how to reach the agents.
fn spawn_and_wait_ready(temp: &Path) -> Child {
    let mut child = spawn_demo(&["--nodes", "2"], temp);
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let is_ready = lines.any(|line| line.is_ok_and(|line| line.contains("--socket")));
    if !is_ready {
        let stderr = child.wait_with_output().unwrap().stderr;
        panic!("the demo exited early: {}", String::from_utf8_lossy(&stderr));
    }
    assert!(!processes_using_dir(temp).is_empty(), "agents run");
    child
}

fn send_signal(child: &Child, signal: Signal) {
    let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw).unwrap();
    kill_process(pid, signal).unwrap();
}

fn temp_dir() -> TempDir {
    tempfile::Builder::new().prefix("peerage-test-").tempdir().unwrap()
}

#[track_caller]
fn assert_cleaned_up(temp: &Path) {
    until("no process is left", SOON, || processes_using_dir(temp), Vec::is_empty);
    let names = || fs::read_dir(temp).unwrap().map(|e| e.unwrap().file_name()).collect::<Vec<_>>();
    until("no file is left", LATER, names, Vec::is_empty);
}

/// Returns the command lines of the processes that mention this directory.
fn processes_using_dir(temp: &Path) -> Vec<String> {
    let temp = temp.to_str().unwrap();
    let lines = fs::read_dir("/proc").unwrap().filter_map(|entry| {
        let line = fs::read(entry.ok()?.path().join("cmdline")).ok()?;
        Some(String::from_utf8_lossy(&line).replace('\0', " "))
    });
    lines.filter(|line| line.contains(temp)).collect()
}
