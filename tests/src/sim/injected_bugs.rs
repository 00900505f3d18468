//! Deliberately injected bugs in the code around the core, which prove that the invariant checks
//! can catch them.

/// A bug in how the simulation drives the core. Each one violates an invariant, which a test names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InjectedBug {
    /// Changes are pushed before they are stored.
    PushesBeforeCommit,
    /// Writes are acknowledged before they are stored.
    AcknowledgesBeforeCommit,
    /// A write is visible to readers before it is stored.
    ShowsBeforeCommit,
    /// The disk sometimes silently drops the last operation of a commit.
    DiskLies,
    /// A node keeps its previous incarnation after a restart.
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
