//! The errors of writes, pushes and anti-entropy sessions.

use std::sync::Arc;

use peerage_crdt::{ChangeError, WriteError};
use peerage_mesh::FrameError;
use peerage_types::codec::DecodeError;
use peerage_types::skew::ClockOff;

/// Why a write did not take place.
#[derive(Debug, Clone, thiserror::Error)]
pub enum WriteFailure {
    /// A rule forbids the write.
    #[error(transparent)]
    Rule(#[from] WriteError),
    /// The clock that would stamp it is wrong.
    #[error("{0}, and nothing is written with a clock that is so wrong")]
    Clock(ClockOff),
    /// The disk did not take it.
    #[error("it could not be put on disk: {0}")]
    Disk(Arc<str>),
    /// The node is leaving the Data Center, or its agent stops. Whether the write took place before
    /// that is not known.
    #[error("this node is just leaving the Data Center, or its agent stops")]
    Stopping,
}

/// Why a push or a session ended early. What was merged before stays.
#[derive(Debug, thiserror::Error)]
pub enum SyncError {
    /// The stream or its connection failed.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The peer sent what does not read.
    #[error("the peer sent a frame that does not read: {0}")]
    Decode(#[from] DecodeError),
    /// The peer sent a change that does not verify.
    #[error("the peer sent a change that does not hold: {0}")]
    Change(#[from] ChangeError),
    /// The peer sent a change without one of its values, and no change that is known here
    /// supersedes that value.
    #[error("the peer sent a change, and left out what belongs to it")]
    Abridged,
    /// The peer stands on a floor on which the other members do not stand.
    #[error("the peer says that all members agreed on something, and they do not say so")]
    Alone,
    /// The peer said something out of turn, or nothing more.
    #[error("the peer {0}")]
    Peer(&'static str),
    /// The members agreed on something while the session ran. The next one goes by that.
    #[error("what the members have agreed on has changed meanwhile")]
    Moved,
    /// Another member is just bringing what this one would bring.
    #[error("another member is just bringing as much")]
    Brought,
    /// Nothing large gets through to the peer.
    #[error("nothing larger than a small packet arrives there")]
    Stalled,
    /// This node could not keep what came.
    #[error(transparent)]
    Own(#[from] WriteFailure),
}

impl SyncError {
    /// Whether the peer does not follow the protocol, rather than the network or this node's disk.
    pub fn is_the_peers_fault(&self) -> bool {
        let is_broken = matches!(
            self,
            Self::Decode(_) | Self::Change(_) | Self::Abridged | Self::Alone | Self::Peer(_)
        );
        is_broken && !self.is_of_a_newer_version()
    }

    /// Whether the peer said something that only a newer version knows.
    pub fn is_of_a_newer_version(&self) -> bool {
        matches!(self, Self::Decode(DecodeError::Unknown(_)))
    }
}
