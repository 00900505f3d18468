//! Deliberately injected bugs in the code around the core, which prove that the invariant checks
//! can catch them.

/// A bug that the simulation deliberately introduces around the sans-IO core. For each bug, a test
/// checks which invariant it violates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InjectedBug {
    /// All changes, also system records, are pushed before they are stored.
    PushesBeforeCommit,
    /// Writes are acknowledged before they are stored.
    AcknowledgesBeforeCommit,
    /// A write is visible to readers before it is stored.
    ShowsBeforeCommit,
    /// The disk sometimes silently drops the last operation of a commit.
    DiskLies,
    /// A node reuses its previous incarnation (writer ID) after a restart, instead of picking a new
    /// one.
    ReusesIncarnation,
    /// A sync session that lost parts is treated as complete.
    AcceptsTruncatedSessions,
    /// A node is admitted although its removal is known.
    AdmitsRemovedNodes,
    /// Garbage collection proceeds after only one other member has agreed.
    CollectsWithoutAllAcks,
    /// Nodes with different GC watermarks exchange changes as if the watermarks were equal.
    IgnoresWatermarks,
    /// A resync merges the peer's snapshot into the local state instead of replacing it.
    ResyncsByMerging,
}
