//! The messages between the two workers of a migration, which their agents relay unread.
//!
//! A worker is the process that migrates the VM on one host, and it talks only to that host's
//! agent. It writes to the agent through a `Channel`, and reads the agent's input as frames.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use peerage_guest::vm::{
    DataChannel, MigrationChecks, MigrationInput, MigrationPhase, VmError, VmErrorKind, VmEvent,
};
use peerage_vm::failover::LeaseOwner;
use peerage_vm::migration::Offer;
use peerage_vm::{Result, fail};
use serde::{Deserialize, Serialize};

use super::container_offer::ContainerOffer;
use crate::channel::peer::{read_input, unexpected_message};
use crate::channel::{Channel, cancelled};
use crate::records::state_files::StateFiles;

/// How many messages are read ahead.
const MESSAGES_MAX: usize = 8;

/// The messages, in the order of a migration. A newer version may add fields.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Message {
    /// The source describes the VM.
    Offer(Box<Offer>),
    /// The source's offer of a container.
    ContainerOffer(Box<ContainerOffer>),
    /// The target has checked the VM. It names the disks to copy, and the shared storages.
    Answer {
        checks: MigrationChecks,
        copied: BTreeSet<u8>,
        shared: BTreeSet<String>,
        /// The newest format of a spec that the target can store. A source of 0.4 requires it.
        #[serde(default)]
        newest_format: Option<u32>,
        /// Whether the target has read the offer's snapshots. A source of 0.4 requires it.
        #[serde(default)]
        takes_snapshots: bool,
        /// The target, as the lease record of a VM with failover will name it.
        #[serde(default)]
        lease_owner: Option<LeaseOwner>,
        /// Those of `copied` for which the target uses its replica, each with the mark that this is at.
        #[serde(default)]
        reused: BTreeMap<u8, String>,
    },
    /// The source begins the transfer, with the VM's UEFI variables, TPM state and cloud-init disk.
    Start(StateFiles),
    /// The target waits for the next snapshot, or else for the next disk that is not in use, or else for
    /// the changes since its replica.
    Listening,
    /// The UEFI variables and the TPM state of the offer's next snapshot.
    Snapshot(StateFiles),
    /// An XML document that one host's libvirt passes to the other's, to set up a live migration.
    Cookie(String),
    /// The source has sent everything, and its VM does not run. `files` has the state files that
    /// have changed since `Start`.
    Complete { cookie: Option<String>, files: StateFiles },
    /// The target has resumed the VM. The time is not sent: the receiver fills in its own.
    Resumed(#[serde(skip, default = "Instant::now")] Instant),
    /// The sender has reached this phase. `None` means that it has finished the migration.
    Report(Option<MigrationPhase>),
    /// Why the target gives up.
    Failed(VmError),
    /// The source does not start the transfer, because a check has failed or this is a dry run.
    Decline,
    /// From this side's own agent: a user has cancelled the job.
    #[serde(skip)]
    Cancel,
}

/// The connection to the other side's worker, through both agents.
pub(super) struct Link {
    channel: Arc<Channel>,
    messages: Receiver<Result<Message>>,
}

impl Link {
    /// Starts a thread that reads the agent's input. The thread calls `connect` whenever the agent
    /// asks for a data connection.
    pub(super) fn start(
        channel: &Arc<Channel>,
        frames: Receiver<Vec<u8>>,
        connect: impl Fn(DataChannel) + Send + 'static,
    ) -> Self {
        let (sender, messages) = sync_channel(MESSAGES_MAX);
        let reader_channel = channel.clone();
        thread::spawn(move || forward_messages(&frames, &sender, &reader_channel, connect));
        Self { channel: channel.clone(), messages }
    }

    pub(super) fn send(&self, message: &Message) {
        self.channel.send(&VmEvent::Peer(serde_json::to_string(message).unwrap_or_default()));
    }

    /// Waits for a message, for as long as the agent keeps the migration going.
    pub(super) fn receive(&self) -> Result<Message> {
        self.messages.recv().map_err(|_| cancelled())?
    }

    /// Waits for a message during the handover, which the agents can finish without this worker.
    pub(super) fn receive_within(&self, limit: Duration) -> Result<Message> {
        match self.messages.recv_timeout(limit) {
            Ok(message) => message,
            Err(RecvTimeoutError::Disconnected) => Err(cancelled()),
            Err(RecvTimeoutError::Timeout) => {
                fail!(Failed, "the other node has not answered within {} s", limit.as_secs())
            }
        }
    }
}

impl Message {
    /// Returns the error for a message that comes instead of the expected one.
    pub(super) fn into_error(self) -> VmError {
        match self {
            Self::Failed(VmError { message, .. }) => {
                VmErrorKind::Failed.error(format_args!("the target has failed: {message:.2000}"))
            }
            Self::Report(_) | Self::Decline => {
                VmErrorKind::Failed.error("the other node has given the migration up")
            }
            Self::Cancel => cancelled(),
            _ => unexpected_message(),
        }
    }
}

/// Asks the source for a data connection, which `streams` yields.
pub(super) fn request_stream(
    channel: &Channel,
    link: &Link,
    streams: &Receiver<UnixStream>,
) -> Result<UnixStream> {
    const POLL_INTERVAL: Duration = Duration::from_millis(100);

    link.send(&Message::Listening);
    loop {
        channel.check_cancelled()?;
        match streams.recv_timeout(POLL_INTERVAL) {
            Err(RecvTimeoutError::Timeout) => {}
            stream => return stream.map_err(|_| cancelled()),
        }
    }
}

/// Parses the agent's input and queues its messages, until the input ends or the link is dropped.
fn forward_messages(
    frames: &Receiver<Vec<u8>>,
    sender: &SyncSender<Result<Message>>,
    channel: &Channel,
    connect: impl Fn(DataChannel),
) {
    while let Some(input) = read_input(frames) {
        let message = match input {
            MigrationInput::Peer(text) => {
                serde_json::from_str(&text).map_err(|_| unexpected_message())
            }
            MigrationInput::Cancel => Ok(Message::Cancel),
            MigrationInput::Connect(kind) => {
                connect(kind);
                continue;
            }
        };
        // The main thread reads no messages while it copies data, so it must be interrupted.
        if ends_transfer(&message) {
            channel.cancel();
        }
        if sender.send(message).is_err() {
            return;
        }
    }
}

/// Returns whether a message, or the failure to parse it, means that the transfer cannot finish.
fn ends_transfer(message: &Result<Message>) -> bool {
    let Ok(message) = message else { return true };
    matches!(
        message,
        Message::Cancel | Message::Failed(_) | Message::Report(Some(MigrationPhase::Aborting))
    )
}
