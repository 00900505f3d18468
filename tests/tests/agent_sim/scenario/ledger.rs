//! The simulation's ground truth: acknowledged operations and injected data loss. The invariants
//! are checked against it.

use std::collections::BTreeSet;

use peerage_types::id::NodeId;

/// An acknowledged write.
#[derive(Debug, Clone)]
pub(super) struct AckedSimWrite {
    pub(super) host: usize,
    pub(super) path: String,
    pub(super) field: String,
    pub(super) value: u64,
    pub(super) stamp: String,
    pub(super) at_ms: u64,
    /// Number of nodes that had stored the write when it was acknowledged. The next field is the
    /// total number of nodes.
    pub(super) replicated_count: u32,
    pub(super) member_count: u32,
}

/// An acknowledged removal.
#[derive(Debug, Clone)]
pub(super) struct AckedSimRemoval {
    pub(super) by: usize,
    pub(super) node: NodeId,
    pub(super) at_ms: u64,
}

/// A time range such that everything a host stored during it was lost, through a disk rollback or
/// destruction.
#[derive(Debug, Clone, Copy)]
struct LostInterval {
    host: usize,
    from_ms: u64,
    to_ms: u64,
}

/// The ground truth of a run.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    pub(super) writes: Vec<AckedSimWrite>,
    pub(super) removals: Vec<AckedSimRemoval>,
    /// The nodes that were given a valid token.
    pub(super) invited: BTreeSet<NodeId>,
    lost: Vec<LostInterval>,
}

impl Ledger {
    /// Records that a disk rollback lost the host's data from `from_ms` to `to_ms`.
    pub(super) fn record_rollback(&mut self, host: usize, from_ms: u64, to_ms: u64) {
        self.lost.push(LostInterval { host, from_ms, to_ms });
    }

    /// Records that a host and all its data are gone.
    pub(super) fn record_destruction(&mut self, host: usize) {
        self.lost.push(LostInterval { host, from_ms: 0, to_ms: u64::MAX });
    }

    /// Returns whether a host may have lost data that it stored at `at_ms`.
    pub(super) fn may_have_lost(&self, host: usize, at_ms: u64) -> bool {
        let covers = |lost: &LostInterval| (lost.from_ms..=lost.to_ms).contains(&at_ms);
        self.lost.iter().any(|lost| lost.host == host && covers(lost))
    }
}
