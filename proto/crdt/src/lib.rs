//! The replicated settings store: a CRDT of documents that any node can write and on which all
//! nodes converge.
//!
//! [`Replica`] is one node's copy. It does no I/O. A write or a merge takes effect in memory at
//! once and returns [`Outputs`]: what to commit to disk, and what to send and notify *after* that
//! commit. Peers only ever see durable state: [`Replica::durable_vector`] and [`Replica::delta`]
//! cover only what was passed to [`Replica::committed`].
//!
//! A *writer* is one incarnation of a node's process, and a [`Dot`] (writer and sequence number)
//! identifies a change. A writer is *closed* once the GC watermark covers all of its changes.
//! Documents whose path starts with `@` are *system records*, such as members and invitations; the
//! others are *settings*.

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

/// Maximum size of a document in bytes, measured as the JSON of its fields, including their names.
pub const DOCUMENT_BYTES_MAX: usize = 1024 * 1024;

/// Maximum number of fields in a document.
pub const FIELDS_MAX: usize = 4096;

/// Storage quotas and history retention of a replica.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Quota for settings, in bytes. A write is rejected if the live changes would exceed it. If
    /// live changes and history together exceed it, the oldest history is evicted.
    pub total_bytes: usize,
    /// Separate quota for system records, in bytes. Settings may also exceed `total_bytes` by this
    /// much for repairs.
    pub reserve_bytes: usize,
    /// Number of superseded changes kept per document regardless of age and size, as long as the
    /// quota allows.
    pub history_changes: usize,
    /// Retention time for superseded changes beyond `history_changes`.
    pub history_age: Duration,
    /// Size of a document's changes, in bytes, above which those beyond `history_changes` are
    /// evicted early, oldest first.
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

/// A storage operation that must be durable before its effects are acknowledged or sent. The
/// operations of one commit are applied atomically.
#[derive(Debug, Clone)]
pub enum StoreOp {
    /// Store a change, replacing any stored copy. The new copy may omit superseded values.
    Put(SignedChange),
    /// Delete a superseded change that expired or was evicted to free space.
    Forget(Dot),
    /// Record that all of a writer's changes up to this sequence number were seen, even if not all
    /// are stored.
    Seen(Writer, u64),
    /// Advance the GC watermark by this agreed GC round.
    Cut(Arc<Agreed>),
    /// Store the signed head of a writer whose latest change was evicted. It proves how many
    /// changes the writer made.
    Tally(Arc<Tally>),
    /// Replace the stored GC watermark.
    Floor(Arc<Floor>),
}

/// An atomic batch of storage operations, and the version vector entries that become durable with
/// it.
#[derive(Debug, Clone, Default)]
pub struct Commit {
    /// The operations to apply atomically. Empty if nothing changed.
    pub ops: Vec<StoreOp>,
    /// The entries to which the durable version vector advances once the commit is stored.
    rises: Vec<(Writer, u64)>,
}

impl Commit {
    /// Returns whether there is nothing to store.
    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }
}

/// The effects of one input. The caller commits first, then sends and notifies.
#[derive(Debug, Default)]
#[must_use = "changes are lost unless committed, and arrive late unless sent"]
pub struct Outputs {
    /// Must be stored before the other outputs are acted on. Report success with
    /// [`Replica::committed`].
    pub commit: Commit,
    /// Changes to push to peers.
    pub send: Vec<SignedChange>,
    /// New changes, for watchers and for views derived from documents. A change whose commit has
    /// not fully arrived is held back and notified together with the last missing change.
    pub notify: Vec<SignedChange>,
    /// Trials (confirmed commits) that ended, for watchers.
    pub ended: Vec<SignedChange>,
    /// Whether a change was rejected, either because it omits a value that no known change has
    /// superseded, or because its writer is far over quota ([`Replica::is_flooded_by`]). An honest
    /// node sends the superseding change first.
    pub untaken: bool,
    /// Evidence that a member equivocated (signed two changes with the same dot). This node must
    /// write each entry as a separate commit.
    pub testimony: Vec<(Path, Edit)>,
}

impl Outputs {
    /// Appends the outputs of a later input.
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

/// Changes indexed by writer and sequence number.
type Log = BTreeMap<Writer, BTreeMap<u64, SignedChange>>;

/// One node's copy of the cluster's replicated documents.
#[derive(Debug)]
pub struct Replica {
    datacenter: DataCenterId,
    key: Keypair,
    /// Keys for decrypting secrets.
    keyring: Keyring,
    limits: Limits,
    clock: HybridClock,
    /// The node and incarnation that this process writes as; `None` before its first write.
    writer: Option<Writer>,
    /// Local changes that are not signed yet.
    unsigned: Vec<SignedChange>,
    /// Stored changes of writers that are not closed.
    log: Log,
    /// Stored changes of writers that the durable GC watermark has closed. Every member has them.
    settled: BTreeMap<Dot, SignedChange>,
    /// Boxed because `BTreeMap` nodes are often only half full.
    documents: BTreeMap<Path, Box<Document>>,
    conflicted: BTreeSet<Path>,
    /// Removed settings whose history is still stored.
    gone: BTreeSet<Path>,
    /// Total size of the changes in the log.
    bytes: usize,
    /// Size of each node's changes, in bytes.
    by_node: BTreeMap<NodeId, usize>,
    /// Content fingerprint: the sum of [`Document::mark`] over all documents.
    contents: u64,
    /// Signed heads of the writers whose latest change was evicted.
    tallies: BTreeMap<Writer, Arc<Tally>>,
    /// Documents in which a change references changes that have not arrived yet.
    doubted: BTreeSet<Path>,
    /// Nodes that equivocated, each with a sequence number that it used twice.
    twice: BTreeMap<NodeId, u64>,
    /// Storage used by settings.
    settings: Pool,
    /// Storage used by system records.
    records: Pool,
    /// The GC watermark that all members have agreed on.
    floor: Arc<Floor>,
    /// The GC watermark as stored on disk.
    stored_floor: Arc<Floor>,
    /// Number of GC rounds that this process has acknowledged or applied.
    agreements: u64,
    /// Version vector of everything merged, excluding closed writers. Invariant: every change that
    /// it covers is in the log or superseded.
    vector: Vector,
    /// The part of the vector that is on disk. Invariant: `vector` dominates it.
    durable: Vector,
    /// The part of the vector that is stored explicitly. The rest is derived from the stored
    /// changes.
    stored_seen: Vector,
    /// Changes that are merged but not yet on disk.
    undurable: BTreeSet<Dot>,
    /// The subset of `undurable` that belongs to system records.
    undurable_records: BTreeSet<Dot>,
    /// Merged changes whose notification is held back until the rest of their commit arrives.
    held: Held,
    /// The subset of `held` that belongs to system records.
    held_records: BTreeSet<Dot>,
    /// Deadlines of the pending trials.
    trials: Ends,
}

impl Replica {
    /// Creates an empty replica, for a node that creates or joins a cluster.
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

    /// Restores a replica from disk: its changes in any order, the stored version vector and the GC
    /// watermark. Changes from another cluster are ignored.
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
            // Order does not matter: each change is checked against the references of all the
            // others.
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

    /// Adds the stored signed heads of writers whose latest change was evicted.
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

    /// Holds back every change whose commit is incomplete, to notify it when the rest arrives.
    /// After a restart it is unknown which changes were already notified.
    fn hold_again(&mut self, now: Now) {
        for (writer, log) in &self.log {
            // If the vector covers a change but not its whole commit, the change must be among its
            // writer's most recent.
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

    /// Merges a change from a peer. A known change, or one from another cluster, has no effect. If
    /// `relay` is set, a new change is also queued for forwarding.
    ///
    /// A change is rejected if it omits a value that nothing here has superseded.
    /// [`Outputs::untaken`] is then set, and the sender's version vector must not be absorbed.
    pub fn merge(&mut self, change: SignedChange, relay: bool, now: Now) -> Outputs {
        self.merge_change(change, relay, false, now)
    }

    /// Like [`merge`](Self::merge), for a change that serves as proof, such as a member's
    /// admission. It is notified immediately, because the rest of its commit may never arrive.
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

    /// Returns whether a change omits values that no known change has superseded.
    fn misses_values_of(&self, change: &SignedChange) -> bool {
        let has_superseded = |d: &Document| d.has_superseded_what_is_left_out_of(change);
        // System records serve as evidence, so they must never be abridged.
        change.left_out().next().is_some()
            && (change.path.is_reserved()
                || !self.document(&change.path).is_some_and(has_superseded))
    }

    /// Switches to a new incarnation if `change` carries our writer ID but is unknown to us. That
    /// happens when the host was rolled back to a snapshot that includes memory.
    fn give_up_writer(&mut self, change: &SignedChange) {
        if self.writer == Some(change.dot.writer) {
            self.writer = None;
        }
    }

    /// Returns whether the writer's own signatures prove that it has written up to `dot`.
    fn has_written(&self, dot: &Dot) -> bool {
        let last = || self.log.get(&dot.writer)?.last_key_value();
        is_seen(&self.vector, &self.floor, dot)
            || last().is_some_and(|(last, _)| *last >= dot.seq)
            || self.tallies.get(&dot.writer).is_some_and(|tally| tally.dot.seq >= dot.seq)
    }

    /// Returns whether a change is still needed although the vector covers it. That happens if a
    /// sync session ended without delivering the change.
    fn lacks(&self, change: &SignedChange) -> bool {
        let document = self.documents.get(&change.path);
        !self.floor.covers(&change.dot) && document.is_none_or(|document| document.lacks(change))
    }

    /// Adopts the peer's version vector at the end of an anti-entropy session: any change that it
    /// covers and the peer did not send is superseded. An entry is accepted only if the writer's
    /// own signatures prove it.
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
        // Superseded changes that the vector now covers have become evictable.
        self.yield_history(&mut outputs.commit);
        outputs
    }

    /// Returns whether a peer claims to have seen changes that no signature proves. Call it after
    /// the peer's vector was [absorbed](Self::absorb).
    pub fn is_unproven(&self, seen: &Seen) -> bool {
        let is_unproven = |(writer, seq): (&Writer, &u64)| {
            !self.has_written(&Dot { writer: *writer, seq: *seq })
                && !self.is_flooded_by(&writer.node)
        };
        seen.tallies.len() <= TALLIES_AT_ONCE && seen.vector.iter().any(is_unproven)
    }

    /// Releases a writer's held changes whose commits are now complete, for notification.
    fn completed(&mut self, writer: Writer) -> Vec<SignedChange> {
        let dots = self.held.complete(writer, self.vector.seen(&writer));
        self.told(&dots)
    }

    /// Returns the changes to notify for dots that were just released. Skips changes that were
    /// superseded and evicted in the meantime.
    fn told(&mut self, dots: &[Dot]) -> Vec<SignedChange> {
        for dot in dots {
            self.held_records.remove(dot);
        }
        dots.iter().filter_map(|dot| self.change(dot).cloned()).collect()
    }

    /// Notifies the changes that have waited [`HOLD_MAX`] for the rest of their commit.
    pub fn tell_overdue(&mut self, now: Now) -> Outputs {
        let overdue = self.held.overdue(now.mono);
        Outputs { notify: self.told(&overdue), ..Outputs::default() }
    }

    /// Returns the monotonic time at which to call [`tell_overdue`](Self::tell_overdue), or `None`
    /// if no change is held back.
    pub fn overdue_at(&self) -> Option<Duration> {
        self.held.due()
    }

    /// Records that a commit is durable. Commits must be reported in the order in which they were
    /// produced.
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

    /// Moves the changes of closed writers out of the log. Every member has them, so they are never
    /// sent again.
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

    /// Computes one side of an anti-entropy session: the changes missing from a peer with the
    /// vector `since` and the same GC watermark, and the vector that the peer may adopt once it has
    /// them. Both cover durable state only.
    pub fn delta(&self, since: &Vector) -> (Vec<SignedChange>, Seen) {
        let mut changes = Vec::new();
        for (writer, log) in &self.log {
            let above = since.seen(writer).saturating_add(1)..;
            changes.extend(log.range(above).map(|(_, change)| change.clone()));
        }
        if !self.undurable.is_empty() {
            changes.retain(|change| !self.undurable.contains(&change.dot));
        }
        // A peer accepts an abridged change only once it has the changes that superseded the
        // omitted values. Those are newer, so abridged changes go last, newest first.
        changes.sort_by_cached_key(|change| {
            let is_abridged = change.left_out().next().is_some();
            is_abridged.then_some(std::cmp::Reverse(change.stamp()))
        });
        let is_news = |tally: &&Arc<Tally>| !since.covers(&tally.dot);
        let tallies =
            self.tallies.values().filter(is_news).map(|tally| Tally::clone(tally)).collect();
        (changes, Seen { vector: self.durable.clone(), tallies })
    }

    /// Returns all durably stored changes.
    pub fn changes(&self) -> impl Iterator<Item = &SignedChange> {
        let kept = self.log.values().flat_map(BTreeMap::values).chain(self.settled.values());
        kept.filter(|change| !self.undurable.contains(&change.dot))
    }

    /// Applies a new change to the log and its document. If `notify_now` is set, the change is
    /// notified even if its commit is incomplete.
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
            // A trial may already have expired when it arrives.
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

    /// Applies a change to its document with `merge`, and inserts it into the log.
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

    /// Resolves pending references for which all of the writer's changes up to the referenced one
    /// have now arrived.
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

    /// Like [`settle_doubts`](Self::settle_doubts), for one document.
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

    /// Updates the sets of conflicted and removed documents for `path`.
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

    /// Advances a writer's vector entry to `seq`, then past any consecutive changes already in the
    /// log. Returns whether the entry changed.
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
            // Each renewal writes many steps and a certificate chain that are never read again.
            true => (2, 0),
            false => (self.limits.history_changes, self.limits.history_bytes),
        };
        // A change beyond the vector must stay, or it would look new if it arrived again.
        let forgettable = |dot: &Dot| is_seen(&self.vector, &self.floor, dot);
        let before = document.sizes();
        let forgotten = document.prune(history_changes, before_ms, history_bytes, forgettable);
        let after = document.sizes();
        self.forget_all(path.is_reserved(), before, after, &forgotten, commit);
    }

    /// Removes a change from the log once its deletion is durable. Until then peers still get the
    /// old change, because its replacement cannot be sent yet.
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

    /// Replaces a logged change with its abridged copy. As with [`forget`](Self::forget), peers get
    /// the full change until the superseding change is durable.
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

    /// Updates the byte counters for a change that was added, removed or abridged.
    fn weigh(&mut self, change: &SignedChange, more: usize, less: usize) {
        self.bytes = self.bytes + more - less;
        if change.is_testimony() {
            // Another node can provoke equivocation evidence, and could use it to make the writer
            // look like a flooder.
            return;
        }
        let node = change.dot.writer.node;
        let held = self.by_node.entry(node).or_default();
        *held = *held + more - less;
        if *held == 0 {
            self.by_node.remove(&node);
        }
    }

    /// Returns whether a change was merged or is known to be superseded.
    pub fn knows(&self, dot: &Dot) -> bool {
        is_seen(&self.vector, &self.floor, dot)
            || self.log.get(&dot.writer).is_some_and(|log| log.contains_key(&dot.seq))
    }

    /// Returns whether the change with this unverified header is durably stored. Returns `false`
    /// for a different change with the same dot, which must be verified.
    pub fn has_stored(&self, glance: &Glance) -> bool {
        let dot = &glance.dot;
        let kept = self.change(dot).filter(|_| glance.datacenter == self.datacenter);
        kept.is_some_and(|kept| glance.is_of(kept)) && !self.undurable.contains(dot)
    }

    /// Returns whether the change with this dot is durably stored.
    pub fn keeps(&self, dot: &Dot) -> bool {
        self.change(dot).is_some() && !self.undurable.contains(dot)
    }

    /// Returns the ID of the cluster.
    pub fn datacenter(&self) -> DataCenterId {
        self.datacenter
    }

    /// Returns the ID of the local node.
    pub fn node_id(&self) -> NodeId {
        self.key.node_id()
    }

    /// Returns this node's keys for decrypting secrets.
    pub fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    /// Returns the version vector of everything merged, excluding closed writers.
    pub fn vector(&self) -> &Vector {
        &self.vector
    }

    /// Returns the version vector of everything on disk. Only this vector may be sent to peers.
    pub fn durable_vector(&self) -> &Vector {
        &self.durable
    }

    /// Returns a digest of the durable state as 16 hex digits, for comparison between nodes.
    ///
    /// The version vector alone is not enough. A change that arrives after a gap lies beyond the
    /// vector, and stays there if the missing change is lost with its writer. The vector also
    /// reveals neither withheld changes nor equivocation.
    pub fn digest(&self) -> String {
        let mut above = Vec::new();
        for (writer, log) in &self.log {
            let seen = self.durable.seen(writer);
            // Usually nothing lies beyond the vector, which the end of the log shows without a
            // search.
            let latest = log.keys().rev().take_while(|seq| **seq > seen);
            let dots = latest.map(|seq| Dot { writer: *writer, seq: *seq });
            above.extend(dots.filter(|dot| !self.undurable.contains(dot)));
        }
        above.sort_unstable();
        digest(&(self.stored_floor.mark(), &self.durable, above, self.contents))
    }

    /// Returns the system records with a merged change that is not notified yet, because the change
    /// is not durable or its commit is incomplete.
    pub fn untold_records(&self) -> impl Iterator<Item = &Path> + Clone {
        let paths = self.undurable_records.iter().chain(&self.held_records);
        paths.filter_map(|dot| Some(&self.change(dot)?.path))
    }

    /// Carries the notification state over from `before`, the previous instance of this replica,
    /// whose last commit failed, so that no change is notified twice. `unnotified` lists the
    /// changes that `before` had output but that were never delivered. Returns the changes that can
    /// be notified now.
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

    /// Returns the total size of the changes in the log. An evicted change counts until its
    /// deletion is durable.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the document at `path` if any change to it is stored. It may have no live fields.
    pub fn document(&self, path: &Path) -> Option<&Document> {
        self.documents.get(path).map(Box::as_ref)
    }

    /// Returns the documents that have live fields and whose path starts with `prefix`
    /// ([`Path::begins_with`]), in path order. System records are included only if the prefix
    /// selects them.
    pub fn documents(&self, prefix: &str) -> impl Iterator<Item = (&Path, &Document)> {
        self.kept_documents(prefix).filter(|(_, document)| document.exists())
    }

    /// Returns the number of settings that [`documents`](Self::documents) would yield, without
    /// visiting each.
    pub fn count(&self) -> usize {
        let reserved = self.kept_documents("@").count();
        self.documents.len() - reserved - self.gone.len()
    }

    /// Like [`documents`](Self::documents), but includes removed documents whose history is still
    /// stored.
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

    /// Returns the settings that have conflicts, each with its conflicts.
    pub fn conflicts(&self) -> impl Iterator<Item = (&Path, Vec<Conflict>)> {
        let settings = self.conflicted.iter().filter(|path| !path.is_reserved());
        settings.filter_map(|path| Some((path, self.documents.get(path)?.conflicts())))
    }

    /// Returns the change with this dot, if it is stored.
    pub fn change(&self, dot: &Dot) -> Option<&SignedChange> {
        let logged = self.log.get(&dot.writer).and_then(|log| log.get(&dot.seq));
        logged.or_else(|| self.settled.get(dot))
    }
}

/// Returns the sequence number up to which all of a writer's changes have arrived or are known to
/// be superseded.
fn known(vector: &Vector, floor: &Floor, writer: &Writer) -> u64 {
    if floor.has_closed(writer) { u64::MAX } else { vector.seen(writer) }
}

/// Maximum number of signed heads verified per sync session. The next session continues with the
/// rest.
const TALLIES_AT_ONCE: usize = 512;

/// Returns whether all of the writer's changes up to `dot` were seen.
fn is_seen(vector: &Vector, floor: &Floor, dot: &Dot) -> bool {
    vector.covers(dot) || floor.has_closed(&dot.writer)
}

/// Returns the commit that must be complete before `change` is notified. Returns `None` for a
/// standalone change, and for one that terminates a record (such as a member's removal), which
/// takes effect immediately.
fn waits_for(change: &Change) -> Option<CommitRange> {
    change.commit.filter(|_| !ends_something(change))
}

/// Returns whether a change terminates a membership, an invitation or another system record.
fn ends_something(change: &Change) -> bool {
    change.path.is_reserved() && ENDING_FIELDS.iter().any(|field| change.set.contains_key(*field))
}
