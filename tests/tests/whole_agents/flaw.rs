//! Deliberately injected bugs, which verify that the invariant checkers work.

/// An injected bug. Each one violates an invariant, which a test specifies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flaw {
    /// The disk acknowledges a commit but writes it only with the next one, so a crash loses it.
    AcknowledgesBeforeCommit,
    /// The disk silently loses some commits.
    DiskLies,
    /// A network partition never heals.
    NeverHeals,
    /// A node keeps writing when the cluster should be idle.
    Chatters,
}

impl Flaw {
    pub(crate) const ALL: [Self; 4] =
        [Self::AcknowledgesBeforeCommit, Self::DiskLies, Self::NeverHeals, Self::Chatters];

    /// Parses a variant name.
    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|flaw| format!("{flaw:?}") == name)
    }
}
