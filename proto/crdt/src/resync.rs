//! Resync: a node adopts a member's full snapshot, and adds the changes that only it has.
//!
//! A node resyncs if it lacks changes below the GC watermark ([`crate::gc::watermark`]), because its
//! disk was rolled back or damaged, or because it was admitted by a member that did not have them
//! yet. Merging change by change would resurrect garbage-collected data, which newer changes no
//! longer reference. So the node loads the member's changes and its own together, as if from one
//! disk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use peerage_types::time::Now;

use super::change::{SignedChange, SignedHead};
use super::document::Document;
use super::path::Path;
use super::vector::VersionVector;
use super::{Commit, Replica, StoreOp};
use crate::gc::watermark::GcWatermark;

/// A snapshot of a replica's durable state.
#[derive(Debug, Clone, Default)]
pub struct ReplicaSnapshot {
    /// The changes.
    pub changes: Vec<SignedChange>,
    /// The version vector. Writers that the GC watermark fully covers have no entry.
    pub vector: VersionVector,
    /// For each writer whose latest change was evicted, the signed hash of that change. It proves
    /// how many changes the writer made.
    pub tallies: Vec<SignedHead>,
    /// The GC watermark.
    pub floor: GcWatermark,
}

impl ReplicaSnapshot {
    /// Returns whether every omitted value is superseded by another change in the snapshot.
    /// Adopting an incomplete snapshot would lose live values.
    pub fn is_complete(&self) -> bool {
        let abridged = Vec::from_iter(self.changes.iter().filter(|change| change.is_abridged()));
        let mut documents: BTreeMap<&Path, Document> =
            abridged.iter().map(|change| (&change.path, Document::default())).collect();
        // `u64::MAX` treats every referenced change as arrived, because no more will come.
        for change in &self.changes {
            if let Some(document) = documents.get_mut(&change.path) {
                document.merge(change.clone(), &|_| u64::MAX);
            }
        }
        // Changes to system records serve as evidence, so they must always keep all of their
        // values.
        abridged.into_iter().all(|change| {
            !change.path.is_reserved() && documents[&change.path].accepts_abridged(change)
        })
    }
}

/// The result of a resync: the new replica, and the commit that brings the disk to its state.
#[derive(Debug)]
pub struct Resync {
    /// The replica, as it would be loaded from disk after the commit.
    pub replica: Replica,
    /// The operations to store atomically.
    pub commit: Commit,
    /// The changes that are new on this node, for watchers.
    pub news: Vec<SignedChange>,
}

impl Replica {
    /// Returns a snapshot of this replica's durable state.
    pub fn snapshot(&self) -> ReplicaSnapshot {
        ReplicaSnapshot {
            changes: self.changes().cloned().collect(),
            vector: self.durable.clone(),
            tallies: self.signed_heads.values().map(|head| SignedHead::clone(head)).collect(),
            floor: (*self.stored_watermark).clone(),
        }
    }

    /// Builds the replica that results from adopting a member's snapshot, which must be
    /// [complete](ReplicaSnapshot::is_complete). All local changes must be durable.
    #[must_use]
    pub fn resync_from(&self, snapshot: ReplicaSnapshot, now: Now) -> Resync {
        debug_assert!(self.undurable.is_empty(), "a resync requires all changes to be durable");
        let ReplicaSnapshot { changes, mut vector, tallies: mut heads, floor: watermark } =
            snapshot;
        heads.retain(|head| head.is_signed(self.datacenter));
        heads.extend(self.signed_heads.values().map(|head| SignedHead::clone(head)));

        // Add the local changes that the member has never seen.
        let changes = changes.into_iter().filter(|change| change.datacenter == self.datacenter);
        let mut merged = BTreeMap::from_iter(changes.map(|change| (change.dot, change)));
        for change in self.changes() {
            let is_known = merged.contains_key(&change.dot) || vector.covers(&change.dot);
            if !is_known && !watermark.has_closed(&change.dot.writer) {
                merged.insert(change.dot, change.clone());
            }
        }
        for (writer, seq) in self.durable.iter() {
            if !watermark.has_closed(writer) {
                vector.raise(*writer, *seq);
            }
        }

        // Load the result as if from disk, and carry over the clock and the writer.
        let key = self.key.clone();
        let limits = self.limits.clone();
        let changes = merged.into_values();
        let mut replica = Self::load(self.datacenter, key, limits, changes, vector, watermark, now);
        replica = replica.with_signed_heads(heads);
        let mut clock = self.clock.clone();
        for change in replica.changes() {
            clock.observe(change.at, now);
        }
        replica.clock = clock;
        replica.writer = self.writer.filter(|writer| !replica.watermark.has_closed(writer));
        // Apply the evictions in memory only: the commit below is the difference from the result.
        let mut evictions = Commit::default();
        replica.evict_over_quota(&mut evictions);
        replica.committed(&evictions);

        let commit = Commit { ops: self.store_ops_to_reach(&replica), advances: Vec::new() };
        let unseen = replica.changes().filter(|change| self.change(&change.dot).is_none());
        let released = unseen.filter(|change| !replica.holdback.contains(&change.dot));
        let mut news: Vec<SignedChange> = released.cloned().collect();
        news.extend(replica.resume_from(self, &BTreeSet::new()));
        Resync { replica, commit, news }
    }

    /// Returns the storage operations that turn this replica's disk into that of `next`.
    fn store_ops_to_reach(&self, next: &Self) -> Vec<StoreOp> {
        let deletions = self.changes().filter(|change| next.change(&change.dot).is_none());
        let deletions = deletions.map(|change| StoreOp::Forget(change.dot));
        let writes = next.changes().filter(|change| {
            self.change(&change.dot).is_none_or(|stored| stored.bytes() != change.bytes())
        });
        let writes = writes.cloned().map(StoreOp::Put);
        let seen = next.vector.iter().map(|(writer, seq)| StoreOp::Seen(*writer, *seq));
        let heads = next.signed_heads.values().map(|head| StoreOp::Tally(head.clone()));
        let watermark = StoreOp::Floor(Arc::clone(&next.watermark));
        deletions.chain(writes).chain(seen).chain(heads).chain([watermark]).collect()
    }
}
