//! Runs the CLI as a user would.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use serde_json::Value;

use crate::binary;

/// Returns a command for the binary under test, with a clean environment.
pub fn peerage_command() -> Command {
    command_for_binary(binary::peerage_binary())
}

/// Returns a command for the given binary, without inherited `PEERAGE_*` environment variables.
pub fn command_for_binary(binary: &Path) -> Command {
    let mut command = Command::new(binary);
    remove_inherited_env(&mut command);
    // A developer's saved login must not take a test to a real cluster.
    command.env("XDG_CONFIG_HOME", "/nonexistent");
    command
}

/// Removes inherited `PEERAGE_*` and proxy variables, so that only those set by the test apply.
pub fn remove_inherited_env(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("PEERAGE_")
            || name.to_string_lossy().to_lowercase().ends_with("_proxy")
        {
            command.env_remove(name);
        }
    }
    // Remove `NOTIFY_SOCKET`, so that the agent does not send notifications to the service manager
    // that runs the tests.
    command.env_remove("NOTIFY_SOCKET");
}

/// The exit code and output of a finished command.
#[derive(Debug)]
pub struct ProcessOutput {
    /// The exit code, or -1 if a signal ended the process.
    pub code: i32,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl ProcessOutput {
    /// Runs a command to completion, with `stdin` as standard input.
    ///
    /// # Panics
    /// If it cannot be started.
    pub fn run(command: &mut Command, stdin: &str) -> Self {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the command starts");
        let mut input = child.stdin.take().expect("it was piped");
        // A write error is ignored, because a command that does not read stdin can exit before the
        // input is written.
        let _ = input.write_all(stdin.as_bytes());
        drop(input);
        child.wait_with_output().expect("the command ends").into()
    }

    /// Asserts the exit code.
    ///
    /// # Panics
    /// If it differs. The message includes all output.
    #[track_caller]
    pub fn assert_exit(self, code: i32) -> Self {
        assert_eq!(self.code, code, "stdout: {}\nstderr: {}", self.stdout, self.stderr);
        self
    }

    /// Parses standard output as JSON.
    ///
    /// # Panics
    /// If it is not JSON.
    #[track_caller]
    pub fn json(&self) -> Value {
        match serde_json::from_str(&self.stdout) {
            Ok(value) => value,
            Err(error) => panic!("{error}: {:?}, stderr: {}", self.stdout, self.stderr),
        }
    }

    /// Asserts that stderr contains each of `substrings`, ignoring case.
    ///
    /// # Panics
    /// If one is missing.
    #[track_caller]
    pub fn assert_stderr_contains(&self, substrings: &[&str]) -> &Self {
        let text = self.stderr.to_lowercase();
        for word in substrings {
            assert!(text.contains(&word.to_lowercase()), "{word:?} is not in {:?}", self.stderr);
        }
        self
    }
}

impl From<Output> for ProcessOutput {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}
