//! Lets a worker have another node's worker carry out *steps*, one at a time. The agents relay each step,
//! its data connection and its reply as they relay a migration.

use std::cell::Cell;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use peerage_guest::vm::{DataChannel, MigrationInput, VmError, VmErrorKind, VmEvent};
use peerage_vm::Result;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Channel, cancelled};
use crate::error::AtPath as _;

/// Maximum size of a message from the agent, in bytes. The largest has a VM's firmware variables.
const INPUT_BYTES_MAX: usize = 16 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The other node's worker.
pub(crate) struct Peer {
    channel: Arc<Channel>,
    replies: Receiver<String>,
    /// Set while a step has no reply. After an error, the next reply could be that step's.
    is_waiting: Cell<bool>,
}

impl Peer {
    /// Starts the thread that reads the replies from `frames`. Any other input cancels the operation.
    pub(crate) fn start(channel: &Arc<Channel>, frames: Receiver<Vec<u8>>) -> Self {
        let (sender, replies) = mpsc::channel();
        let reader = channel.clone();
        thread::spawn(move || {
            while let Some(MigrationInput::Peer(reply)) = read_input(&frames)
                && sender.send(reply).is_ok()
            {}
            reader.cancel();
        });
        Self { channel: channel.clone(), replies, is_waiting: Cell::new(false) }
    }

    /// Begins a step. The other worker gets a connection to `data`.
    pub(crate) fn begin(&self, step: &impl Serialize, data: Option<UnixStream>) -> Result<()> {
        if self.is_waiting.replace(true) {
            return Err(cancelled());
        }
        self.channel.send(&VmEvent::Peer(serde_json::to_string(step).at("a step")?));
        if let Some(stream) = data {
            self.channel.send_socket(&VmEvent::Stream(DataChannel::Copy), stream.as_fd());
        }
        Ok(())
    }

    /// Waits for the step's result for as long as `check` succeeds. The agent ends a transfer that stalls,
    /// so this needs no timeout.
    pub(crate) fn wait<T: DeserializeOwned>(&self, check: impl Fn() -> Result<()>) -> Result<T> {
        loop {
            match self.replies.recv_timeout(POLL_INTERVAL) {
                Ok(reply) => {
                    self.is_waiting.set(false);
                    return serde_json::from_str(&reply).map_err(|_| unexpected_message())?;
                }
                Err(RecvTimeoutError::Disconnected) => return Err(cancelled()),
                Err(RecvTimeoutError::Timeout) => check().inspect_err(|_| self.channel.cancel())?,
            }
        }
    }
}

/// Carries out the steps of a [`Peer`], until that ends. A step that `reads_data` waits for its connection.
pub(crate) fn serve_steps<S: DeserializeOwned>(
    channel: &Channel,
    frames: &Receiver<Vec<u8>>,
    reads_data: fn(&S) -> bool,
    mut perform: impl FnMut(S, Option<UnixStream>) -> Result<Value>,
) -> Result<()> {
    // A step and its data connection travel on different streams, so either can come first.
    let mut next_step: Option<S> = None;
    let mut data = None;
    while let Some(input) = read_input(frames) {
        match input {
            MigrationInput::Peer(text) => {
                next_step = Some(serde_json::from_str(&text).map_err(|_| unexpected_message())?);
            }
            MigrationInput::Connect(_) => data = Some(channel.open_stream()?),
            MigrationInput::Cancel => break,
        }

        if let Some(step) = next_step.take_if(|step| data.is_some() || !reads_data(step)) {
            let reply = perform(step, data.take());
            channel.send(&VmEvent::Peer(serde_json::to_string(&reply).at("a reply")?));
        }
    }
    Ok(())
}

/// Reads the agent's next message. Returns `None` at the end, or if it is too long or invalid.
pub(crate) fn read_input(frames: &Receiver<Vec<u8>>) -> Option<MigrationInput> {
    let message_frames = frames.iter().take_while(|frame| !frame.is_empty());
    let bytes: Vec<u8> = message_frames.flatten().take(INPUT_BYTES_MAX).collect();
    serde_json::from_slice(&bytes).ok()
}

pub(crate) fn unexpected_message() -> VmError {
    VmErrorKind::Failed.error(
        "the other node has sent an unexpected message: upgrade both nodes to the same version",
    )
}
