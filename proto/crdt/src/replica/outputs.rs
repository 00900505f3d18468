//! What a call to the replica asks its caller to do: store, then send and notify.

use std::sync::Arc;

use crate::{Dot, Edit, GcCertificate, GcWatermark, Path, SignedChange, SignedHead, Writer};

/// A storage operation that must be durable before its effects are acknowledged or sent. The
/// operations of one commit are applied atomically.
#[derive(Debug, Clone)]
pub enum StoreOp {
    /// Store a change, replacing any stored copy. The new copy may omit superseded values.
    Put(SignedChange),
    /// Delete a superseded change that expired or was evicted to free space.
    Forget(Dot),
    /// Record that all of a writer's changes up to this sequence number were seen, even if not all
    /// are stored.
    Seen(Writer, u64),
    /// Advance the GC watermark by this agreed GC round.
    Cut(Arc<GcCertificate>),
    /// Store the signed head (sequence number, body hash and signature) of a writer's latest
    /// change, which was evicted. The head proves how many changes the writer made.
    Tally(Arc<SignedHead>),
    /// Replace the stored GC watermark.
    Floor(Arc<GcWatermark>),
}

/// An atomic batch of storage operations, and the version vector entries that become durable with
/// it.
#[derive(Debug, Clone, Default)]
pub struct Commit {
    /// The operations to apply atomically. Empty if nothing changed.
    pub ops: Vec<StoreOp>,
    /// The writers and sequence numbers that the durable version vector advances to once this
    /// commit is stored.
    pub(crate) advances: Vec<(Writer, u64)>,
}

impl Commit {
    /// Returns whether there is nothing to store.
    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }
}

/// The I/O that the caller must perform after a call to the replica, such as a write or a merge.
/// The caller commits to storage first, then sends to peers and notifies watchers.
#[derive(Debug, Default)]
#[must_use = "changes are lost unless committed, and arrive late unless sent"]
pub struct Outputs {
    /// The storage operations, which must be durable before the caller acts on any other output.
    /// Report success with [`Replica::committed`](crate::Replica::committed).
    pub commit: Commit,
    /// The changes that the caller must send to its peers, once `commit` is durable.
    pub send: Vec<SignedChange>,
    /// New changes, for watchers and for views derived from documents. A change whose commit has
    /// not fully arrived is held back and notified together with the last missing change.
    pub notify: Vec<SignedChange>,
    /// Trials (changes that revert unless confirmed) that have just expired. The caller reports
    /// them to watchers.
    pub ended: Vec<SignedChange>,
    /// Whether an incoming change was rejected. That happens if its writer is far over quota
    /// ([`Replica::is_flooded_by`](crate::Replica::is_flooded_by)), or if the sender stripped a value from it that no known change
    /// has overwritten. An honest sender delivers the overwriting change first.
    pub has_rejected: bool,
    /// Evidence that a member equivocated (signed two changes with the same dot). This node must
    /// write each entry as a separate commit.
    pub testimony: Vec<(Path, Edit)>,
}

impl Outputs {
    /// Returns the outputs for an incoming change that is rejected.
    pub(crate) fn rejected() -> Self {
        Self { has_rejected: true, ..Self::default() }
    }

    /// Merges in `later`, the outputs of a subsequent call to the replica, so that the caller can
    /// commit and send both as one batch. The order within each list is preserved.
    pub fn extend(&mut self, later: Self) {
        self.commit.ops.extend(later.commit.ops);
        self.commit.advances.extend(later.commit.advances);
        self.send.extend(later.send);
        self.notify.extend(later.notify);
        self.ended.extend(later.ended);
        self.has_rejected |= later.has_rejected;
        self.testimony.extend(later.testimony);
    }
}
