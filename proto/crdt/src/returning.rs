//! Returning: a node takes over all that a member holds, and adds the changes that only it has.
//!
//! A node returns where it does not hold what the members have agreed on ([`super::floor`]): its disk
//! was rolled back or damaged, or it was let in by a member that did not hold it yet. It cannot merge
//! what it lacks change by change: what the members have forgotten would show again beside changes
//! that name it no longer. So it reads the member's changes together with its own as if they came
//! from one disk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use peerage_types::time::Now;

use super::change::{SignedChange, Tally};
use super::document::Document;
use super::floor::Floor;
use super::path::Path;
use super::vector::{Dot, Vector};
use super::{Commit, Replica, StoreOp};

/// All that a replica has on disk.
#[derive(Debug, Clone, Default)]
pub struct Holdings {
    /// The changes.
    pub changes: Vec<SignedChange>,
    /// How far each writer was seen that is not closed.
    pub vector: Vector,
    /// What is left of latest changes that were forgotten.
    pub tallies: Vec<Tally>,
    /// What all members have agreed on.
    pub floor: Floor,
}

impl Holdings {
    /// Whether other changes supersede all values that changes leave out. Holdings that are not whole
    /// would take values away.
    pub fn is_whole(&self) -> bool {
        let is_abridged = |change: &&SignedChange| change.left_out().next().is_some();
        let abridged: Vec<&SignedChange> = self.changes.iter().filter(is_abridged).collect();
        let mut documents: BTreeMap<&Path, Document> =
            abridged.iter().map(|change| (&change.path, Document::default())).collect();
        for change in &self.changes {
            if let Some(document) = documents.get_mut(&change.path) {
                document.merge(change.clone(), &|_| u64::MAX);
            }
        }
        // The Data Center's own records are evidence: they come whole.
        let can_go = |change: &SignedChange| {
            !change.path.is_reserved() && documents[&change.path].can_do_without(change)
        };
        abridged.into_iter().all(can_go)
    }
}

/// What a node has become by returning, and how its disk gets there.
#[derive(Debug)]
pub struct Return {
    /// The replica, as if it had been read from the disk after the commit.
    pub replica: Replica,
    /// To be stored in one commit.
    pub commit: Commit,
    /// The changes that are new here, for watchers.
    pub news: Vec<SignedChange>,
}

impl Replica {
    /// All that this replica has on disk.
    pub fn holdings(&self) -> Holdings {
        Holdings {
            changes: self.changes().cloned().collect(),
            vector: self.durable.clone(),
            tallies: self.tallies.values().map(|tally| Tally::clone(tally)).collect(),
            floor: (*self.stored_floor).clone(),
        }
    }

    /// What this replica becomes with a member's holdings, which are [whole](Holdings::is_whole). All
    /// that was merged here must be on disk.
    #[must_use]
    pub fn returned(&self, theirs: Holdings, now: Now) -> Return {
        debug_assert!(self.undurable.is_empty(), "a return follows on a commit");
        let Holdings { changes, mut vector, mut tallies, floor } = theirs;
        tallies.retain(|tally| tally.is_signed(self.datacenter));
        tallies.extend(self.tallies.values().map(|tally| Tally::clone(tally)));
        let changes = changes.into_iter().filter(|change| change.datacenter == self.datacenter);
        let mut all: BTreeMap<Dot, SignedChange> = changes.map(|c| (c.dot, c)).collect();
        let is_closed = |dot: &Dot| floor.has_closed(&dot.writer);
        for change in self.changes() {
            let is_known = all.contains_key(&change.dot) || vector.covers(&change.dot);
            if !is_known && !is_closed(&change.dot) {
                all.insert(change.dot, change.clone());
            }
        }
        for (writer, seq) in self.durable.iter().filter(|(writer, _)| !floor.has_closed(writer)) {
            vector.raise(*writer, *seq);
        }
        let (datacenter, key, limits) = (self.datacenter, self.key.clone(), self.limits.clone());
        let all = all.into_values();
        let mut replica = Self::load(datacenter, key, limits, all, vector, floor, now);
        replica = replica.with_tallies(tallies);
        let mut clock = self.clock.clone();
        for change in replica.changes() {
            clock.observe(change.at, now);
        }
        replica.clock = clock;
        replica.writer = self.writer.filter(|writer| !replica.floor.has_closed(writer));
        let mut forgotten = Commit::default();
        replica.yield_history(&mut forgotten);
        replica.committed(&forgotten);
        let commit = Commit { ops: self.steps_to(&replica), rises: Vec::new() };
        let is_new = |change: &&SignedChange| {
            self.change(&change.dot).is_none() && !replica.held.holds(&change.dot)
        };
        let mut news: Vec<SignedChange> = replica.changes().filter(is_new).cloned().collect();
        news.extend(replica.take_over(self, &BTreeSet::new()));
        Return { replica, commit, news }
    }

    /// The steps by which the disk of this replica becomes that of another one.
    fn steps_to(&self, next: &Self) -> Vec<StoreOp> {
        let gone = self.changes().filter(|change| next.change(&change.dot).is_none());
        let gone = gone.map(|change| StoreOp::Forget(change.dot));
        let is_kept = |change: &SignedChange| {
            self.change(&change.dot).is_some_and(|own| own.bytes() == change.bytes())
        };
        let new = next.changes().filter(|change| !is_kept(change)).cloned().map(StoreOp::Put);
        let seen = next.vector.iter().map(|(writer, seq)| StoreOp::Seen(*writer, *seq));
        let tallies = next.tallies.values().map(|tally| StoreOp::Tally(tally.clone()));
        let floor = StoreOp::Floor(Arc::clone(&next.floor));
        gone.chain(new).chain(seen).chain(tallies).chain([floor]).collect()
    }
}
