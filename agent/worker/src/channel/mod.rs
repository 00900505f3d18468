//! The worker's end of its socket to the agent.
//!
//! The worker sends events as lines of JSON. The agent sends length-prefixed frames, such as the
//! data of an upload, and cancels the operation by closing the socket.
//!
//! The steps and the warnings that an operation reports to its user are also logged here, so they
//! must not contain a secret.

pub(crate) mod frame_reader;
pub(crate) mod peer;

use std::fmt::Display;
use std::io::{self, Read, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{process, thread};

use peerage_base::descriptor::send_with_fd;
use peerage_guest::vm::{DataChannel, FRAME_BYTES_MAX, VmError, VmErrorKind, VmEvent, VmId};
use peerage_monitor_proto::tasks::warning_line;
use peerage_vm::Result;
use rustix::net::{SendFlags, send};
use tracing::{info, warn};

use crate::error::{AtPath as _, OrLog as _};

/// How many frames are read ahead.
const FRAMES_MAX: usize = 8;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// How long an event waits for an agent that does not read.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Channel {
    socket: UnixStream,
    is_cancelled: AtomicBool,
    /// The earliest time for the next progress event. Every write to the socket holds this lock, so
    /// that the lines of several threads do not mix.
    next_progress: Mutex<Instant>,
}

impl Channel {
    /// Returns a channel that only sends.
    pub(crate) fn new(socket: UnixStream) -> Self {
        Self { socket, is_cancelled: false.into(), next_progress: Instant::now().into() }
    }

    /// Starts a thread that reads the agent's frames, and returns the channel and their receiver.
    ///
    /// When the agent closes the socket, the thread cancels the operation, waits for `grace`, and
    /// exits the whole process. The worker ends sooner by itself, unless a storage or libvirt
    /// hangs.
    pub(crate) fn start(
        socket: UnixStream,
        grace: Duration,
    ) -> io::Result<(Arc<Self>, Receiver<Vec<u8>>)> {
        socket.set_nonblocking(false)?;
        socket.set_write_timeout(Some(WRITE_TIMEOUT))?;
        let channel = Arc::new(Self::new(socket));
        let reader = channel.clone();
        let (sender, frames) = sync_channel(FRAMES_MAX);
        thread::spawn(move || {
            while let Some(frame) = reader.read_frame() {
                if sender.send(frame).is_err() {
                    break;
                }
            }

            reader.cancel();
            drop(sender);
            thread::sleep(grace);
            process::exit(0);
        });
        Ok((channel, frames))
    }

    /// Sends an event.
    pub(crate) fn send(&self, event: &VmEvent) {
        let _write_guard = self.next_progress.lock().unwrap_or_else(PoisonError::into_inner);
        // The work, or its undoing, must go on even if the agent is gone.
        (&self.socket).write_all(&encode(event)).or_log("cannot send an event to the agent");
    }

    /// Sends a short event, and passes the file descriptor of `socket` to the agent with it.
    pub(crate) fn send_socket(&self, event: &VmEvent, socket: BorrowedFd<'_>) {
        let _write_guard = self.next_progress.lock().unwrap_or_else(PoisonError::into_inner);
        // As in `send`, the work goes on if the agent is gone.
        send_with_fd(&self.socket, &encode(event), socket)
            .or_log("cannot pass a socket to the agent");
    }

    /// Returns a new data connection, whose other end the agent gets.
    pub(crate) fn open_stream(&self) -> Result<UnixStream> {
        self.open_stream_of(DataChannel::Copy)
    }

    pub(crate) fn open_stream_of(&self, kind: DataChannel) -> Result<UnixStream> {
        let (stream, agent_end) = UnixStream::pair().at("a socket")?;
        self.send_socket(&VmEvent::Stream(kind), agent_end.as_fd());
        Ok(stream)
    }

    /// Adds a line to the task's output without logging it: one that is repeated often, or that
    /// quotes a foreign configuration, which may contain secrets.
    pub(crate) fn print(&self, line: impl Display) {
        self.send(&VmEvent::Output(line.to_string()));
    }

    /// Reports a step of the operation, in the task's output and in the log.
    pub(crate) fn report(&self, step: impl Display) {
        info!("{step}");
        self.print(step);
    }

    pub(crate) fn warn(&self, warning: impl Display) {
        warn!("{warning}");
        self.print(warning_line(&warning.to_string()));
    }

    pub(crate) fn warn_all(&self, warnings: &[String]) {
        for warning in warnings {
            self.warn(warning);
        }
    }

    /// Warns of an error that does not end the operation. The log names the guest, because a
    /// recovery works on many.
    pub(crate) fn warn_of_error(&self, vm: &VmId, error: &VmError) {
        warn!(%vm, %error, "continuing after an error");
        self.print(warning_line(&error.to_string()));
    }

    /// Sends the progress, unless that would block. A line this short is sent whole or not at all.
    pub(crate) fn progress(&self, done: u64, total: u64) {
        let mut next = self.next_progress.lock().unwrap_or_else(PoisonError::into_inner);
        if Instant::now() >= *next {
            *next = Instant::now() + PROGRESS_INTERVAL;
            let line = encode(&VmEvent::Progress(done, total));
            // The next report supersedes a lost one.
            let _ = send(&self.socket, &line, SendFlags::DONTWAIT);
        }
    }

    /// Makes the work stop at its next check, as the agent's closing of the socket does.
    pub(crate) fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    pub(crate) fn check_cancelled(&self) -> Result<()> {
        if self.is_cancelled.load(Ordering::Relaxed) { Err(cancelled()) } else { Ok(()) }
    }

    /// Returns the next frame, or `None` if the socket is closed or the frame is too large.
    fn read_frame(&self) -> Option<Vec<u8>> {
        let mut prefix = [0; 4];
        (&self.socket).read_exact(&mut prefix).ok()?;
        let length = u32::from_be_bytes(prefix) as usize;
        if length > FRAME_BYTES_MAX {
            return None;
        }

        let mut frame = vec![0; length];
        (&self.socket).read_exact(&mut frame).ok()?;
        Some(frame)
    }
}

/// A reader that reports its progress, and stops when the operation is cancelled.
pub(crate) struct ProgressReader<R> {
    input: R,
    channel: Arc<Channel>,
    done: u64,
    size: Option<u64>,
}

impl<R> ProgressReader<R> {
    /// The progress is reported if the `size` of the input is given.
    pub(crate) fn new(channel: &Arc<Channel>, input: R, size: Option<u64>) -> Self {
        Self { input, channel: channel.clone(), done: 0, size }
    }
}

impl<R: Read> Read for ProgressReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.channel.check_cancelled().map_err(io::Error::other)?;
        let length = self.input.read(buffer)?;
        self.done += length as u64;
        if let Some(size) = self.size {
            self.channel.progress(self.done, size);
        }
        Ok(length)
    }
}

pub(crate) fn cancelled() -> VmError {
    VmErrorKind::Cancelled.error("the operation was cancelled")
}

fn encode(event: &VmEvent) -> Vec<u8> {
    (serde_json::to_string(event).unwrap_or_default() + "\n").into_bytes()
}
