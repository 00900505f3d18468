//! Pending dials, with their waiters and buffered outgoing data.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use peerage_cluster::wire::StreamKind;
use tokio::sync::{oneshot, watch};

use crate::paths::dial::DialError;
use crate::peer::Peer;
use crate::peer::outbox::OUTBOX_BYTES_MAX;
use crate::peer::stats::Counters;
use crate::wire::frames::PREFIX_BYTES;

/// Maximum number of datagrams and messages buffered during a dial; the oldest is dropped first.
/// Push frames have the larger limit [`OUTBOX_BYTES_MAX`], because losing one forces a resync.
const WAITING_MAX: usize = 16;

/// Data to send to a peer.
pub(crate) enum Outgoing {
    Datagram(Bytes),
    Message(StreamKind, Bytes),
    Frame(Bytes),
}

type Waiter = oneshot::Sender<Result<Arc<Peer>, DialError>>;

/// A dial in progress, with its waiters and buffered data.
#[derive(Default)]
pub(crate) struct PendingDial {
    /// Identity token that distinguishes this dial from a later one to the same node.
    pub(crate) token: Arc<()>,
    /// Dropped when the dial is over, which wakes its task.
    pub(crate) in_progress: watch::Sender<()>,
    pub(crate) waiters: Vec<Waiter>,
    /// Whether this dial is only for relaying other nodes' packets.
    pub(crate) is_for_relaying: bool,
    datagrams_and_messages: VecDeque<Outgoing>,
    frames: Vec<Bytes>,
    frames_bytes: usize,
}

impl Outgoing {
    /// Returns `false` if a push frame was dropped. A dropped datagram or message is only counted.
    pub(crate) fn send_to(self, peer: &Arc<Peer>) -> bool {
        match self {
            Self::Datagram(bytes) => peer.send_datagram(bytes),
            Self::Message(kind, bytes) => peer.send_message(kind, bytes),
            Self::Frame(bytes) => return peer.push_frame(bytes),
        }
        true
    }

    /// Returns the length and the limit if the payload is oversized. The peer would stop the stream
    /// of such a message, and close the connection for such a frame.
    pub(crate) fn size_limit_violation(&self) -> Option<(usize, usize)> {
        let (found, bound) = match self {
            // QUIC enforces the datagram limit, which depends on the path.
            Self::Datagram(_) => return None,
            Self::Message(kind, bytes) => (bytes.len(), kind.frame_bytes_max()),
            Self::Frame(bytes) => (bytes.len(), StreamKind::Push.frame_bytes_max()),
        };
        (found > bound).then_some((found, bound))
    }

    pub(crate) fn count_as_dropped(self, counters: &Counters) {
        match self {
            Self::Datagram(_) => counters.datagrams_dropped.add(1),
            Self::Message(..) => counters.messages_dropped.add(1),
            Self::Frame(_) => counters.frames_dropped.add(1),
        }
    }
}

impl PendingDial {
    /// Buffers data until the dial ends. Returns `false` if `outgoing` was dropped instead.
    pub(crate) fn buffer_outgoing(&mut self, outgoing: Outgoing, counters: &Counters) -> bool {
        if let Outgoing::Frame(frame) = outgoing {
            let size = PREFIX_BYTES + frame.len();
            if self.frames_bytes + size > OUTBOX_BYTES_MAX {
                counters.frames_dropped.add(1);
                return false;
            }
            self.frames_bytes += size;
            self.frames.push(frame);
            return true;
        }
        if self.datagrams_and_messages.len() >= WAITING_MAX
            && let Some(oldest) = self.datagrams_and_messages.pop_front()
        {
            oldest.count_as_dropped(counters);
        }
        self.datagrams_and_messages.push_back(outgoing);
        true
    }

    pub(crate) fn flush_to_peer(self, peer: &Arc<Peer>) {
        for frame in self.frames {
            peer.push_frame(frame);
        }
        for outgoing in self.datagrams_and_messages {
            outgoing.send_to(peer);
        }
        for waiter in self.waiters {
            // Sending fails if the caller has stopped waiting, which is fine.
            let _ = waiter.send(Ok(peer.clone()));
        }
    }

    pub(crate) fn fail_waiters(self, error: &DialError, counters: &Counters) {
        counters.frames_dropped.add(self.frames.len() as u64);
        for outgoing in self.datagrams_and_messages {
            outgoing.count_as_dropped(counters);
        }
        for waiter in self.waiters {
            let _ = waiter.send(Err(error.clone()));
        }
    }
}
