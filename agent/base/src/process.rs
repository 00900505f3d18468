//! Runs a child process to completion, with a timeout and a limit on its output.

use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::unix::pipe;
use tokio::process::{Child, ChildStdin, Command};
use tokio::time::timeout;

/// Grace period between SIGTERM and SIGKILL for a process group.
const KILL_GRACE: Duration = Duration::from_secs(5);

/// Time to wait for the remaining lines after a process exits. It is bounded because a background
/// process can keep the pipe open.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

/// The reason why a process gave no result. An unsuccessful exit status is a result.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// It could not be started.
    #[error(transparent)]
    Spawn(io::Error),
    /// Reading its output or waiting for it failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// It exceeded this timeout, and was killed.
    #[error("it did not finish within {} s", .0.as_secs())]
    TimedOut(Duration),
    /// It printed more than this number of bytes, and was killed.
    #[error("its output exceeds the limit of {0} bytes")]
    OutputTooLarge(u64),
}

/// The exit status and the complete output of a process.
#[derive(Debug)]
pub struct Output {
    /// The exit status.
    pub status: ExitStatus,
    /// The standard output.
    pub stdout: Vec<u8>,
    /// The standard error, unless [`Runner::redirect_stderr`] sent it elsewhere.
    pub stderr: Vec<u8>,
    /// Whether the process closed its standard input before all of the input was written.
    pub is_input_cut: bool,
}

/// A command with the conditions under which it runs.
///
/// The command supplies the arguments, the environment and the directory. The runner sets the
/// standard streams and the process group.
///
/// By default the process stays in the caller's process group, so whoever kills that group also
/// kills the process. It gets SIGKILL if it exceeds a limit, or if the future is dropped.
#[must_use]
pub struct Runner<'a> {
    command: Command,
    timeout: Duration,
    input: Option<&'a [u8]>,
    stderr: Stdio,
    has_own_group: bool,
}

impl<'a> Runner<'a> {
    /// Creates a runner whose standard input is `/dev/null`.
    pub fn new(command: Command, timeout: Duration) -> Self {
        Self { command, timeout, input: None, stderr: Stdio::piped(), has_own_group: false }
    }

    /// Writes `input` to the standard input, and then closes it. The process need not read it.
    pub fn input(self, input: &'a [u8]) -> Self {
        Self { input: Some(input), ..self }
    }

    /// Makes [`capture`](Self::capture) send the standard error to `stderr`.
    pub fn redirect_stderr(self, stderr: Stdio) -> Self {
        Self { stderr, ..self }
    }

    /// Starts the process in a group of its own. If it exceeds a limit, the whole group gets SIGTERM,
    /// and SIGKILL once the process has exited or after five seconds. Dropping the future does not
    /// interrupt the process.
    pub fn own_process_group(self) -> Self {
        Self { has_own_group: true, ..self }
    }

    /// Runs the process and returns its output. The output is complete only when every descendant has
    /// closed the pipes, so the timeout also covers that.
    ///
    /// # Errors
    /// [`RunError::OutputTooLarge`] if stdout or stderr exceeds `bytes_max`, or any other
    /// [`RunError`].
    pub async fn capture(self, bytes_max: u64) -> Result<Output, RunError> {
        let Self { mut command, timeout, input, stderr, has_own_group } = self;
        command.stdout(Stdio::piped()).stderr(stderr);
        let mut process = Process::spawn(command, input.is_some(), has_own_group)?;
        let stdout = process.child.stdout.take();
        let stderr = process.child.stderr.take();
        let reading = async {
            tokio::try_join!(read_bounded(stdout, bytes_max), read_bounded(stderr, bytes_max))
        };
        let ((stdout, stderr), status) = process.supervise(input, timeout, reading).await?;
        Ok(Output { status, stdout, stderr, is_input_cut: process.is_input_cut })
    }

    /// Does what [`capture`](Self::capture) does, on a thread that runs no asynchronous tasks.
    ///
    /// # Panics
    /// If an asynchronous task calls it.
    pub fn capture_blocking(self, bytes_max: u64) -> Result<Output, RunError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(RunError::Spawn)?.block_on(self.capture(bytes_max))
    }

    /// Runs the process, and passes each line of its stdout and stderr to `on_line`, with its line
    /// feed. A line longer than `line_bytes_max` is split.
    ///
    /// It returns when the process has exited. `on_line` keeps receiving the lines of a descendant
    /// that runs in the background.
    ///
    /// # Errors
    /// Any [`RunError`] except [`RunError::OutputTooLarge`].
    pub async fn stream_lines(
        self,
        line_bytes_max: u64,
        on_line: impl FnMut(&[u8]) + Send + 'static,
    ) -> Result<ExitStatus, RunError> {
        let Self { mut command, timeout: time_max, input, has_own_group, .. } = self;
        let output = merge_output(&mut command).map_err(RunError::Spawn)?;
        let mut process = Process::spawn(command, input.is_some(), has_own_group)?;
        let reading = crate::task::spawn(read_lines(output, line_bytes_max, on_line));
        let outcome = process.supervise(input, time_max, async { Ok(()) }).await;
        let _ = timeout(DRAIN_TIMEOUT, reading).await;
        outcome.map(|((), status)| status)
    }
}

struct Process {
    child: Child,
    /// The process group that it leads, if any.
    group: Option<Pid>,
    is_input_cut: bool,
}

impl Process {
    /// Starts the process. It consumes the command, which would keep the write ends of pipes open.
    fn spawn(mut command: Command, has_input: bool, has_own_group: bool) -> Result<Self, RunError> {
        command.stdin(if has_input { Stdio::piped() } else { Stdio::null() });
        if has_own_group {
            command.process_group(0);
        }
        let child = command.kill_on_drop(!has_own_group).spawn().map_err(RunError::Spawn)?;
        let leader = child.id().filter(|_| has_own_group);
        let group = leader.and_then(|id| Pid::from_raw(id.cast_signed()));
        Ok(Self { child, group, is_input_cut: false })
    }

    /// Waits for `reading` and then for the exit, and meanwhile writes the input. Kills the process
    /// if that fails or takes too long.
    async fn supervise<T>(
        &mut self,
        input: Option<&[u8]>,
        time_max: Duration,
        reading: impl Future<Output = Result<T, RunError>>,
    ) -> Result<(T, ExitStatus), RunError> {
        let stdin = self.child.stdin.take();
        let writing = write_input(stdin, input.unwrap_or_default(), &mut self.is_input_cut);
        let finishing = async { Ok((reading.await?, self.child.wait().await?)) };
        let outcome = tokio::select! {
            biased;
            never = writing => match never {},
            outcome = timeout(time_max, finishing) => outcome,
        };
        let outcome = outcome.unwrap_or(Err(RunError::TimedOut(time_max)));
        if outcome.is_err() {
            self.kill().await;
        }
        outcome
    }

    async fn kill(&mut self) {
        let Some(group) = self.group else {
            // Tokio reaps it. Waiting here would hang if it is in uninterruptible sleep.
            let _ = self.child.start_kill();
            return;
        };
        let _ = kill_process_group(group, Signal::TERM);
        let _ = timeout(KILL_GRACE, self.child.wait()).await;
        // Kill whatever is left of the process group. This is safe because Linux allocates pids
        // cyclically, so its id has not been reused yet.
        let _ = kill_process_group(group, Signal::KILL);
        let _ = self.child.wait().await;
    }
}

/// Writes the input and closes the pipe. It never returns, so that the process decides when the run
/// ends.
async fn write_input(stdin: Option<ChildStdin>, input: &[u8], is_cut: &mut bool) -> Infallible {
    if let Some(mut stdin) = stdin {
        // The run can end before the write notices the closed pipe, so the input counts as cut
        // until the write has succeeded.
        *is_cut = !input.is_empty();
        *is_cut = stdin.write_all(input).await.is_err();
    }
    pending().await
}

/// Connects stdout and stderr to one pipe, which preserves the order of their lines.
fn merge_output(command: &mut Command) -> io::Result<pipe::Receiver> {
    let (reader, writer) = io::pipe()?;
    command.stdout(writer.try_clone()?).stderr(writer);
    pipe::Receiver::from_owned_fd(reader.into())
}

async fn read_bounded(
    pipe: Option<impl AsyncRead + Unpin>,
    bytes_max: u64,
) -> Result<Vec<u8>, RunError> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        pipe.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes).await?;
    }
    if bytes.len() as u64 > bytes_max {
        return Err(RunError::OutputTooLarge(bytes_max));
    }
    Ok(bytes)
}

async fn read_lines(pipe: pipe::Receiver, line_bytes_max: u64, mut on_line: impl FnMut(&[u8])) {
    let mut lines = BufReader::new(pipe);
    let mut line = Vec::new();
    while let Ok(1..) = (&mut lines).take(line_bytes_max).read_until(b'\n', &mut line).await {
        on_line(&line);
        line.clear();
    }
}

#[cfg(test)]
mod tests;
