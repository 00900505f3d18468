//! Runs commands as child processes with a timeout.

use std::io;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::unix::pipe;
use tokio::process::{Child, ChildStdin};
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::{info, warn};

use super::mask::SecretMask;

/// Default command timeout, in seconds.
const TIMEOUT_SECONDS: u64 = 60;

/// Search path for programs.
pub(super) const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Placeholder in a command's arguments for the file that it validates.
pub(super) const FILE_PLACEHOLDER: &str = "{file}";

/// Grace period between SIGTERM and SIGKILL for a command that timed out.
const KILL_GRACE: Duration = Duration::from_secs(5);

/// Time to wait for remaining output after a command exits. It is bounded because a background
/// process can keep the pipe open.
pub(super) const OUTPUT_DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

/// Maximum length of a log line, in bytes. Longer lines are split.
pub(super) const LINE_MAX: u64 = 500;

/// Maximum length of a line that is masked and logged, in bytes.
const MASKED_LINE_MAX: u64 = 16 * 1024;

/// Maximum output in an error, in bytes, and what follows it if there was more.
const OUTPUT_BYTES_MAX: usize = 8 * 1024;
const OUTPUT_CUT: &str = "\n(the helper's journal has the rest)";

/// An allowlisted command.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Command {
    /// The program, and its arguments.
    pub(super) run: Vec<String>,
    /// Timeout in seconds.
    pub(super) timeout: Option<u64>,
}

impl Command {
    pub(super) fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout.unwrap_or(TIMEOUT_SECONDS))
    }
}

/// Options for running a command.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RunOptions<'a> {
    /// The file that the command validates.
    pub(super) file: Option<&'a Path>,
    /// The command's standard input.
    pub(super) input: &'a str,
    /// Environment variables in addition to `PATH` and `LANG`.
    pub(super) environment: &'a [(&'a str, &'a str)],
    /// Whether the output can contain secrets, which must not appear in logs or messages.
    pub(super) has_secrets: bool,
    /// With this, the output is logged with its secrets masked. It is still not returned.
    pub(super) mask: Option<&'a SecretMask>,
    /// Whether the output is returned to the caller as one line instead of being logged.
    pub(super) is_quiet: bool,
    /// Whether an error includes all of the output, and not only its last line.
    pub(super) reports_all_output: bool,
}

/// Runs a command to completion. Logs its output and returns the last line.
///
/// # Errors
/// If it cannot be started, times out or fails. The message includes its last line of output.
pub(super) async fn run_command(
    name: &str,
    command: &Command,
    options: RunOptions<'_>,
) -> Result<String, String> {
    let checked_file = options.file.map(Path::to_string_lossy).unwrap_or_default();
    let argv: Vec<_> =
        command.run.iter().map(|word| word.replace(FILE_PLACEHOLDER, &checked_file)).collect();
    let failed = |why: &dyn std::fmt::Display| format!("the command {name} {why}");
    let (mut child, output) = spawn_in_process_group(&argv, options.environment)
        .map_err(|error| failed(&format_args!("cannot be started ({}): {error}", argv[0])))?;
    let (printed, last) = watch::channel(String::new());
    let logged_as = (!options.is_quiet).then(|| name.to_owned());
    let printing = match options.mask {
        Some(mask) => tokio::spawn(log_masked_output(name.to_owned(), output, mask.clone())),
        None => tokio::spawn(capture_output(
            logged_as,
            output,
            printed,
            !options.has_secrets,
            options.reports_all_output,
        )),
    };
    let (id, stdin) = (child.id(), child.stdin.take());
    let ended =
        timeout(command.timeout(), write_stdin_and_wait(&mut child, stdin, options.input)).await;
    let outcome = match ended {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) => Err(failed(&format_args!("failed ({status})"))),
        Ok(Err(error)) => Err(failed(&format_args!("cannot be waited for: {error}"))),
        Err(_) => {
            terminate_process_group(&mut child, id).await;
            Err(failed(&format_args!(
                "took longer than {} s, and was ended",
                command.timeout().as_secs()
            )))
        }
    };
    let _ = timeout(OUTPUT_DRAIN_TIMEOUT, printing).await;
    let last = last.borrow().clone();
    let outcome =
        outcome.map_err(|why| if last.is_empty() { why } else { format!("{why}: {last}") });
    match &outcome {
        _ if options.is_quiet => {}
        Ok(()) => info!("the command {name} is done"),
        Err(why) => warn!("{why}"),
    }
    outcome.map(|()| last)
}

/// Spawns the command in its own process group, with one pipe for stdout and stderr.
pub(super) fn spawn_in_process_group(
    argv: &[String],
    environment: &[(&str, &str)],
) -> io::Result<(Child, pipe::Receiver)> {
    let (output, printed) = io::pipe()?;
    let child = tokio::process::Command::new(&argv[0])
        .args(&argv[1..])
        .env_clear()
        .envs(environment.iter().copied())
        .env("PATH", PATH)
        .env("LANG", "C.UTF-8")
        .current_dir("/")
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(printed.try_clone()?)
        .stderr(printed)
        .spawn()?;
    Ok((child, pipe::Receiver::from_owned_fd(output.into())?))
}

/// Writes `input` to the command and waits for it to exit, even if it does not read all of it.
async fn write_stdin_and_wait(
    child: &mut Child,
    stdin: Option<ChildStdin>,
    input: &str,
) -> io::Result<ExitStatus> {
    let feeding = async {
        if let Some(mut stdin) = stdin {
            let _ = stdin.write_all(input.as_bytes()).await;
        }
        std::future::pending::<()>().await;
    };
    tokio::select! {
        ended = child.wait() => ended,
        () = feeding => unreachable!("it waits for the end"),
    }
}

/// Terminates a command that timed out, together with its process group.
pub(super) async fn terminate_process_group(child: &mut Child, id: Option<u32>) {
    let Some(group) = id.and_then(|id| Pid::from_raw(id.cast_signed())) else { return };
    let _ = kill_process_group(group, Signal::TERM);
    let _ = timeout(KILL_GRACE, child.wait()).await;
    // Kill whatever is left of the process group. This is safe because Linux allocates pids
    // cyclically, so its id has not been reused yet.
    let _ = kill_process_group(group, Signal::KILL);
    let _ = child.wait().await;
}

/// Logs a command's output with its secrets masked. An overlong line is left out, because a secret
/// would escape the mask where the line is split.
async fn log_masked_output(name: String, output: pipe::Receiver, mask: SecretMask) {
    let (mut lines, mut line, mut is_rest) = (BufReader::new(output), Vec::new(), false);
    while let Ok(read @ 1..) = (&mut lines).take(MASKED_LINE_MAX).read_until(b'\n', &mut line).await
    {
        let is_split = read as u64 == MASKED_LINE_MAX && !line.ends_with(b"\n");
        match String::from_utf8_lossy(&line).trim() {
            _ if is_rest => {}
            _ if is_split => info!("{name}: (a line that is too long to show)"),
            "" => {}
            text => info!("{name}: {}", mask.apply(text)),
        }
        is_rest = is_split;
        line.clear();
    }
}

/// Reads a command's output unless it is secret. With a `name`, logs each line and keeps the last
/// one, or all with `keeps_all`. Without a `name`, logs nothing and keeps the first lines.
async fn capture_output(
    name: Option<String>,
    output: pipe::Receiver,
    last: watch::Sender<String>,
    is_public: bool,
    keeps_all: bool,
) {
    let mut lines = BufReader::new(output);
    let mut line = Vec::new();
    while let Ok(1..) = (&mut lines).take(LINE_MAX).read_until(b'\n', &mut line).await {
        let text = String::from_utf8_lossy(&line).trim().to_owned();
        if is_public && !text.is_empty() {
            match &name {
                Some(name) => {
                    info!("{name}: {text}");
                    last.send_modify(|kept| match kept.len() {
                        _ if !keeps_all => *kept = text,
                        0 => *kept = text,
                        1..OUTPUT_BYTES_MAX => kept.extend(["\n", &text]),
                        _ if kept.ends_with(OUTPUT_CUT) => {}
                        _ => *kept += OUTPUT_CUT,
                    });
                }
                None if last.borrow().len() as u64 >= LINE_MAX => {}
                None => last.send_modify(|all| *all = format!("{all} {text}").trim().to_owned()),
            }
        }
        line.clear();
    }
}
