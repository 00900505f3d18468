//! Runs the command-line tools of engines that have no socket.

use std::path::Path;
use std::process::Stdio;

use peerage_model::guests::Health;
use tokio::process::Command;

use super::driver::Trouble;

/// Runs a command as root, or as `user`, and returns its stdout. Under systemd it runs in a
/// transient unit, so that a guest inherits neither the sandbox nor the cgroup of this process.
///
/// # Errors
/// If this process is not root, or if the command fails; the error includes its output.
pub(super) async fn run(user: Option<u32>, words: &[&str]) -> Result<String, Trouble> {
    if !rustix::process::geteuid().is_root() {
        return Err(Trouble::new(Health::Denied, format!("only root can run {}", words[0])));
    }
    let is_unit = user.is_some() || Path::new("/run/systemd/system").exists();
    let mut command = Command::new(if is_unit { "systemd-run" } else { words[0] });
    if is_unit {
        command.args(["--pipe", "--wait", "--collect", "--quiet", "--property=KillMode=process"]);
        if let Some(user) = user {
            command.args([
                format!("--uid={user}"),
                format!("--setenv=XDG_RUNTIME_DIR=/run/user/{user}"),
            ]);
        }
        command.args(["--", words[0]]);
    }
    // systemd expands variables in a command line.
    if words.iter().any(|word| word.contains('$')) {
        return Err(Trouble::failed("a name that contains $ cannot be passed on a command line"));
    }
    command.args(&words[1..]).stdin(Stdio::null()).kill_on_drop(true);
    let output = command.output().await;
    let output = output
        .map_err(|error| Trouble::failed(format!("{} cannot be started: {error}", words[0])))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let said = String::from_utf8_lossy(if output.stderr.is_empty() {
        &output.stdout
    } else {
        &output.stderr
    });
    Err(Trouble::failed(format!("{} failed ({}): {said}", words[0], output.status)))
}
