//! The invariants that simulations check, and how violations are reported.

use std::fmt;

/// An invariant of peerage. The first five are guarantees to users.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    /// No node is special: in a cluster of two or more members, destroying any one node loses no
    /// replicated data.
    Equality,
    /// An acknowledged write is on its node's disk, and reaches every reachable node.
    AcknowledgedMeansKept,
    /// An isolated node can read and write. After a partition heals, all nodes converge and no
    /// write is silently lost.
    AlwaysWritable,
    /// Every node that knows of a removal rejects the removed node, and no later write makes it a
    /// member again.
    RemovedStaysRemoved,
    /// No two members have the same name; the earlier claim wins.
    NamesAreUnique,
    /// A node neither shows its own change nor sends a system record before it is on disk.
    CommitBeforeSend,
    /// No two changes have the same dot (writer ID and sequence number), even if the writer's disk
    /// fails or is rolled back.
    DotsAreUnique,
    /// An uninvited node is in no roster, and a revoked invitation admits no node.
    OnlyInvitedNodes,
    /// An idle agent writes nothing to disk.
    Quiet,
    /// Every request to an agent gets a response in time.
    RequestsComplete,
}

/// A violated invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvariantViolation {
    /// The invariant that was violated.
    pub invariant: Invariant,
    /// A description of what was observed.
    pub found: String,
}

impl fmt::Display for InvariantViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} is broken: {}", self.invariant, self.found)
    }
}

/// Returns a violation of the invariant unless `holds` is true.
pub fn ensure_invariant(
    invariant: Invariant,
    holds: bool,
    describe: impl FnOnce() -> String,
) -> Result<(), InvariantViolation> {
    if holds { Ok(()) } else { Err(InvariantViolation { invariant, found: describe() }) }
}
