//! Deliberately injected bugs, which verify that the invariant checkers work.

/// A bug that the simulation introduces on purpose. For each bug, a test checks which invariant it
/// violates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AgentSimBug {
    /// The disk acknowledges a commit but writes it only with the next one, so a crash loses it.
    AcknowledgesBeforeCommit,
    /// The disk silently loses some commits.
    LosesCommits,
    /// A network partition never heals.
    NeverHeals,
    /// A node keeps writing when the cluster should be idle.
    WritesWhileIdle,
}

impl AgentSimBug {
    pub(crate) const ALL: [Self; 4] = [
        Self::AcknowledgesBeforeCommit,
        Self::LosesCommits,
        Self::NeverHeals,
        Self::WritesWhileIdle,
    ];

    /// Parses a variant name.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|bug| format!("{bug:?}") == name)
    }
}
