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

/// Search path for programs.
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
    let (printed, last) = watch::channel(String::new());
    let ended = match options.mask {
        Some(mask) => {
            runner.stream_lines(MASKED_LINE_MAX, masked_logger(name.to_owned(), mask.clone())).await
        }
        None if options.has_secrets => runner.stream_lines(LINE_MAX, |_| {}).await,
        None => {
            let logged_as = (!options.is_quiet).then(|| name.to_owned());
            let keeps_all = options.reports_all_output;
            let mut is_rest = false;
            let streaming = runner.stream_lines(LINE_MAX, move |line| {
                let is_split = line.len() as u64 == LINE_MAX && !line.ends_with(b"\n");
                let is_part = std::mem::replace(&mut is_rest, is_split) || is_split;
                record_line(line, is_part, logged_as.as_deref(), &printed, keeps_all);
            });
            streaming.await
        }
    };

    let failure = match &ended {
        Ok(status) if status.success() => None,
        Ok(status) => Some(format!("failed ({status})")),
        Err(RunError::Spawn(error)) => {
            let why = format!("cannot be started ({}): {error}", argv[0]);
            return Err(failure_message(name, &why).into());
        }
        Err(RunError::TimedOut(timeout)) => {
            Some(format!("took longer than {} s, and was ended", timeout.as_secs()))
        }
        Err(error) => Some(format!("cannot be waited for: {error}")),
    };
    let output = last.borrow().clone();
    let outcome = match failure {
        None => Ok(output),
        Some(why) => Err(CommandError { message: failure_message(name, &why), output }),
    };
    match &outcome {
        _ if options.is_quiet => {}
        Ok(_) => info!("the command {name} is done"),
        Err(why) => warn!("{why}"),
    }
    outcome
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
    let mut is_rest = false;
    move |line| {
        let is_split = line.len() as u64 == MASKED_LINE_MAX && !line.ends_with(b"\n");
        match String::from_utf8_lossy(line).trim() {
            _ if is_rest => {}
            _ if is_split => info!("{name}: (a line that is too long to show)"),
            "" => {}
            text => info!("{name}: {}", mask.apply(text)),
        }
        is_rest = is_split;
    }
}

/// Records a line of a command's output. With a `name`, logs it and keeps the last line, or all with
/// `keeps_all`. Without a `name`, logs nothing and keeps the first lines. `is_part` marks a piece of an
/// overlong line, in which the agent could not recognize a secret.
fn record_line(
    line: &[u8],
    is_part: bool,
    name: Option<&str>,
    last: &watch::Sender<String>,
    keeps_all: bool,
) {
    let text = String::from_utf8_lossy(line).trim().to_owned();
    match name {
        _ if text.is_empty() => {}
        Some(name) => {
            info!("{name}: {text}");
            let text = if is_part {
                "(a long line, which is in the helper's journal)".to_owned()
            } else {
                text
            };
            last.send_modify(|kept| match kept.len() {
                _ if !keeps_all => *kept = text,
                0 => *kept = text,
                _ if is_part && kept.ends_with(&text) => {}
                1..OUTPUT_BYTES_MAX => kept.extend(["\n", &text]),
                _ if kept.ends_with(OUTPUT_CUT) => {}
                _ => *kept += OUTPUT_CUT,
            });
        }
        None if last.borrow().len() as u64 >= LINE_MAX => {}
        None => last.send_modify(|all| *all = format!("{all} {text}").trim().to_owned()),
    }
}
