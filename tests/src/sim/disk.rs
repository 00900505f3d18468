//! An in-memory disk that holds exactly the state that survives a restart.
//!
//! It interprets store operations independently of the replica, so that it can be used to check
//! what the replica claims is durable.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use peerage_crdt::{
    Dot, GcWatermark, Limits, Replica, SignedChange, SignedHead, StoreOp, VersionVector, Writer,
};
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::Keypair;
use peerage_types::time::Now;

/// The durable state of one node. Cloning it takes a snapshot.
#[derive(Debug, Clone, Default)]
pub struct Disk {
    changes: BTreeMap<Dot, Arc<[u8]>>,
    seen: VersionVector,
    signed_heads: BTreeMap<Writer, SignedHead>,
    watermark: GcWatermark,
    covered: VersionVector,
    /// Changes that were stored out of order, with an earlier sequence number missing, at the time
    /// when a GC round closed their writer (declared that it makes no more changes).
    closed_above_gaps: BTreeSet<Dot>,
    commits: u64,
    removed: BTreeSet<NodeId>,
    /// Whether the node has joined the cluster. This flag is stored separately from the replica.
    pub joined: bool,
}

impl Disk {
    /// Applies the operations of one commit.
    pub fn apply_commit(&mut self, ops: &[StoreOp]) {
        self.commits += 1;
        for op in ops {
            match op {
                StoreOp::Put(change) => {
                    self.removed.extend(removed_node(change));
                    self.changes.insert(change.dot, change.bytes());
                    self.extend_covered(Dot { writer: change.dot.writer, seq: 0 });
                }
                StoreOp::Forget(dot) => {
                    self.changes.remove(dot);
                }
                StoreOp::Seen(writer, seq) => {
                    self.seen.raise(*writer, *seq);
                    self.extend_covered(Dot { writer: *writer, seq: *seq });
                }
                StoreOp::Tally(tally) => {
                    self.signed_heads.insert(tally.dot.writer, SignedHead::clone(tally));
                }
                StoreOp::Cut(agreed) => {
                    for closing in &agreed.cut.closes {
                        let dot = |seq: &u64| Dot { writer: closing.writer, seq: *seq };
                        self.closed_above_gaps.extend(closing.beyond.iter().map(dot));
                    }
                    self.watermark.add(agreed);
                }
                StoreOp::Floor(floor) => self.watermark = (**floor).clone(),
            }
        }
    }

    fn extend_covered(&mut self, upto: Dot) {
        let mut seq = self.covered.seen(&upto.writer).max(upto.seq);
        while self.changes.contains_key(&Dot { writer: upto.writer, seq: seq + 1 }) {
            seq += 1;
        }
        self.covered.raise(upto.writer, seq);
    }

    /// Returns whether a change is stored, or was superseded by a stored change.
    pub fn contains(&self, dot: &Dot) -> bool {
        self.covered.covers(dot)
            || self.changes.contains_key(dot)
            || self.closed_above_gaps.contains(dot)
    }

    /// Returns whether a GC round has closed the writer of `dot`, so that it makes no more changes.
    /// After a resync, the disk no longer records the individual changes of a closed writer.
    pub fn is_writer_closed(&self, dot: &Dot) -> bool {
        self.watermark.has_closed(&dot.writer)
    }

    /// Returns the total stored size, in bytes.
    pub fn size_bytes(&self) -> usize {
        let changes: usize = self.changes.values().map(|bytes| bytes.len()).sum();
        changes + self.watermark.encode().len()
    }

    /// Returns the number of commits applied.
    pub fn commit_count(&self) -> u64 {
        self.commits
    }

    /// Returns the version vector of this disk: for each writer, the highest sequence number up to
    /// which no change is missing.
    pub fn version_vector(&self) -> &VersionVector {
        &self.covered
    }

    /// Returns the IDs of the changes that were stored out of order, that is, beyond
    /// [`Disk::version_vector`].
    pub fn dots_above_gaps(&self) -> impl Iterator<Item = &Dot> {
        self.changes.keys().filter(|dot| !self.covered.covers(dot))
    }

    /// Returns the nodes whose removal was ever stored here.
    pub fn removed_nodes(&self) -> &BTreeSet<NodeId> {
        &self.removed
    }

    /// Recovers a replica from this disk.
    pub fn load_replica(
        &self,
        dc: DataCenterId,
        key: Keypair,
        limits: Limits,
        now: Now,
    ) -> Replica {
        let changes = self.changes.values().map(|bytes| {
            SignedChange::decode_trusted(bytes.clone())
                .expect("what was stored was verified before")
        });
        let open = self.seen.iter().filter(|(writer, _)| !self.watermark.has_closed(writer));
        let seen =
            VersionVector::from(open.map(|(writer, seq)| (*writer, *seq)).collect::<Vec<_>>());
        Replica::load(dc, key, limits, changes, seen, self.watermark.clone(), now)
            .with_signed_heads(self.signed_heads.values().cloned())
    }
}

/// Returns the node that a change removes, if any.
fn removed_node(change: &SignedChange) -> Option<NodeId> {
    let id = change.path.as_str().strip_prefix("@member/")?.parse().ok()?;
    change.set.contains_key("removed").then_some(id)
}
