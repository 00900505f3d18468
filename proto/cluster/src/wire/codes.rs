//! The numeric reasons for refusing a hello, closing a connection and resetting a stream.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Declares an enum of `u32` wire codes, each with its number and its `Display` text. An unknown
/// number decodes as `Other`, so that a newer peer can add codes.
macro_rules! codes {
    (
        $(#[$doc:meta])* $name:ident;
        $($(#[$entry_doc:meta])* $entry:ident = $value:literal, $text:literal;)*
    ) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(from = "u64", into = "u64")]
        pub enum $name {
            $($(#[$entry_doc])* $entry,)*
            /// The code is unknown to this version of peerage.
            Other(u32),
        }

        impl $name {
            /// Returns the wire value.
            pub const fn number(self) -> u32 {
                match self {
                    $(Self::$entry => $value,)*
                    Self::Other(number) => number,
                }
            }
        }

        impl From<u64> for $name {
            fn from(number: u64) -> Self {
                match number {
                    $($value => Self::$entry,)*
                    other => Self::Other(u32::try_from(other).unwrap_or(u32::MAX)),
                }
            }
        }

        impl From<$name> for u64 {
            fn from(code: $name) -> Self {
                Self::from(code.number())
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    $(Self::$entry => f.write_str($text),)*
                    Self::Other(number) => write!(f, "for an unknown reason (code {number})"),
                }
            }
        }
    };
}

codes! {
    /// The cause of a [`Refusal`](super::Refusal).
    RefusalCode;
    /// The peer belongs to another cluster.
    WrongDataCenter = 1, "a member of another cluster";
    /// The peer does not know this node.
    NotMember = 2, "not a member";
    /// This node was removed.
    Removed = 3, "removed from the cluster";
    /// This node left.
    Left = 4, "left the cluster";
    /// The two nodes share no version of the protocol.
    Version = 5, "the version is incompatible";
    /// The peer is standalone.
    Standalone = 6, "connecting to a standalone node";
    /// Another live host has the same key.
    DuplicateIdentity = 7, "another host with the same identity is online";
    /// The peer is at capacity; try later.
    Busy = 8, "too busy, try later";
    /// The hello is malformed.
    Malformed = 9, "the message was not understood";
}

codes! {
    /// Why a connection was closed.
    CloseCode;
    /// No reason was given. QUIC uses this code when the agent drops its last handle to a
    /// connection, such as an abandoned dial. It implies nothing about the node.
    Dropped = 0, "connection abandoned";
    /// The hello was refused.
    Refused = 1, "refused";
    /// The two nodes have a better connection.
    Duplicate = 2, "replaced by another connection between the same nodes";
    /// The peer restarted, and has a new connection.
    Replaced = 3, "replaced by a connection from the restarted agent";
    /// The peer sent something that does not follow the protocol.
    Protocol = 4, "protocol violation";
    /// The hello or its response timed out.
    TooSlow = 5, "the response timed out";
    /// The peer read too slowly, and the send queue overflowed.
    Overrun = 6, "the peer reads too slowly";
    /// The node is leaving the cluster.
    Leaving = 7, "the node is leaving the cluster";
    /// The peer was removed from the cluster.
    Removed = 8, "the peer was removed";
    /// The connection is no longer needed.
    Done = 9, "done";
    /// The node has reached its connection limit.
    Busy = 10, "too many connections";
    /// The agent is shutting down.
    Shutdown = 11, "the agent is shutting down";
}

codes! {
    /// Why a stream was reset or stopped while its connection stays open.
    StreamCode;
    /// The node does not know the stream kind, or does not serve it.
    UnknownKind = 1, "the request type is not supported";
    /// A message or frame exceeds its size limit.
    TooLong = 2, "the size limit is exceeded";
    /// The handler for this stream kind is at capacity.
    Busy = 3, "too busy, try later";
    /// The stream took too long.
    TooSlow = 4, "too slow";
    /// The message is unknown because the peer runs a newer version.
    Unknown = 5, "a message from a newer version of peerage";
}
