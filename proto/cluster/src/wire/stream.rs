//! The kinds of streams between members, and their size limits.

use peerage_crdt::sync;
use peerage_types::codec::{self, DecodeError};
use serde::{Deserialize, Serialize};

use super::DIGEST_BYTES_MAX;
use super::relay::RELAY_BYTES_MAX;

/// The type of a stream, given by its first byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum StreamKind {
    /// Unidirectional: one node metadata message.
    Vitals,
    /// Unidirectional: the digest of the sender's replica, as text.
    Digest,
    /// Unidirectional: ordered frames of changes and receipts, for the lifetime of the connection.
    Push,
    /// Unidirectional: a second copy of one frame of [`Self::Push`]. A busy receiver drops it.
    PushCopy,
    /// Unidirectional: one message to or from a relay.
    Relay,
    /// Unidirectional: padding that probes the path MTU. No node serves this kind; the receiver
    /// stops the stream, which shows the sender that it arrived.
    Trial,
    /// Unidirectional: one notification message, a `peerage_monitor_proto::notify::Dispatch`.
    Notify,
    /// Bidirectional: an anti-entropy session.
    Sync,
    /// Bidirectional: a query of how often an invitation was used.
    InviteUses,
    /// Bidirectional: an exchange of clock readings. A response also shows that the peer is alive.
    Clock,
    /// Bidirectional: a request in a GC round. See [`peerage_crdt::gc::watermark`].
    Cut,
    /// Bidirectional: a forwarded API call. A frame that identifies the caller
    /// (`peerage_access_proto::CallHead`), an empty frame when the peer accepts it, then HTTP/1.1.
    Call,
    /// Bidirectional: a `peerage_certs_proto::challenge::ChallengeRequest` about ACME challenges.
    Challenge,
    /// Bidirectional: a `peerage_inventory::GuestRpcRequest` about guests.
    Guests,
    /// One message of the gossip about host resources.
    Resources,
    /// A request to keep or return the copy of a node's recent tasks.
    Tasks,
}

impl StreamKind {
    /// All kinds that this version knows.
    pub const ALL: [Self; 16] = [
        Self::Vitals,
        Self::Push,
        Self::Relay,
        Self::Digest,
        Self::Trial,
        Self::Notify,
        Self::Sync,
        Self::InviteUses,
        Self::Clock,
        Self::Call,
        Self::Cut,
        Self::Challenge,
        Self::Guests,
        Self::Resources,
        Self::Tasks,
        Self::PushCopy,
    ];

    /// Returns the wire value.
    pub const fn byte(self) -> u8 {
        match self {
            Self::Vitals => 1,
            Self::Push => 2,
            Self::Relay => 3,
            Self::Digest => 4,
            Self::Trial => 5,
            Self::Notify => 6,
            Self::Resources => 7,
            Self::PushCopy => 8,
            Self::Sync => 16,
            Self::InviteUses => 17,
            Self::Clock => 18,
            Self::Call => 19,
            Self::Cut => 20,
            Self::Challenge => 21,
            Self::Guests => 22,
            Self::Tasks => 23,
        }
    }

    /// Parses a wire value. Returns `None` for an unknown kind.
    pub fn from_byte(byte: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.byte() == byte)
    }

    /// Returns the maximum size of one message or frame of this kind, in bytes.
    pub const fn frame_bytes_max(self) -> usize {
        match self {
            Self::Vitals | Self::Resources | Self::Tasks => 64 * 1024,
            Self::Notify | Self::Challenge => 128 * 1024,
            Self::Digest => DIGEST_BYTES_MAX,
            Self::Push | Self::Sync | Self::Cut | Self::Guests => sync::FRAME_BYTES_MAX,
            Self::Relay => RELAY_BYTES_MAX,
            Self::PushCopy | Self::Trial | Self::InviteUses | Self::Call => 4 * 1024,
            Self::Clock => 256,
        }
    }
}

/// The message in both directions of a [`StreamKind::Clock`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockReading {
    /// The sender's wall clock in milliseconds since 1970-01-01 UTC, read just before it was sent.
    #[serde(rename = "w")]
    pub wall_ms: u64,
}

impl ClockReading {
    /// Encodes the reading.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a reading.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, StreamKind::Clock.frame_bytes_max())
    }
}
