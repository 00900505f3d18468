//! Runs the command-line tools of engines that have no socket.

use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

use peerage_base::process::{RunError, Runner};
use peerage_base::transient_unit;
use peerage_inventory::{DEADLINE_MAX, Health};
use tokio::process::Command;

use super::driver::EngineError;

/// A backstop that is longer than any power action. The caller enforces the action's own deadline.
const COMMAND_TIMEOUT: Duration = DEADLINE_MAX.saturating_mul(2);

/// Maximum output of a command, in bytes.
const OUTPUT_BYTES_MAX: u64 = 16 << 20;

/// The length at which a line of streamed output is split, in bytes.
const LINE_BYTES_MAX: u64 = 1024;

/// How many of the last lines of stdout the error of a failed command includes.
const ERROR_LINES_MAX: usize = 2;

/// Runs a command as root, or as `user`, and returns its stdout. Under systemd it runs in a
/// transient unit, so that a guest inherits neither the sandbox nor the cgroup of this process.
///
/// # Errors
/// If this process is not root, or if the command fails; the error includes its output.
pub(super) async fn run_command(user: Option<u32>, argv: &[&str]) -> Result<String, EngineError> {
    run_command_within(user, argv, COMMAND_TIMEOUT).await
}

/// Like [`run_command`], with another backstop.
pub(super) async fn run_command_within(
    user: Option<u32>,
    argv: &[&str],
    timeout: Duration,
) -> Result<String, EngineError> {
    let command = build_command(user, argv)?;
    let output = Runner::new(command, timeout).capture(OUTPUT_BYTES_MAX).await;
    let output = output.map_err(|error| run_error(argv, error))?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    if output.status.success() {
        return Ok(stdout.into_owned());
    }
    let error_output = failure_output(&String::from_utf8_lossy(&output.stderr), &stdout);
    Err(EngineError::failed(format!("{} failed ({}): {error_output}", argv[0], output.status)))
}

/// Runs a command as root like [`run_command`], and passes each line of its stdout and stderr to
/// `on_line`, without control characters.
///
/// # Errors
/// If this process is not root, or if the command does not run to its end.
pub(super) async fn stream_command(
    argv: &[&str],
    timeout: Duration,
    mut on_line: impl FnMut(&str) + Send + 'static,
) -> Result<ExitStatus, EngineError> {
    let runner = Runner::new(build_command(None, argv)?, timeout);
    let streaming = runner.stream_lines(LINE_BYTES_MAX, move |bytes| {
        let line = String::from_utf8_lossy(bytes).replace(char::is_control, " ");
        if !line.trim().is_empty() {
            on_line(line.trim_end());
        }
    });
    streaming.await.map_err(|error| run_error(argv, error))
}

fn build_command(user: Option<u32>, argv: &[&str]) -> Result<Command, EngineError> {
    if !rustix::process::geteuid().is_root() {
        return Err(EngineError::new(Health::Denied, format!("only root can run {}", argv[0])));
    }
    let is_unit = user.is_some() || Path::new("/run/systemd/system").exists();
    if !is_unit {
        let mut command = Command::new(argv[0]);
        command.args(&argv[1..]);
        return Ok(command);
    }

    let mut command = unit_command(user, argv[0]);
    // systemd expands variables in a unit's arguments, and reads `$$` as one dollar sign. The option
    // that turns this off needs systemd 254.
    command.args(argv[1..].iter().map(|word| word.replace('$', "$$")));
    Ok(command)
}

fn run_error(argv: &[&str], error: RunError) -> EngineError {
    match error {
        RunError::Spawn(error) => {
            EngineError::failed(format!("{} cannot be started: {error}", argv[0]))
        }
        error => EngineError::failed(format!("{}: {error}", argv[0])),
    }
}

/// Returns stderr, followed by the end of stdout. A task of Proxmox VE prints only its result to
/// stderr, and its log with the cause to stdout (`tee_worker` in `RESTEnvironment.pm`).
fn failure_output(stderr: &str, stdout: &str) -> String {
    let log: Vec<&str> = stdout.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let mut parts = log[log.len().saturating_sub(ERROR_LINES_MAX)..].to_vec();
    if !stderr.trim().is_empty() {
        parts.insert(0, stderr.trim());
    }
    parts.join("; ")
}

/// Returns a command that runs a program in a transient unit, which the program's children outlive.
fn unit_command(user: Option<u32>, program: &str) -> Command {
    let mut options = vec!["--property=KillMode=process".to_owned()];
    if let Some(user) = user {
        options.push(format!("--uid={user}"));
        options.push(format!("--setenv=XDG_RUNTIME_DIR=/run/user/{user}"));
    }
    let mut command = transient_unit::command(options);
    command.arg(program);
    command
}
