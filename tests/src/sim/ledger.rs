//! The ground truth of a simulation: every change, and the changes that its writer knew at the
//! time.
//!
//! The ledger sees all hosts, so it derives causality without version vectors or `based_on`. The
//! replicas are checked against it.

use std::collections::{BTreeMap, BTreeSet};

use peerage_crdt::{Dot, Path, Replica, SignedChange};

use super::network::HostId;

/// A change as it was written.
#[derive(Debug, Clone)]
pub struct Entry {
    /// The change.
    pub change: SignedChange,
    /// The host that wrote it.
    pub writer: HostId,
    /// The changes to the same document that the writer had received when it wrote this change.
    pub knew: BTreeSet<Dot>,
    /// Whether the write was acknowledged to its caller.
    pub acknowledged: bool,
}

/// All changes of a simulation.
#[derive(Debug, Clone, Default)]
pub struct Ledger {
    entries: BTreeMap<Dot, Entry>,
}

impl Ledger {
    /// Returns the recorded changes to `path` that `replica` has received. Call this just before
    /// the replica writes, to capture the write's causal predecessors.
    pub fn changes_known_to(&self, replica: &Replica, path: &Path) -> BTreeSet<Dot> {
        let of_path = self.entries.iter().filter(|(_, entry)| entry.change.path == *path);
        of_path.map(|(dot, _)| *dot).filter(|dot| replica.knows(dot)).collect()
    }

    /// Records a change. If a change with the same dot (unique ID) was already recorded, returns
    /// that earlier change.
    pub fn record(
        &mut self,
        change: SignedChange,
        writer: HostId,
        predecessors: BTreeSet<Dot>,
    ) -> Option<SignedChange> {
        let entry = Entry { change, writer, knew: predecessors, acknowledged: false };
        let earlier = self.entries.insert(entry.change.dot, entry);
        earlier.map(|entry| entry.change)
    }

    /// Records that a write was acknowledged.
    pub fn acknowledge(&mut self, dot: &Dot) {
        if let Some(entry) = self.entries.get_mut(dot) {
            entry.acknowledged = true;
        }
    }

    /// Returns all changes, ordered by writer.
    pub fn entries(&self) -> impl Iterator<Item = (&Dot, &Entry)> {
        self.entries.iter()
    }
}
