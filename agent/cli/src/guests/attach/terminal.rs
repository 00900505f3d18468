//! The user's terminal and standard streams.
//!
//! They are shared with the user's shell, so they are never made non-blocking. Threads read and
//! write them instead.

use std::future::pending;
use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use peerage_api::guests::consoles::{Channel, TerminalSize};
use peerage_console::CHUNK_BYTES;
use rustix::io::Errno;
use rustix::termios::{
    OptionalActions, QueueSelector, Termios, tcflush, tcgetattr, tcgetwinsize, tcsetattr,
};
use tokio::io::Interest;
use tokio::net::unix::pipe;
use tokio::sync::{mpsc, oneshot};

/// Undoes what a full-screen program leaves behind when it is cut off (xterm's `ctlseqs`): the
/// alternate screen, the scrolling region, mouse and focus reports, bracketed paste, application
/// keys, a hidden cursor, and colours.
const RESET_MODES: &[u8] = b"\x1b[?1047l\x1b7\x1b[r\x1b8\x1b[?1;1000;1002;1003;1004;1006;2004l\x1b>\x1b[?7;25h\x1b(B\x1b[0m\r\n";

/// How many reads are queued while the guest takes no input. A keyboard is read far ahead, to find
/// the escape key.
const PIPE_READS_MAX: usize = 4;
const KEYBOARD_READS_MAX: usize = 4096;

/// How long to wait for a stream that another program has made non-blocking.
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// Returns the size of the terminal, or the usual one if it is unknown.
pub(super) fn size() -> TerminalSize {
    match tcgetwinsize(io::stdin()).or_else(|_| tcgetwinsize(io::stdout())) {
        Ok(size) if size.ws_col > 0 && size.ws_row > 0 => {
            TerminalSize { columns: size.ws_col, rows: size.ws_row }
        }
        _ => TerminalSize::default(),
    }
}

/// Keeps the terminal in raw mode until it is dropped.
pub(super) struct RawMode {
    original: Termios,
    /// Whether the remote program may have had no chance to restore the screen.
    pub(super) is_cut_off: bool,
}

impl RawMode {
    pub(super) fn enter() -> io::Result<Self> {
        let original = tcgetattr(io::stdin())?;
        let mut raw = original.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
        Ok(Self { original, is_cut_off: true })
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.original);
        if self.is_cut_off {
            // What was typed for the guest must not reach the local shell.
            let _ = tcflush(io::stdin(), QueueSelector::IFlush);
            if io::stdout().is_terminal() {
                let _ = write_all(io::stdout(), RESET_MODES);
            }
        }
    }
}

/// Receives what a thread reads from stdin.
pub(super) struct StdinReader {
    pub(super) chunks: mpsc::Receiver<io::Result<Bytes>>,
    pub(super) escape_pressed: oneshot::Receiver<()>,
}

impl StdinReader {
    /// Returns an input that has already ended.
    pub(super) fn empty() -> Self {
        Self { chunks: mpsc::channel(1).1, escape_pressed: oneshot::channel().1 }
    }

    /// Starts to read until the end of stdin, an error, or the `escape` key.
    pub(super) fn spawn(escape: Option<u8>) -> Self {
        let capacity = if escape.is_some() { KEYBOARD_READS_MAX } else { PIPE_READS_MAX };
        let (sender, chunks) = mpsc::channel(capacity);
        let (escape_sender, escape_pressed) = oneshot::channel();
        thread::spawn(move || {
            let mut buffer = vec![0; CHUNK_BYTES];
            loop {
                let data = match retry(|| rustix::io::read(io::stdin(), &mut buffer[..])) {
                    // nohup opens stdin for writing only.
                    Ok(0) | Err(Errno::BADF) => return,
                    Ok(length) => &buffer[..length],
                    Err(error) => return drop(sender.blocking_send(Err(error.into()))),
                };
                if let Some(end) = data.iter().position(|byte| Some(*byte) == escape) {
                    let _ = sender.try_send(Ok(Bytes::copy_from_slice(&data[..end])));
                    let _ = escape_sender.send(());
                    // Closing the channel would send the end of input, which is Ctrl-D.
                    return std::mem::forget(sender);
                }
                if sender.blocking_send(Ok(Bytes::copy_from_slice(data))).is_err() {
                    return;
                }
            }
        });
        Self { chunks, escape_pressed }
    }
}

/// Returns the queue of stdout and stderr, and the result of writing it until it is closed.
pub(super) fn write_output() -> (mpsc::Sender<(Channel, Bytes)>, oneshot::Receiver<io::Result<()>>)
{
    let (sender, mut queue) = mpsc::channel::<(Channel, Bytes)>(1);
    let (done, result) = oneshot::channel();
    thread::spawn(move || {
        let mut chunks = std::iter::from_fn(|| queue.blocking_recv());
        let _ = done.send(chunks.try_for_each(|(channel, data)| match channel {
            Channel::Main => write_all(io::stdout(), &data),
            Channel::Stderr => write_all(io::stderr(), &data),
        }));
    });
    (sender, result)
}

/// Returns once stdout is a pipe without a reader. Only the next write would show that otherwise.
pub(super) async fn stdout_closed() {
    let stdout =
        io::stdout().as_fd().try_clone_to_owned().ok().filter(|stdout| !stdout.is_terminal());
    match stdout.map(pipe::Sender::from_owned_fd_unchecked) {
        Some(Ok(stdout)) => drop(stdout.ready(Interest::ERROR).await),
        _ => pending().await,
    }
}

fn write_all(stream: impl AsFd, mut data: &[u8]) -> io::Result<()> {
    while !data.is_empty() {
        let written = retry(|| rustix::io::write(&stream, data))?;
        data = &data[written..];
    }
    Ok(())
}

fn retry(mut call: impl FnMut() -> Result<usize, Errno>) -> Result<usize, Errno> {
    loop {
        match call() {
            Err(Errno::AGAIN | Errno::INTR) => thread::sleep(RETRY_DELAY),
            result => return result,
        }
    }
}
