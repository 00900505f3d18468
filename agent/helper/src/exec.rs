//! Runs commands as child processes with a timeout.

use std::path::Path;
use std::time::Duration;

use peerage_base::process::{RunError, Runner};
use peerage_helper_proto::CommandError;
use peerage_types::redact::SecretMask;
use serde::Deserialize;
use tokio::sync::watch;
use tracing::{info, warn};

/// Default command timeout, in seconds.
const TIMEOUT_SECONDS: u64 = 60;

pub(super) const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Placeholder in a command's arguments for the file that it validates.
pub(super) const FILE_PLACEHOLDER: &str = "{file}";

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

/// Runs a command to completion. Logs its output and returns the last line, unless `options` say
/// otherwise.
///
/// # Errors
/// If it cannot be started, times out or fails. The error has its last line of output.
pub(super) async fn run_command(
    name: &str,
    command: &Command,
    options: RunOptions<'_>,
) -> Result<String, CommandError> {
    let checked_file = options.file.map(Path::to_string_lossy).unwrap_or_default();
    let argv: Vec<_> =
        command.run.iter().map(|word| word.replace(FILE_PLACEHOLDER, &checked_file)).collect();

    let runner = command_runner(&argv, options.environment, command.timeout())
        .input(options.input.as_bytes());
    let (kept, output) = watch::channel(String::new());
    let ended = match options.mask {
        Some(mask) => {
            runner.stream_lines(MASKED_LINE_MAX, masked_logger(name.to_owned(), mask.clone())).await
        }
        None if options.has_secrets => runner.stream_lines(LINE_MAX, |_| {}).await,
        None if options.is_quiet => {
            runner.stream_lines(LINE_MAX, move |line| keep_start(line, &kept)).await
        }
        None => {
            let logger = plain_logger(name.to_owned(), kept, options.reports_all_output);
            runner.stream_lines(LINE_MAX, logger).await
        }
    };
    let output = output.borrow().clone();

    let why = match ended {
        Ok(status) if status.success() => {
            if !options.is_quiet {
                info!("the command {name} is done");
            }
            return Ok(output);
        }
        Ok(status) => format!("failed ({status})"),
        Err(RunError::Spawn(error)) => {
            let why = format!("cannot be started ({}): {error}", argv[0]);
            return Err(failure_message(name, &why).into());
        }
        Err(RunError::TimedOut(timeout)) => {
            format!("took longer than {} s, and was ended", timeout.as_secs())
        }
        Err(error) => format!("cannot be waited for: {error}"),
    };
    let error = CommandError { message: failure_message(name, &why), output };
    if !options.is_quiet {
        warn!("{error}");
    }
    Err(error)
}

fn failure_message(name: &str, why: &str) -> String {
    format!("the command {name} {why}")
}

/// Returns a runner for a command in its own process group, with a clean environment.
pub(super) fn command_runner<'a>(
    argv: &[String],
    environment: &[(&str, &str)],
    timeout: Duration,
) -> Runner<'a> {
    let mut command = tokio::process::Command::new(&argv[0]);
    command.args(&argv[1..]).env_clear().envs(environment.iter().copied());
    command.env("PATH", PATH).env("LANG", "C.UTF-8").current_dir("/");
    Runner::new(command, timeout).own_process_group()
}

/// Returns a function that logs a command's lines with their secrets masked. An overlong line is left
/// out, because a secret would escape the mask where the line is split.
fn masked_logger(name: String, mask: SecretMask) -> impl FnMut(&[u8]) {
    let mut is_continuation = false;
    move |line| {
        let is_split = line.len() as u64 == MASKED_LINE_MAX && !line.ends_with(b"\n");
        match String::from_utf8_lossy(line).trim() {
            _ if is_continuation => {}
            _ if is_split => info!("{name}: (a line that is too long to show)"),
            "" => {}
            text => info!("{name}: {}", mask.apply(text)),
        }
        is_continuation = is_split;
    }
}

/// Returns a function that logs a command's lines, and keeps the last one, or all with `keeps_all`.
/// An overlong line is not kept, because the agent could not recognize a secret in its pieces.
fn plain_logger(name: String, kept: watch::Sender<String>, keeps_all: bool) -> impl FnMut(&[u8]) {
    let mut is_continuation = false;
    move |line| {
        let is_split = line.len() as u64 == LINE_MAX && !line.ends_with(b"\n");
        let is_piece = is_continuation || is_split;
        is_continuation = is_split;

        let line = String::from_utf8_lossy(line);
        let text = line.trim();
        if text.is_empty() {
            return;
        }
        info!("{name}: {text}");

        let text = if is_piece { "(a long line, which is in the helper's journal)" } else { text };
        kept.send_modify(|kept| {
            let is_repeated = is_piece && kept.ends_with(text);
            if !keeps_all || kept.is_empty() {
                *kept = text.to_owned();
            } else if !is_repeated && kept.len() < OUTPUT_BYTES_MAX {
                kept.extend(["\n", text]);
            } else if !is_repeated && !kept.ends_with(OUTPUT_CUT) {
                *kept += OUTPUT_CUT;
            }
        });
    }
}

/// Appends a line to the output, which is joined into one line and ends soon after [`LINE_MAX`] bytes.
fn keep_start(line: &[u8], kept: &watch::Sender<String>) {
    let text = String::from_utf8_lossy(line);
    if (kept.borrow().len() as u64) < LINE_MAX {
        kept.send_modify(|kept| *kept = format!("{kept} {}", text.trim()).trim().to_owned());
    }
}
