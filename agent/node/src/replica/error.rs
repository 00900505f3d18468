//! The errors of writes, pushes and anti-entropy sessions.

use std::sync::Arc;

use peerage_crdt::{ChangeError, WriteError};
use peerage_mesh::FrameError;
use peerage_types::codec::DecodeError;
use peerage_types::skew::ClockOff;

/// The reason why a write failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum WriteFailure {
    /// The write violates a validation rule or limit.
    #[error(transparent)]
    Rule(#[from] WriteError),
    /// The local clock, which would timestamp the write, is too far off.
    #[error("{0}, so writes are refused until the clock is corrected")]
    Clock(ClockOff),
    /// The write could not be stored on disk.
    #[error("it could not be written to disk: {0}")]
    Disk(Arc<str>),
    /// The node is leaving the cluster, or its agent is stopping. It is unknown whether the write
    /// was applied.
    #[error("this node is leaving the cluster, or its agent is stopping")]
    Stopping,
}

/// The reason why a push or a sync session ended early. Changes that were already merged are kept.
#[derive(Debug, thiserror::Error)]
pub enum SyncError {
    /// The stream or its connection failed.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The peer sent a frame that cannot be decoded.
    #[error("the peer sent a frame that cannot be decoded: {0}")]
    Decode(#[from] DecodeError),
    /// The peer sent a change that does not verify.
    #[error("the peer sent an invalid change: {0}")]
    Change(#[from] ChangeError),
    /// The peer omitted a value from a change, and no locally known change supersedes that value.
    #[error("the peer sent an incomplete change")]
    IncompleteChange,
    /// The peer claims a GC watermark that the other members do not have.
    #[error(
        "the peer claims that deleted settings were discarded, but the other members do not \
         confirm it"
    )]
    UnconfirmedWatermark,
    /// The peer sent an unexpected frame, or stopped sending.
    #[error("the peer {0}")]
    Peer(&'static str),
    /// The GC watermark advanced during the session. The next session uses the new one.
    #[error(
        "old deleted settings were discarded during the synchronization, so it must start again"
    )]
    WatermarkMoved,
    /// A large sync from another member is already in progress.
    #[error("a large synchronization from another member is in progress")]
    Postponed,
    /// Large packets do not reach the peer (MTU black hole).
    #[error("large packets do not reach it (MTU problem)")]
    Stalled,
    /// This node could not store the received changes.
    #[error(transparent)]
    Own(#[from] WriteFailure),
}

impl SyncError {
    /// Returns whether the error is a protocol violation by the peer, as opposed to a network or
    /// local disk failure.
    pub fn is_the_peers_fault(&self) -> bool {
        let is_broken = matches!(
            self,
            Self::Decode(_)
                | Self::Change(_)
                | Self::IncompleteChange
                | Self::UnconfirmedWatermark
                | Self::Peer(_)
        );
        is_broken && !self.is_of_a_newer_version()
    }

    /// Returns whether the peer sent a message that only a newer version understands.
    pub fn is_of_a_newer_version(&self) -> bool {
        matches!(self, Self::Decode(DecodeError::Unknown(_)))
    }
}
