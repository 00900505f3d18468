//! Tests of the binary as a process: exit codes, standard streams and environment.

use std::fs;
use std::process::{Command, Output};

use serde_json::{Value, json};

#[test]
fn no_arguments_prints_the_quick_start() {
    let output = run_peerage(&[], &[]);
    assert_eq!(output.status.code(), Some(0));
    for words in ["  peerage create NAME ", "  peerage invite ", "  peerage join "] {
        assert!(stdout_text(&output).contains(words), "{}", stdout_text(&output));
        assert!(stdout_text(&run_peerage(&["--help"], &[])).contains(words));
    }
}

#[test]
fn version_shows_the_commit_of_a_checkout() {
    let args = ["-C", env!("CARGO_MANIFEST_DIR"), "rev-parse", "--show-prefix", "HEAD"];
    let git = Command::new("git").args(args).output();
    let git = git
        .ok()
        .filter(|git| git.status.success())
        .map(|git| stdout_text(&git))
        .unwrap_or_default();
    let commit = option_env!("PEERAGE_BUILD_COMMIT").or(git.strip_prefix("agent/\n"));
    let shown = stdout_text(&run_peerage(&["--version"], &[]));
    let rest = shown.strip_prefix(concat!("peerage ", env!("CARGO_PKG_VERSION"))).expect(&shown);
    let shown_commit = rest.trim().trim_matches(['(', ')']);
    assert_eq!(shown_commit.is_empty(), commit.is_none(), "{shown}");
    assert!(commit.unwrap_or_default().starts_with(shown_commit), "{shown}");
}

#[test]
fn usage_error_with_json_flag_is_json() {
    for words in [["--json", "nonsense"], ["create", "--json"]] {
        let output = run_peerage(&words, &[]);
        assert_eq!(output.status.code(), Some(2));
        let error: Value = serde_json::from_slice(&output.stderr).unwrap();
        assert_eq!(error["code"], "bad_request", "{error}");
        assert!(output.stdout.is_empty());
    }
}

#[test]
fn the_socket_comes_from_the_flag_or_the_environment() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let flag = path("flag.sock");
    let variable = path("env.sock");
    let output = run_peerage(&["status"], &[("PEERAGE_SOCKET", &variable)]);
    assert_eq!(output.status.code(), Some(5));
    assert!(stderr_text(&output).contains(&variable), "{}", stderr_text(&output));
    let output = run_peerage(&["status", "--socket", &flag], &[("PEERAGE_SOCKET", &variable)]);
    assert!(stderr_text(&output).contains(&flag), "{}", stderr_text(&output));
}

#[test]
fn the_configuration_is_shown_with_its_sources() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("peerage.toml");
    let name = file.display().to_string();
    fs::write(&file, "group = \"wheel\"\n").unwrap();
    let words = ["config", "show", "--json", "--config", &name];
    let output = run_peerage(&words, &[("PEERAGE_LOG", "debug")]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr_text(&output));
    let shown: Value = serde_json::from_slice(&output.stdout).unwrap();
    let setting = |key: &str| {
        let found = shown.as_array().unwrap().iter().find(|setting| setting["key"] == key);
        found.unwrap_or_else(|| panic!("no {key} in {shown}")).clone()
    };
    assert_eq!(setting("group"), json!({"key": "group", "value": "wheel", "source": name}));
    assert_eq!(setting("log")["source"], "the environment variable PEERAGE_LOG");
    assert_eq!(setting("advertise")["value"], json!([]));

    fs::write(&file, "groop = \"wheel\"\n").unwrap();
    let output = run_peerage(&words[..2], &[("PEERAGE_CONFIG", &name)]);
    assert_eq!(output.status.code(), Some(2));
    assert!(
        stderr_text(&output).contains("\"groop\"") && stderr_text(&output).contains(&name),
        "{}",
        stderr_text(&output)
    );
}

#[test]
fn unknown_environment_variable_only_warns() {
    let variables = [("PEERAGE_PORT_4747_UDP", "udp://10.96.0.7:4747"), ("PEERAGE_LOG", "debug")];
    let output = run_peerage(&["config", "show", "--json", "--config", "/dev/null"], &variables);
    assert_eq!(output.status.code(), Some(0), "{}", stderr_text(&output));
    assert!(stderr_text(&output).contains("PEERAGE_PORT_4747_UDP"), "{}", stderr_text(&output));
    assert!(!stderr_text(&output).contains("PEERAGE_LOG"), "{}", stderr_text(&output));
    assert!(stdout_text(&output).contains("\"debug\""), "{}", stdout_text(&output));
}

/// Runs the `peerage` binary with the given arguments, in an environment that contains only
/// `variables`.
fn run_peerage(arguments: &[&str], variables: &[(&str, &str)]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_peerage"));
    command.args(arguments).env_clear().envs(variables.iter().copied());
    command.output().unwrap()
}

fn stdout_text(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).unwrap()
}

fn stderr_text(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}
