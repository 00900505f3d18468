//! Runs the command-line tools of engines that have no socket.

use std::path::Path;
use std::time::Duration;

use peerage_base::process::{RunError, Runner};
use peerage_base::transient_unit;
use peerage_model::guests::{DEADLINE_MAX, Health};
use tokio::process::Command;

use super::driver::EngineError;

/// A backstop that is longer than any power action. The caller enforces the action's own deadline.
const COMMAND_TIMEOUT: Duration = DEADLINE_MAX.saturating_mul(2);

/// Maximum output of a command, in bytes.
const OUTPUT_BYTES_MAX: u64 = 16 << 20;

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
    if !rustix::process::geteuid().is_root() {
        return Err(EngineError::new(Health::Denied, format!("only root can run {}", argv[0])));
    }
    let is_unit = user.is_some() || Path::new("/run/systemd/system").exists();
    let mut command = if is_unit { unit_command(user, argv[0]) } else { Command::new(argv[0]) };
    // Reject `$`, because systemd would expand it as a variable in the command line.
    if argv.iter().any(|word| word.contains('$')) {
        return Err(EngineError::failed(
            "a guest whose name contains $ cannot be controlled from a command line",
        ));
    }
    command.args(&argv[1..]);
    let output = Runner::new(command, timeout).capture(OUTPUT_BYTES_MAX).await;
    let output = output.map_err(|error| match error {
        RunError::Spawn(error) => {
            EngineError::failed(format!("{} cannot be started: {error}", argv[0]))
        }
        error => EngineError::failed(format!("{}: {error}", argv[0])),
    })?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let error_output = String::from_utf8_lossy(if output.stderr.is_empty() {
        &output.stdout
    } else {
        &output.stderr
    });
    Err(EngineError::failed(format!("{} failed ({}): {error_output}", argv[0], output.status)))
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
