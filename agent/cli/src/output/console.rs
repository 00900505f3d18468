//! A command's I/O: data on stdout, messages on stderr, user input from stdin.

use std::fmt::Display;
use std::future::Future;
use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use peerage_api::{ApiError, ErrorCode, Exit, HumanDuration, text};
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use serde::Serialize;
use tokio::time::{Instant, timeout};

use super::qr::TerminalQr;
use super::table::Table;
use super::text::escape_controls;
use crate::CliError;

/// Maximum length of a line that is read from stdin, in bytes.
const LINE_BYTES_MAX: u64 = 1024 * 1024;

/// Delay before a waiting command starts to show its progress line.
const PROGRESS_DELAY: Duration = Duration::from_secs(1);

/// Refresh interval of the progress line.
const PROGRESS_EVERY: Duration = Duration::from_millis(500);

/// The ANSI sequence that moves the cursor to the start of the line and clears the line.
const CLEAR_LINE: &str = "\r\x1b[K";

/// The exit code that shells report for a process ended by Ctrl-C.
pub(crate) const EXIT_INTERRUPTED: i32 = 130;

/// Where a command reads its input and writes its output.
pub struct Console {
    json: bool,
    out: Box<dyn Write>,
    err: Box<dyn Write>,
    input: Box<dyn BufRead>,
    /// Which of stdin, stdout and stderr are terminals.
    terminal: Terminal,
}

/// Records which of stdin, stdout and stderr are terminals.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Terminal {
    /// Whether stdout is a terminal.
    pub out: bool,
    /// Whether stderr is a terminal.
    pub err: bool,
    /// Whether stdin is a terminal.
    pub input: bool,
}

impl Console {
    /// Creates a console on the process's standard streams.
    pub fn of_this_process(json: bool) -> Self {
        let terminal = Terminal {
            out: io::stdout().is_terminal(),
            err: io::stderr().is_terminal(),
            input: io::stdin().is_terminal(),
        };
        let input = Box::new(io::BufReader::new(io::stdin()));
        Self::new(json, Box::new(io::stdout()), Box::new(io::stderr()), input, terminal)
    }

    /// Creates a console on the given streams.
    pub fn new(
        json: bool,
        out: Box<dyn Write>,
        err: Box<dyn Write>,
        input: Box<dyn BufRead>,
        terminal: Terminal,
    ) -> Self {
        Self { json, out, err, input, terminal }
    }

    /// Returns whether `--json` was given.
    pub(crate) fn wants_json(&self) -> bool {
        self.json
    }

    /// Returns whether stdout is a terminal.
    pub(crate) fn stdout_is_terminal(&self) -> bool {
        self.terminal.out
    }

    /// Returns whether stderr is a terminal.
    pub(crate) fn stderr_is_terminal(&self) -> bool {
        self.terminal.err
    }

    /// Returns whether the user can be prompted.
    pub(crate) fn can_prompt(&self) -> bool {
        self.terminal.input && self.terminal.err
    }

    /// Prints a line of data verbatim.
    pub(crate) fn print_line(&mut self, line: &str) -> Result<(), CliError> {
        writeln!(self.out, "{line}")?;
        Ok(self.out.flush()?)
    }

    /// Prints data as JSON: indented on a terminal, otherwise on one line.
    pub(crate) fn print_json(&mut self, data: &impl Serialize) -> Result<(), CliError> {
        let text = match self.terminal.out {
            true => serde_json::to_string_pretty(data),
            false => serde_json::to_string(data),
        };
        self.print_line(&text.expect("API responses are maps with string keys"))
    }

    /// Prints `data` with `--json`, and otherwise `message`.
    pub(crate) fn print_result(
        &mut self,
        data: &impl Serialize,
        message: impl Display,
    ) -> Result<(), CliError> {
        if self.json {
            return self.print_json(data);
        }
        self.print_info(message);
        Ok(())
    }

    /// Prints data as indented JSON even if stdout is not a terminal, for output that is stored and
    /// diffed.
    pub(crate) fn print_json_pretty(&mut self, data: &impl Serialize) -> Result<(), CliError> {
        let text = serde_json::to_string_pretty(data);
        self.print_line(&text.expect("API responses are maps with string keys"))
    }

    /// Prints one item of a stream as JSON on one line, even on a terminal.
    pub(crate) fn print_json_line(&mut self, data: &impl Serialize) -> Result<(), CliError> {
        self.print_line(
            &serde_json::to_string(data).expect("API stream items are maps with string keys"),
        )
    }

    /// Prints a table.
    pub(crate) fn print_table(&mut self, table: &Table) -> Result<(), CliError> {
        write!(self.out, "{table}")?;
        Ok(self.out.flush()?)
    }

    /// Clears the screen before a redraw, if stdout is a terminal.
    pub(crate) fn clear_screen(&mut self) -> Result<(), CliError> {
        if self.terminal.out {
            write!(self.out, "\x1b[H\x1b[J")?;
        }
        Ok(())
    }

    /// Prints a message to stderr, unless `--json` was given. A warning needs [`warn`](Self::warn).
    pub(crate) fn print_info(&mut self, text: impl Display) {
        if !self.json {
            // A closed stderr must not fail the command: stdout may still be read.
            let _ = writeln!(self.err, "{}", escape_controls(&text.to_string()));
        }
    }

    /// Prints a warning to stderr, even with `--json`.
    pub fn warn(&mut self, text: impl Display) {
        let _ = writeln!(self.err, "peerage: {}", escape_controls(&text.to_string()));
    }

    /// Prints a QR code to stderr, even with `--json`, and warns if the terminal is too small for
    /// it.
    pub(crate) fn print_qr_code(&mut self, qr_code: &TerminalQr) {
        let _ = writeln!(self.err, "{qr_code}");
        if !self.terminal.err {
            return;
        }
        let Ok(size) = tcgetwinsize(io::stderr()) else { return };
        let wide = usize::from(size.ws_col);
        let high = usize::from(size.ws_row);
        let columns = qr_code.columns();
        let rows = qr_code.rows();
        // A terminal that does not know its size reports 0.
        if wide > 0 && high > 0 && (wide < columns || high < rows) {
            self.warn(format_args!(
                "the QR code needs {columns} columns and {rows} lines, but this terminal has \
                 {wide} and {high}: enlarge the window, or use a smaller font"
            ));
        }
    }

    /// Prints `about` and asks a yes/no question. Any answer but `y` or `yes` means no.
    pub(crate) fn confirm(&mut self, about: &Table, question: &str) -> Result<bool, CliError> {
        write!(self.err, "{about}{question} [y/N] ")?;
        self.err.flush()?;
        let answer = self.read_line()?.unwrap_or_default();
        Ok(matches!(answer.to_ascii_lowercase().as_str(), "y" | "yes"))
    }

    /// Prints the error that describes what would be lost, and asks the user to confirm by typing
    /// `name`. Unlike `y`, a name is not typed out of habit.
    pub(crate) fn confirm_by_name(
        &mut self,
        loss: &ApiError,
        name: &str,
    ) -> Result<bool, CliError> {
        let message = escape_controls(&loss.message);
        let name = escape_controls(name);
        writeln!(self.err, "{message}")?;
        if let Some(hint) = &loss.hint {
            writeln!(self.err, "  {}", escape_controls(hint))?;
        }
        write!(self.err, "To continue anyway, type {name}: ")?;
        self.err.flush()?;
        Ok(self.read_line()?.is_some_and(|answer| answer.trim() == name))
    }

    /// Prompts for a secret, with terminal echo turned off.
    pub(crate) fn prompt_secret(&mut self, question: &str) -> Result<Option<String>, CliError> {
        if !self.terminal.input {
            return self.read_line();
        }
        let stdin = io::stdin();
        let before = tcgetattr(&stdin).map_err(io::Error::from)?;
        let mut hidden = before.clone();
        hidden.local_modes.remove(LocalModes::ECHO);
        restore_terminal_on_interrupt(before.clone());
        tcsetattr(&stdin, OptionalActions::Flush, &hidden).map_err(io::Error::from)?;
        // Show the prompt only after echo is off. Otherwise the start of the secret could be echoed
        // and then discarded by the flush.
        write!(self.err, "{question}: ")?;
        self.err.flush()?;
        let answer = self.read_line();
        tcsetattr(&stdin, OptionalActions::Flush, &before).map_err(io::Error::from)?;
        writeln!(self.err)?;
        answer
    }

    /// Reads a line from stdin, without its line ending or a leading byte order mark. Returns
    /// `None` at the end of input.
    pub(crate) fn read_line(&mut self) -> Result<Option<String>, CliError> {
        let mut line = String::new();
        let length = (&mut self.input).take(LINE_BYTES_MAX + 1).read_line(&mut line);
        let length = length.map_err(|error| stdin_error(&error))?;
        if length as u64 > LINE_BYTES_MAX {
            let error = io::Error::other(format!("a line has more than {LINE_BYTES_MAX} bytes"));
            return Err(stdin_error(&error).into());
        }
        let line = text::strip_bom(&line).trim_end_matches(['\r', '\n']);
        Ok((length > 0).then(|| line.to_owned()))
    }

    /// Returns stdin.
    pub(crate) fn stdin(&mut self) -> impl Read {
        &mut self.input
    }

    /// Copies bytes to stdout.
    pub(crate) fn print_bytes(&mut self, mut from: impl Read) -> Result<(), CliError> {
        io::copy(&mut from, &mut self.out)?;
        Ok(self.out.flush()?)
    }

    /// Replaces the progress line, if stderr is a terminal. An empty text removes it.
    pub(crate) fn set_progress_line(&mut self, text: &str) {
        if !self.json && self.terminal.err {
            let _ = write!(self.err, "{CLEAR_LINE}{}", escape_controls(text));
            let _ = self.err.flush();
        }
    }

    /// Awaits `work`. If it takes more than a second and stderr is a terminal, shows a progress
    /// line with `activity` and the elapsed time.
    pub(crate) async fn with_progress<T>(
        &mut self,
        activity: &str,
        work: impl Future<Output = T>,
    ) -> T {
        self.with_progress_detail(activity, async || None, work).await
    }

    /// Like [`with_progress`](Self::with_progress), and also shows the text that `progress` returns on each
    /// refresh.
    pub(crate) async fn with_progress_detail<T>(
        &mut self,
        activity: &str,
        progress: impl AsyncFn() -> Option<String>,
        work: impl Future<Output = T>,
    ) -> T {
        let mut output = None;
        let work = Box::pin(async { output = Some(work.await) });
        self.show_progress_during(activity, &|| Box::pin(progress()), work).await;
        output.expect("the work has ended")
    }

    /// Runs `work`, and draws the progress line. This is not generic, so it is compiled only once.
    async fn show_progress_during<'a>(
        &mut self,
        activity: &str,
        progress: &dyn Fn() -> LocalBoxFuture<'a, Option<String>>,
        mut work: LocalBoxFuture<'_, ()>,
    ) {
        if self.json || !self.terminal.err {
            return work.await;
        }
        let begun = Instant::now();
        let mut ticks = tokio::time::interval_at(begun + PROGRESS_DELAY, PROGRESS_EVERY);
        let mut is_drawn = false;
        loop {
            tokio::select! {
                () = &mut work => break,
                _ = ticks.tick() => {
                    is_drawn = true;
                    let progress = match timeout(PROGRESS_EVERY, progress()).await {
                        Ok(Some(detail)) => format!(": {}", escape_controls(&detail)),
                        Ok(None) | Err(_) => String::new(),
                    };
                    let passed = HumanDuration(Duration::from_secs(begun.elapsed().as_secs()));
                    let _ = write!(self.err, "{CLEAR_LINE}{activity}{progress} ... {passed}");
                    let _ = self.err.flush();
                }
            }
        }
        if is_drawn {
            let _ = write!(self.err, "{CLEAR_LINE}");
            let _ = self.err.flush();
        }
    }

    /// Prints a string and returns the exit code.
    pub fn print(&mut self, text: &str) -> Exit {
        let printed = self.print_line(text);
        self.report_outcome(printed)
    }

    /// Prints the error of a command that does not use an agent, if there is one, and returns the
    /// exit code.
    pub fn end_of(&mut self, outcome: Result<(), ApiError>) -> Exit {
        self.report_outcome(outcome.map_err(CliError::Failed))
    }

    /// Prints the error, if any, and returns the exit code.
    pub(crate) fn report_outcome(&mut self, outcome: Result<(), CliError>) -> Exit {
        let error = match outcome {
            Ok(()) | Err(CliError::PipeClosed) => return Exit::Done,
            Err(CliError::Failed(error)) => error,
        };
        // If stderr is closed too, only the exit code reports the error.
        let _ = match (self.json, &error.hint) {
            (true, _) => {
                let text = serde_json::to_string(&error).expect("an error is three strings");
                writeln!(self.err, "{text}")
            }
            (false, None) => writeln!(self.err, "peerage: {}", escape_controls(&error.message)),
            (false, Some(hint)) => {
                let message = escape_controls(&error.message);
                let hint = escape_controls(hint);
                writeln!(self.err, "peerage: {message}\n  {hint}")
            }
        };
        error.code.exit()
    }
}

/// Makes Ctrl-C restore the terminal settings before the process exits. A separate thread waits for
/// the signal, because reading the input blocks this one.
fn restore_terminal_on_interrupt(original_settings: Termios) {
    std::thread::spawn(move || {
        let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
            return;
        };
        if runtime.block_on(tokio::signal::ctrl_c()).is_ok() {
            let _ = tcsetattr(io::stdin(), OptionalActions::Flush, &original_settings);
            std::process::exit(EXIT_INTERRUPTED);
        }
    });
}

fn stdin_error(error: &io::Error) -> ApiError {
    ApiError::new(ErrorCode::Failed, format!("cannot read stdin: {error}"))
}
