//! What was decided in the Data Center: documents of fields, written on any node, the same on all.
//!
//! [`Replica`] is one node's copy. A write or a merge takes effect in memory at once and returns
//! [`Outputs`]: what to commit, and what to send and to tell *after* the commit. The replica never
//! shows another node what is not on this node's disk: [`Replica::durable_vector`] and
//! [`Replica::delta`] speak of what was [`Replica::committed`] only.

pub mod change;
mod commit;
mod comparing;
mod cuts;
mod deeds;
pub mod desk;
pub mod document;
#[doc(hidden)]
pub mod epoch;
pub mod floor;
#[cfg(test)]
mod forgetting;
mod full;
#[cfg(test)]
mod hostile;
#[cfg(test)]
mod laws;
pub mod occasions;
pub mod path;
#[cfg(test)]
mod pressure;
mod recent;
mod register;
mod returning;
pub mod room;
mod sizes;
mod small_map;
pub mod sync;
#[cfg(test)]
mod together;
mod trials;
mod twins;
pub mod vector;
mod write;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub use change::{
    Actor, Change, ChangeError, ChangeHash, Checked, Glance, SignedChange, Stamp, TRIAL_MAX, Tally,
    Trial,
};
use commit::Held;
pub use commit::{COMMIT_BYTES_MAX, COMMIT_CHANGES_MAX, CommitRange, HOLD_MAX};
pub use comparing::PARTS;
pub use cuts::{Membership, Objection};
pub use deeds::{Deeds, for_one_commit};
pub use document::{Conflict, Document, Side, Trials, Tried, Undoing};
use document::{ENDING_FIELDS, Yield};
pub use floor::{Agreed, Consent, Cut, Floor};
pub use full::Full;
pub use path::{Field, NameError, Path, composed};
pub use returning::{Holdings, Return};
use room::Pool;
pub use room::{FORGOTTEN_MAX, RESERVE_BYTES, Room};
pub use sizes::Sizes;
pub use small_map::{SmallMap, SmallSet};
use trials::Ends;
use vector::digest;
pub use vector::{Dot, Vector, Writer};
pub use write::{Edit, WriteError, Written};

use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::Keypair;
use peerage_types::sealing::Keyring;
use peerage_types::time::{HybridClock, Now};
use sync::Seen;

/// How large a document may be: the JSON of its fields with their names.
pub const DOCUMENT_BYTES_MAX: usize = 1024 * 1024;

/// How many fields a document may have.
pub const FIELDS_MAX: usize = 4096;

/// What a replica keeps, and how much.
#[derive(Debug, Clone)]
pub struct Limits {
    /// How many bytes the settings may take. A write that would make the live changes exceed this
    /// is refused. Where live changes and history together would exceed it, the oldest history is
    /// forgotten.
    pub total_bytes: usize,
    /// How many bytes the Data Center's own records may take, whatever the settings take; and how
    /// many bytes beyond `total_bytes` the settings may take for repairs.
    pub reserve_bytes: usize,
    /// How many superseded changes of a document are kept whatever their age and size, while there
    /// is room.
    pub history_changes: usize,
    /// How long superseded changes beyond those are kept.
    pub history_age: Duration,
    /// How many bytes a document's changes may take before the changes beyond `history_changes` go
    /// early, oldest first.
    pub history_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            total_bytes: 100_000_000,
            reserve_bytes: RESERVE_BYTES,
            history_changes: 32,
            history_age: Duration::from_secs(30 * 24 * 3600),
            history_bytes: 64 * 1024,
        }
    }
}

/// One step of what must be on disk before anything of it is acknowledged or sent. The steps of
/// one commit take effect together or not at all.
#[derive(Debug, Clone)]
pub enum StoreOp {
    /// Keep a change, in place of the copy that is kept: the new copy may leave superseded values out.
    Put(SignedChange),
    /// A superseded change is not kept any more: it grew too old, or its room was needed.
    Forget(Dot),
    /// All of a writer's changes up to this number were seen, though not all are kept.
    Seen(Writer, u64),
    /// The members have agreed on this cut: the floor rises by it.
    Cut(Arc<Agreed>),
    /// Keep this: it shows how many changes a writer has written whose latest is forgotten.
    Tally(Arc<Tally>),
    /// Keep this floor instead of the one that is kept.
    Floor(Arc<Floor>),
}

/// What one step of the replica must put on disk, and what its success makes true.
#[derive(Debug, Clone, Default)]
pub struct Commit {
    /// What to store, together or not at all. Empty where nothing changed.
    pub ops: Vec<StoreOp>,
    /// How far the vector rises once it is stored.
    rises: Vec<(Writer, u64)>,
}

impl Commit {
    /// Whether there is nothing to store.
    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }
}

/// What follows from one input: first commit, then send and notify.
#[derive(Debug, Default)]
#[must_use = "a change that is not committed is lost, one that is not sent arrives late"]
pub struct Outputs {
    /// To be on disk before the rest. Hand it back with [`Replica::committed`].
    pub commit: Commit,
    /// To be pushed to other nodes.
    pub send: Vec<SignedChange>,
    /// The changes that are new here, for watchers and for the views that are read out of
    /// documents. A change whose commit is not complete here is told together with the last change
    /// that was missing.
    pub notify: Vec<SignedChange>,
    /// Trials that ended, for watchers.
    pub ended: Vec<SignedChange>,
    /// Whether a change was not taken: it leaves out a value that no change known here has superseded,
    /// or its writer has written far too much ([`Replica::is_flooded_by`]). An honest node sends the
    /// change that superseded the value first.
    pub untaken: bool,
    /// What this node is to write, each as a commit of its own, because a member signed two changes as one.
    pub testimony: Vec<(Path, Edit)>,
}

impl Outputs {
    /// Puts what follows from a later input behind this.
    pub fn extend(&mut self, later: Self) {
        self.commit.ops.extend(later.commit.ops);
        self.commit.rises.extend(later.commit.rises);
        self.send.extend(later.send);
        self.notify.extend(later.notify);
        self.ended.extend(later.ended);
        self.untaken |= later.untaken;
        self.testimony.extend(later.testimony);
    }
}

/// Changes by writer and number.
type Log = BTreeMap<Writer, BTreeMap<u64, SignedChange>>;

/// One node's copy of all that was decided in one Data Center.
#[derive(Debug)]
pub struct Replica {
    datacenter: DataCenterId,
    key: Keypair,
    /// What opens secrets.
    keyring: Keyring,
    limits: Limits,
    clock: HybridClock,
    /// Node and incarnation under which this process writes; none before its first write.
    writer: Option<Writer>,
    /// The changes that this process wrote and did not sign yet.
    unsigned: Vec<SignedChange>,
    /// The kept changes of the writers that are not closed, by writer and number.
    log: Log,
    /// The kept changes of the writers that are closed on disk: every member holds them.
    settled: BTreeMap<Dot, SignedChange>,
    /// Boxed, for a `BTreeMap` is often only half full.
    documents: BTreeMap<Path, Box<Document>>,
    conflicted: BTreeSet<Path>,
    /// The settings that were removed, and whose history is kept.
    gone: BTreeSet<Path>,
    /// The bytes of all changes in the log.
    bytes: usize,
    /// The bytes of the changes of each node.
    by_node: BTreeMap<NodeId, usize>,
    /// The sum of [`Document::mark`] over all documents.
    contents: u64,
    /// Of writers whose latest change is forgotten, what is left of it.
    tallies: BTreeMap<Writer, Arc<Tally>>,
    /// The documents in which a change names others that have not come.
    doubted: BTreeSet<Path>,
    /// Nodes that gave one number to two changes, each with such a number.
    twice: BTreeMap<NodeId, u64>,
    /// What the settings take.
    settings: Pool,
    /// What the Data Center's own records take.
    records: Pool,
    /// What all members have agreed on.
    floor: Arc<Floor>,
    /// The part of the floor that is on disk.
    stored_floor: Arc<Floor>,
    /// How many cuts this process has agreed to or added.
    agreements: u64,
    /// All that was merged, of the writers that are not closed. Invariant: every change at or below
    /// it is in the log, or superseded.
    vector: Vector,
    /// The part of the vector that is on disk. Invariant: `vector` dominates it.
    durable: Vector,
    /// The part of the vector that the disk states as numbers; the rest follows from the changes on
    /// disk.
    stored_seen: Vector,
    /// The changes that are merged and not yet on disk.
    undurable: BTreeSet<Dot>,
    /// The changes in `undurable` that are of the Data Center's own records.
    undurable_records: BTreeSet<Dot>,
    /// The changes that are merged and not yet told, because their commits are not complete here.
    held: Held,
    /// The changes in `held` that are of the Data Center's own records.
    held_records: BTreeSet<Dot>,
    /// The trials that are not over.
    trials: Ends,
}

impl Replica {
    /// The empty copy that a founder or a joiner starts from.
    pub fn new(datacenter: DataCenterId, key: Keypair, limits: Limits) -> Self {
        Self {
            datacenter,
            keyring: Keyring::of(&key),
            key,
            limits,
            clock: HybridClock::default(),
            writer: None,
            unsigned: Vec::new(),
            log: BTreeMap::new(),
            settled: BTreeMap::new(),
            documents: BTreeMap::new(),
            conflicted: BTreeSet::new(),
            gone: BTreeSet::new(),
            bytes: 0,
            by_node: BTreeMap::new(),
            contents: 0,
            tallies: BTreeMap::new(),
            doubted: BTreeSet::new(),
            twice: BTreeMap::new(),
            settings: Pool::default(),
            records: Pool::default(),
            floor: Arc::default(),
            stored_floor: Arc::default(),
            agreements: 0,
            vector: Vector::default(),
            durable: Vector::default(),
            stored_seen: Vector::default(),
            undurable: BTreeSet::new(),
            undurable_records: BTreeSet::new(),
            held: Held::default(),
            held_records: BTreeSet::new(),
            trials: Ends::default(),
        }
    }

    /// The copy that a disk holds: its changes in any order, how far it says that each writer was
    /// seen, and what the members had agreed on. Changes of another Data Center are left out.
    pub fn load(
        datacenter: DataCenterId,
        key: Keypair,
        limits: Limits,
        changes: impl IntoIterator<Item = SignedChange>,
        seen: Vector,
        floor: Floor,
        now: Now,
    ) -> Self {
        let mut replica = Self::new(datacenter, key, limits);
        replica.floor = Arc::new(floor);
        replica.stored_floor = replica.floor.clone();
        for change in changes.into_iter().filter(|c| c.datacenter == datacenter) {
            replica.clock.observe(change.at, now);
            replica.trials.note(&change, now);
            // In whatever order they come, each is held against all that the others name.
            replica.keep(change, |document, change, _| document.take_in(change, &|_| 0).0);
        }
        let stated = seen.iter().map(|(w, seq)| (*w, *seq)).collect::<Vec<_>>();
        let logged = replica.log.keys().map(|writer| (*writer, 0)).collect::<Vec<_>>();
        for (writer, seq) in stated.into_iter().chain(logged) {
            replica.rise(writer, seq);
        }
        replica.settle_log();
        replica.settle_doubts();
        for (path, document) in &mut replica.documents {
            document.look_at_all();
            if document.has_conflicts() {
                replica.conflicted.insert(path.clone());
            }
            if !path.is_reserved() && !document.exists() {
                replica.gone.insert(path.clone());
            }
        }
        let _ = replica.end_trials(now);
        replica.settle();
        replica.stored_seen = seen;
        replica.durable = replica.vector.clone();
        replica.hold_again(now);
        replica
    }

    /// The replica with what its disk keeps of latest changes that were forgotten.
    #[must_use]
    pub fn with_tallies(mut self, tallies: impl IntoIterator<Item = Tally>) -> Self {
        for tally in tallies {
            self.take_tally(Arc::new(tally));
        }
        self
    }

    fn take_tally(&mut self, tally: Arc<Tally>) {
        let writer = tally.dot.writer;
        let told = self.tallies.get(&writer).map_or(0, |tally| tally.dot.seq);
        if told < tally.dot.seq && !self.floor.has_closed(&writer) {
            self.tallies.insert(writer, tally);
        }
    }

    /// Holds back every change whose commit is not complete here, to tell it once the rest comes:
    /// nobody knows which changes were told before the restart.
    fn hold_again(&mut self, now: Now) {
        for (writer, log) in &self.log {
            // If the vector covers a change but not all of its commit, the change is among the last
            // of its writer.
            let seen = self.vector.seen(writer);
            let from = seen.saturating_sub(COMMIT_CHANGES_MAX as u64);
            for (seq, change) in log.range(from..) {
                let dot = Dot { writer: *writer, seq: *seq };
                if let Some(commit) = waits_for(change).filter(|commit| commit.last > seen) {
                    self.held.hold(dot, commit.last, now.mono);
                    if change.path.is_reserved() {
                        self.held_records.insert(dot);
                    }
                }
            }
        }
    }

    /// Merges a change from another node. A change that is known, or is of another Data Center,
    /// changes nothing. With `relay`, a change that is seen here for the first time is to be pushed
    /// on.
    ///
    /// A change that leaves out a value which nothing else superseded here is not taken: then
    /// [`Outputs::untaken`] is set, and the sender's vector must not be absorbed.
    pub fn merge(&mut self, change: SignedChange, relay: bool, now: Now) -> Outputs {
        self.merge_change(change, relay, false, now)
    }

    /// As [`merge`](Self::merge), for a change that proves something, such as the admission of a
    /// member: it is told at once, for the rest of its commit may never come.
    pub fn merge_proof(&mut self, change: SignedChange, relay: bool, now: Now) -> Outputs {
        self.merge_change(change, relay, true, now)
    }

    fn merge_change(
        &mut self,
        change: SignedChange,
        relay: bool,
        alone: bool,
        now: Now,
    ) -> Outputs {
        if change.datacenter != self.datacenter {
            return Outputs::default();
        }
        match self.change(&change.dot).cloned() {
            Some(held) if held.is(&change) => {
                let shown = (alone && self.held.release(&change.dot)).then_some(change.dot);
                let notify = self.told(&shown.into_iter().collect::<Vec<_>>());
                return Outputs { notify, ..Outputs::default() };
            }
            Some(held) if held.mark() <= change.mark() || !self.misses_values_of(&change) => {
                if change.mark() < held.mark() && self.is_flooded_by(&change.dot.writer.node) {
                    return Outputs { untaken: true, ..Outputs::default() };
                }
                return self.settle_twins(held, change, now);
            }
            None if self.knows(&change.dot) && !self.lacks(&change) => return Outputs::default(),
            held => {
                let is_flood = held.is_none() && self.has_no_room_for(&change);
                if is_flood || self.misses_values_of(&change) {
                    return Outputs { untaken: true, ..Outputs::default() };
                }
            }
        }
        self.give_up_writer(&change);
        let passed_on = relay.then(|| change.clone());
        let mut outputs = self.accept(change, alone, now);
        outputs.send.extend(passed_on);
        outputs
    }

    /// Whether a change leaves out values that nothing known here has superseded.
    fn misses_values_of(&self, change: &SignedChange) -> bool {
        let has_superseded = |d: &Document| d.has_superseded_what_is_left_out_of(change);
        // The Data Center's own records are evidence: they come whole.
        change.left_out().next().is_some()
            && (change.path.is_reserved()
                || !self.document(&change.path).is_some_and(has_superseded))
    }

    /// Others know a change of this process that it does not know itself: its host was set back with its
    /// memory. From here on it writes under another incarnation.
    fn give_up_writer(&mut self, change: &SignedChange) {
        if self.writer == Some(change.dot.writer) {
            self.writer = None;
        }
    }

    /// Whether a writer is known to have written that many changes: only the writer's own signatures
    /// count for that.
    fn has_written(&self, dot: &Dot) -> bool {
        let last = || self.log.get(&dot.writer)?.last_key_value();
        is_seen(&self.vector, &self.floor, dot)
            || last().is_some_and(|(last, _)| *last >= dot.seq)
            || self.tallies.get(&dot.writer).is_some_and(|tally| tally.dot.seq >= dot.seq)
    }

    /// Whether a change that counts as seen is in truth needed here: a session was ended although it
    /// had not brought the change.
    fn lacks(&self, change: &SignedChange) -> bool {
        let document = self.documents.get(&change.path);
        !self.floor.covers(&change.dot) && document.is_none_or(|document| document.lacks(change))
    }

    /// Takes over, at the end of an anti-entropy session, how far the peer has seen each writer:
    /// what it did not send up to there is superseded. Nothing is believed of a writer that the writer's
    /// own signatures do not show.
    pub fn absorb(&mut self, seen: &Seen) -> Outputs {
        let mut outputs = Outputs::default();
        let is_news = |tally: &&Tally| {
            !self.has_written(&tally.dot) && !self.is_flooded_by(&tally.dot.writer.node)
        };
        let news: Vec<&Tally> = seen.tallies.iter().filter(is_news).take(TALLIES_AT_ONCE).collect();
        for tally in news {
            if !self.has_written(&tally.dot) {
                if !tally.is_signed(self.datacenter) {
                    break;
                }
                let tally = Arc::new(tally.clone());
                outputs.commit.ops.push(StoreOp::Tally(tally.clone()));
                self.take_tally(tally);
            }
        }
        for (writer, seq) in seen.vector.iter() {
            let is_news = *seq > self.vector.seen(writer) && !self.floor.has_closed(writer);
            if is_news
                && !self.is_flooded_by(&writer.node)
                && self.has_written(&Dot { writer: *writer, seq: *seq })
            {
                self.stored_seen.raise(*writer, *seq);
                outputs.commit.ops.push(StoreOp::Seen(*writer, *seq));
                self.rise(*writer, *seq);
                outputs.commit.rises.push((*writer, self.vector.seen(writer)));
                outputs.notify.extend(self.completed(*writer));
            }
        }
        self.settle_doubts();
        // Superseded changes above the vector could not be forgotten before.
        self.yield_history(&mut outputs.commit);
        outputs
    }

    /// Whether a peer says that it has seen changes of which no signature tells, after its word was
    /// [absorbed](Self::absorb).
    pub fn is_unproven(&self, seen: &Seen) -> bool {
        let is_unproven = |(writer, seq): (&Writer, &u64)| {
            !self.has_written(&Dot { writer: *writer, seq: *seq })
                && !self.is_flooded_by(&writer.node)
        };
        seen.tallies.len() <= TALLIES_AT_ONCE && seen.vector.iter().any(is_unproven)
    }

    /// Releases the changes of a writer whose commits are complete here by now, to tell them.
    fn completed(&mut self, writer: Writer) -> Vec<SignedChange> {
        let dots = self.held.complete(writer, self.vector.seen(&writer));
        self.told(&dots)
    }

    /// The changes of these dots, which are held no more, to tell them. A change that was forgotten
    /// meanwhile is left out, for other changes have superseded it.
    fn told(&mut self, dots: &[Dot]) -> Vec<SignedChange> {
        for dot in dots {
            self.held_records.remove(dot);
        }
        dots.iter().filter_map(|dot| self.change(dot).cloned()).collect()
    }

    /// Tells the changes that have waited for others of their commits for [`HOLD_MAX`].
    pub fn tell_overdue(&mut self, now: Now) -> Outputs {
        let overdue = self.held.overdue(now.mono);
        Outputs { notify: self.told(&overdue), ..Outputs::default() }
    }

    /// When [`tell_overdue`](Self::tell_overdue) has something to tell (monotonic); none where
    /// nothing waits.
    pub fn overdue_at(&self) -> Option<Duration> {
        self.held.due()
    }

    /// Notes that a commit is on disk. Commits are handed back in the order in which they came.
    pub fn committed(&mut self, commit: &Commit) {
        for op in &commit.ops {
            match op {
                StoreOp::Put(change) => {
                    self.undurable_records.remove(&change.dot);
                    if !self.undurable.remove(&change.dot) {
                        self.replace(change);
                    }
                }
                StoreOp::Forget(dot) => self.forget(dot),
                StoreOp::Seen(..) | StoreOp::Tally(_) | StoreOp::Cut(_) | StoreOp::Floor(_) => {}
            }
        }
        for (writer, seq) in &commit.rises {
            self.durable.raise(*writer, *seq);
        }
        for op in &commit.ops {
            if let StoreOp::Cut(cut) = op {
                self.stored_floor = Arc::new(self.stored_floor.with(cut));
                self.settle_log();
            }
        }
        if self.floor.mark() == self.stored_floor.mark() {
            self.stored_floor = self.floor.clone();
        }
        debug_assert!(self.durable.iter().all(|(writer, seq)| {
            self.vector.seen(writer) >= *seq || self.floor.has_closed(writer)
        }));
    }

    /// Takes the changes of closed writers out of the log: every member holds them, so they are told
    /// to nobody any more.
    fn settle_log(&mut self) {
        let floor = self.stored_floor.clone();
        if floor.mark().cuts == 0 {
            return;
        }
        self.durable.retain(|writer, _| !floor.has_closed(writer));
        self.vector.retain(|writer, _| !floor.has_closed(writer));
        self.tallies.retain(|writer, _| !floor.has_closed(writer));
        let closed = self.log.keys().filter(|writer| floor.has_closed(writer)).copied();
        for writer in closed.collect::<Vec<_>>() {
            let log = self.log.remove(&writer).unwrap_or_default();
            let settled = log.into_iter().map(|(seq, change)| (Dot { writer, seq }, change));
            self.settled.extend(settled);
        }
    }

    /// The changes that a peer with that vector lacks that stands on the same floor, and the vector
    /// that holds once it has them: one side of an anti-entropy session. Both are of what is on disk.
    pub fn delta(&self, since: &Vector) -> (Vec<SignedChange>, Seen) {
        let mut changes = Vec::new();
        for (writer, log) in &self.log {
            let above = since.seen(writer).saturating_add(1)..;
            changes.extend(log.range(above).map(|(_, change)| change.clone()));
        }
        if !self.undurable.is_empty() {
            changes.retain(|change| !self.undurable.contains(&change.dot));
        }
        // A peer takes an abridged change only once it knows the changes that superseded the values
        // which are left out. Those are later, so abridged changes go last, and the latest of them
        // first.
        changes.sort_by_cached_key(|change| {
            let is_abridged = change.left_out().next().is_some();
            is_abridged.then_some(std::cmp::Reverse(change.stamp()))
        });
        let is_news = |tally: &&Arc<Tally>| !since.covers(&tally.dot);
        let tallies =
            self.tallies.values().filter(is_news).map(|tally| Tally::clone(tally)).collect();
        (changes, Seen { vector: self.durable.clone(), tallies })
    }

    /// All changes that are kept here and on disk.
    pub fn changes(&self) -> impl Iterator<Item = &SignedChange> {
        let kept = self.log.values().flat_map(BTreeMap::values).chain(self.settled.values());
        kept.filter(|change| !self.undurable.contains(&change.dot))
    }

    /// Takes a new change into log and document. With `alone`, it is told at once, also where its
    /// commit is not complete here.
    fn accept(&mut self, change: SignedChange, alone: bool, now: Now) -> Outputs {
        self.clock.observe(change.at, now);
        let (dot, path) = (change.dot, change.path.clone());
        let mut outputs = Outputs::default();
        outputs.commit.ops.push(StoreOp::Put(change.clone()));
        self.undurable.insert(dot);
        if path.is_reserved() {
            self.undurable_records.insert(dot);
        }

        match waits_for(&change).filter(|_| !alone) {
            Some(commit) => {
                self.held.hold(dot, commit.last, now.mono);
                if path.is_reserved() {
                    self.held_records.insert(dot);
                }
            }
            None => outputs.notify.push(change.clone()),
        }
        self.trials.note(&change, now);
        self.keep(change, |document, change, known| document.merge(change, known));
        if self.trials.is_due(now) {
            // A trial can come when it is over.
            let ended = self.end_trials(now).ended.into_iter();
            outputs.ended.extend(ended.filter(|change| change.dot != dot));
        }
        if self.rise(dot.writer, 0) {
            outputs.commit.rises.push((dot.writer, self.vector.seen(&dot.writer)));
        }
        if self.doubted.contains(&path) {
            self.settle_doubts_of(&path);
        }
        outputs.notify.extend(self.completed(dot.writer));
        self.prune(&path, now, &mut outputs.commit);
        self.yield_history(&mut outputs.commit);
        self.look_at(&path);
        outputs
    }

    /// Takes a change into its document, by `merge`, and into the log.
    fn keep(
        &mut self,
        change: SignedChange,
        merge: impl FnOnce(&mut Document, SignedChange, &dyn Fn(&Writer) -> u64) -> Vec<Yield>,
    ) {
        self.look_beside(&change);
        let (vector, floor) = (&self.vector, &self.floor);
        let known = |writer: &Writer| known(vector, floor, writer);
        let pool = if change.path.is_reserved() { &mut self.records } else { &mut self.settings };
        let document = self.documents.entry(change.path.clone()).or_default();
        let (before, mark) = (document.sizes(), document.mark());
        let yields = merge(document, change.clone(), &known);
        if document.has_doubts() {
            self.doubted.insert(change.path.clone());
        }
        pool.moved(before, document.sizes());
        self.contents = self.contents.wrapping_sub(mark).wrapping_add(document.mark());
        pool.can_yield(yields);
        self.weigh(&change, change.size_bytes(), 0);
        if self.stored_floor.has_closed(&change.dot.writer) {
            self.settled.insert(change.dot, change);
        } else {
            self.log.entry(change.dot.writer).or_default().insert(change.dot.seq, change);
        }
    }

    /// Changes named others that had not come: where all of a writer's changes up to there have come by
    /// now, what was named is as good as any other.
    fn settle_doubts(&mut self) {
        let (vector, floor, documents) = (&self.vector, &self.floor, &mut self.documents);
        self.doubted.retain(|path| {
            let document = documents.get_mut(path);
            document.is_some_and(|document| {
                document.settle_doubts(&|writer| known(vector, floor, writer));
                document.has_doubts()
            })
        });
    }

    /// As [`settle_doubts`](Self::settle_doubts), for one document.
    fn settle_doubts_of(&mut self, path: &Path) {
        let (vector, floor) = (&self.vector, &self.floor);
        let document = self.documents.get_mut(path);
        let still = document.is_some_and(|document| {
            document.settle_doubts(&|writer| known(vector, floor, writer));
            document.has_doubts()
        });
        if !still {
            self.doubted.remove(path);
        }
    }

    /// Notes whether a document has conflicts, and whether any of it shows.
    fn look_at(&mut self, path: &Path) {
        let document = self.documents.get(path);
        let is_gone = !path.is_reserved() && document.is_some_and(|document| !document.exists());
        let has_conflicts = document.is_some_and(|document| document.has_conflicts());
        for (noted, is) in [(&mut self.conflicted, has_conflicts), (&mut self.gone, is_gone)] {
            if is {
                noted.insert(path.clone());
            } else {
                noted.remove(path);
            }
        }
    }

    /// Raises a writer's entry in the vector to `seq`, and further over each next change that is
    /// already here. Answers whether the entry rose.
    fn rise(&mut self, writer: Writer, seq: u64) -> bool {
        let mut seen = self.vector.seen(&writer).max(seq);
        if let Some(log) = self.log.get(&writer) {
            while log.contains_key(&(seen + 1)) {
                seen += 1;
            }
        }
        self.vector.raise(writer, seen)
    }

    fn prune(&mut self, path: &Path, now: Now, commit: &mut Commit) {
        let Some(document) = self.documents.get_mut(path) else { return };
        let before_ms = now.wall_ms.saturating_sub(self.limits.history_age.as_millis() as u64);
        let (history_changes, history_bytes) = match path.as_str().starts_with(Path::CERT_RECORDS) {
            // Each renewal writes many steps and a chain, which nobody reads again.
            true => (2, 0),
            false => (self.limits.history_changes, self.limits.history_bytes),
        };
        // A change above the vector must stay: it would be taken for a new one if it came again.
        let forgettable = |dot: &Dot| is_seen(&self.vector, &self.floor, dot);
        let before = document.sizes();
        let forgotten = document.prune(history_changes, before_ms, history_bytes, forgettable);
        let after = document.sizes();
        self.forget_all(path.is_reserved(), before, after, &forgotten, commit);
    }

    /// Takes a change out of the log once the disk has forgotten it. Until then other nodes get the
    /// old change, for they cannot get the new one yet.
    fn forget(&mut self, dot: &Dot) {
        let logged = self.log.get_mut(&dot.writer).and_then(|log| log.remove(&dot.seq));
        if let Some(change) = logged.or_else(|| self.settled.remove(dot)) {
            self.trials.forget(&change);
            self.weigh(&change, 0, change.size_bytes());
        }
        if self.log.get(&dot.writer).is_some_and(BTreeMap::is_empty) {
            self.log.remove(&dot.writer);
        }
    }

    /// As for [`forget`](Self::forget): other nodes get the whole change until what superseded a
    /// part of it is on disk.
    fn replace(&mut self, copy: &SignedChange) {
        let Dot { writer, seq } = &copy.dot;
        let logged = self.log.get_mut(writer).and_then(|log| log.get_mut(seq));
        if let Some(change) =
            logged.or_else(|| self.settled.get_mut(&copy.dot)).filter(|held| held.is(copy))
        {
            let before = change.size_bytes();
            *change = copy.clone();
            self.weigh(copy, copy.size_bytes(), before);
        }
    }

    /// Counts the bytes of a change that came and went.
    fn weigh(&mut self, change: &SignedChange, more: usize, less: usize) {
        self.bytes = self.bytes + more - less;
        if change.is_testimony() {
            // Another node made its writer say this, and could make it look like a flood.
            return;
        }
        let node = change.dot.writer.node;
        let held = self.by_node.entry(node).or_default();
        *held = *held + more - less;
        if *held == 0 {
            self.by_node.remove(&node);
        }
    }

    /// Whether a change was merged, or is known to be superseded.
    pub fn knows(&self, dot: &Dot) -> bool {
        is_seen(&self.vector, &self.floor, dot)
            || self.log.get(&dot.writer).is_some_and(|log| log.contains_key(&dot.seq))
    }

    /// Whether the change that these bytes say they are is kept here and on disk. Another change of
    /// that writer under the same number is not, and has to be looked at.
    pub fn has_stored(&self, glance: &Glance) -> bool {
        let dot = &glance.dot;
        let kept = self.change(dot).filter(|_| glance.datacenter == self.datacenter);
        kept.is_some_and(|kept| glance.is_of(kept)) && !self.undurable.contains(dot)
    }

    /// Whether a change is kept here and on disk.
    pub fn keeps(&self, dot: &Dot) -> bool {
        self.change(dot).is_some() && !self.undurable.contains(dot)
    }

    /// The Data Center that this is a copy of.
    pub fn datacenter(&self) -> DataCenterId {
        self.datacenter
    }

    /// The node whose copy this is.
    pub fn node_id(&self) -> NodeId {
        self.key.node_id()
    }

    /// What opens the secrets of this node.
    pub fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    /// All that was merged, of the writers that are not closed.
    pub fn vector(&self) -> &Vector {
        &self.vector
    }

    /// All that was merged and is on disk: what other nodes may be told.
    pub fn durable_vector(&self) -> &Vector {
        &self.durable
    }

    /// Sixteen hex digits that are the same where the same is on disk: what two nodes compare. The
    /// vector alone would not do: a change that came without one before it lies above the vector,
    /// and stays there if the one before it is lost with its writer. Nor does it tell whether a member
    /// left out changes that it should have sent, or whether a writer gave one number to two changes.
    pub fn digest(&self) -> String {
        let mut above = Vec::new();
        for (writer, log) in &self.log {
            let seen = self.durable.seen(writer);
            // Nearly always nothing is above, and the end of the log tells that without a search.
            let latest = log.keys().rev().take_while(|seq| **seq > seen);
            let dots = latest.map(|seq| Dot { writer: *writer, seq: *seq });
            above.extend(dots.filter(|dot| !self.undurable.contains(dot)));
        }
        above.sort_unstable();
        digest(&(self.stored_floor.mark(), &self.durable, above, self.contents))
    }

    /// The Data Center's own records to which a change was merged and not yet told: the change is
    /// not on disk, or its commit is not complete here.
    pub fn untold_records(&self) -> impl Iterator<Item = &Path> + Clone {
        let paths = self.undurable_records.iter().chain(&self.held_records);
        paths.filter_map(|dot| Some(&self.change(dot)?.path))
    }

    /// Goes on from `before`, an earlier copy of this replica whose last commit failed: the changes
    /// that it had told are not told again. It had given out the changes in `unsaid`, but they were
    /// not told yet. Answers with the changes that were not told and can be told now.
    fn take_over(&mut self, before: &Self, unsaid: &BTreeSet<Dot>) -> Vec<SignedChange> {
        self.agreements = before.agreements + 1;
        let mut untold = Vec::new();
        for (writer, log) in &before.log {
            for seq in log.keys() {
                let dot = Dot { writer: *writer, seq: *seq };
                let is_pending = before.held.holds(&dot) || before.undurable.contains(&dot);
                let was_told = !is_pending && !unsaid.contains(&dot);
                if was_told {
                    self.held.release(&dot);
                    self.held_records.remove(&dot);
                } else if !self.held.holds(&dot) {
                    untold.extend(self.change(&dot).cloned());
                }
            }
        }
        untold
    }

    /// The bytes of all changes in the log. A forgotten change counts until the disk has forgotten
    /// it, too.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The document at a path, if any change to it is kept. It may show no field.
    pub fn document(&self, path: &Path) -> Option<&Document> {
        self.documents.get(path).map(Box::as_ref)
    }

    /// The documents whose path begins with a prefix ([`Path::begins_with`]) and that show any
    /// field, in the order of their paths; the Data Center's own records only where the prefix names
    /// them.
    pub fn documents(&self, prefix: &str) -> impl Iterator<Item = (&Path, &Document)> {
        self.kept_documents(prefix).filter(|(_, document)| document.exists())
    }

    /// How many settings there are: as many as [`documents`](Self::documents) has of them, without a look
    /// at each.
    pub fn count(&self) -> usize {
        let reserved = self.kept_documents("@").count();
        self.documents.len() - reserved - self.gone.len()
    }

    /// As [`documents`](Self::documents), also those that were removed and whose history is kept.
    pub fn kept_documents(&self, prefix: &str) -> impl Iterator<Item = (&Path, &Document)> {
        let reserved = prefix.starts_with('@');
        let from = composed(prefix).into_owned();
        let beginning = self.documents.range::<str, _>((
            std::ops::Bound::Included(from.as_str()),
            std::ops::Bound::Unbounded,
        ));
        let stop = from.clone();
        beginning
            .take_while(move |(path, _)| path.as_str().starts_with(&stop))
            .map(|(path, document)| (path, document.as_ref()))
            .filter(move |(path, _)| path.is_reserved() == reserved)
    }

    /// The settings that have a conflict, with their conflicts.
    pub fn conflicts(&self) -> impl Iterator<Item = (&Path, Vec<Conflict>)> {
        let settings = self.conflicted.iter().filter(|path| !path.is_reserved());
        settings.filter_map(|path| Some((path, self.documents.get(path)?.conflicts())))
    }

    /// The change of that key, if it is kept.
    pub fn change(&self, dot: &Dot) -> Option<&SignedChange> {
        let logged = self.log.get(&dot.writer).and_then(|log| log.get(&dot.seq));
        logged.or_else(|| self.settled.get(dot))
    }
}

/// Up to which number all of a writer's changes have come, or are known to be superseded.
fn known(vector: &Vector, floor: &Floor, writer: &Writer) -> u64 {
    if floor.has_closed(writer) { u64::MAX } else { vector.seen(writer) }
}

/// How many signatures are checked at most to learn how much others have written. The next session goes
/// on from there.
const TALLIES_AT_ONCE: usize = 512;

/// Whether all of a writer's changes up to this one were seen.
fn is_seen(vector: &Vector, floor: &Floor, dot: &Dot) -> bool {
    vector.covers(dot) || floor.has_closed(&dot.writer)
}

/// The commit that must be complete before a change is told. None where the change was written
/// alone, or ends something, such as the removal of a member: that counts at once.
fn waits_for(change: &Change) -> Option<CommitRange> {
    change.commit.filter(|_| !ends_something(change))
}

/// Whether a change ends a membership, an invitation, or another record of the Data Center.
fn ends_something(change: &Change) -> bool {
    change.path.is_reserved() && ENDING_FIELDS.iter().any(|field| change.set.contains_key(*field))
}
