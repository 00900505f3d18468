//! Runs the host's tools.

use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;
use std::{env, panic, thread};

use peerage_base::process::Runner;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::process::Command;

use crate::UplinkError;

const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

const QUERY_TIMEOUT: Duration = Duration::from_secs(60);
const OUTPUT_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Longer than the minute for which dhclient waits for a lease.
const STEP_TIMEOUT: Duration = Duration::from_secs(100);
const LINE_BYTES_MAX: u64 = 1024;

pub(crate) fn is_installed(program: &str) -> bool {
    env::split_paths(PATH).any(|dir| dir.join(program).is_file())
}

pub(crate) fn has_systemd() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

pub(crate) fn is_active(unit: &str) -> bool {
    run(&["systemctl", "is-active", "--quiet", unit]).is_ok()
}

/// Runs a command that must succeed, and returns its standard output.
pub(crate) fn run(words: &[&str]) -> Result<String, UplinkError> {
    let runner = Runner::new(build(words), QUERY_TIMEOUT);
    // The runner starts a runtime, which is impossible on a thread that already has one.
    let outcome = thread::scope(|scope| {
        let running = scope.spawn(|| runner.capture_blocking(OUTPUT_BYTES_MAX));
        running.join().unwrap_or_else(|payload| panic::resume_unwind(payload))
    });
    let output = outcome.map_err(|error| failure(words, error))?;
    if !output.status.success() {
        return Err(failure(words, String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs `ip` and parses its output.
pub(crate) fn query_ip<T: DeserializeOwned>(arguments: &[&str]) -> Result<Vec<T>, UplinkError> {
    let words = [&["ip", "-json"], arguments].concat();
    let output = run(&words)?;
    if output.trim().is_empty() {
        return Ok(Vec::new());
    }
    serde_json::from_str(&output).map_err(|error| failure(&words, error))
}

fn build(words: &[&str]) -> Command {
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).env("PATH", PATH).env("LC_ALL", "C");
    command
}

fn failure(words: &[&str], reason: impl ToString) -> UplinkError {
    UplinkError::Command { command: words.join(" "), reason: reason.to_string() }
}

/// A command that the guard runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Step {
    words: Vec<String>,
    pub(crate) may_fail: bool,
}

impl Step {
    /// Creates a step whose failure causes a rollback. Spaces separate the arguments.
    pub(crate) fn required(line: &str) -> Self {
        Self { words: line.split_whitespace().map(str::to_owned).collect(), may_fail: false }
    }

    pub(crate) fn optional(line: &str) -> Self {
        Self { may_fail: true, ..Self::required(line) }
    }

    /// Runs and logs the command, without waiting for a DHCP client that it leaves behind.
    pub(crate) fn run(&self) -> Result<(), UplinkError> {
        let words = Vec::from_iter(self.words.iter().map(String::as_str));
        eprintln!("+ {}", words.join(" "));

        let runner = Runner::new(build(&words), STEP_TIMEOUT).own_process_group();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| failure(&words, error))?;

        let (sender, lines) = mpsc::channel();
        let status = runtime.block_on(runner.stream_lines(LINE_BYTES_MAX, move |line: &[u8]| {
            let line = String::from_utf8_lossy(line).trim().to_owned();
            eprintln!("{line}");
            // Nobody reads the lines of a background process.
            let _ = sender.send(line);
        }));
        let status = status.map_err(|error| failure(&words, error))?;
        if status.success() {
            return Ok(());
        }
        Err(failure(&words, lines.try_iter().last().unwrap_or_else(|| status.to_string())))
    }
}
