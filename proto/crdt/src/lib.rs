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
//!
//! | part | modules |
//! | --- | --- |
//! | data | [`change`] (one signed write), [`document`] (the merge rules), [`vector`], [`path`] |
//! | a replica's inputs | `write` (local edits), `replica` (loading, remote changes, commits) |
//! | bounded storage | [`quota`] (history eviction), [`gc`] (tombstones and old writers) |
//! | replication | [`pipeline`] (group commit), [`sync`] (frames), [`sync_trigger`], `resync` |

mod audit;
pub mod change;
mod commit;
mod commit_confirm;
mod content_diff;
pub mod document;
mod document_copy;
pub mod epoch;
mod equivocation;
pub mod gc;
mod intern;
pub mod path;
pub mod pipeline;
pub mod quota;
mod quota_error;
mod register;
mod resync;
mod sizes;
mod small_map;
pub mod sync;
pub mod sync_trigger;
#[cfg(test)]
mod tests;
pub mod vector;
mod write;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

pub use audit::{AuditScope, take_one_commit};
pub use change::{
    Actor, Change, ChangeError, ChangeHash, PendingConfirm, SignatureCache, SignedChange,
    SignedHead, Stamp, TRIAL_MAX, UnverifiedHeader,
};
use commit::HoldbackQueue;
pub use commit::{COMMIT_BYTES_MAX, COMMIT_CHANGES_MAX, CommitRange, HOLD_MAX};
use commit_confirm::TrialDeadlines;
pub use content_diff::DIFF_BUCKETS;
pub use document::{ActiveTrial, Conflict, ConflictSide, Document, TrialMode, UndoPlan};
use document::{ENDING_FIELDS, Evictable};
pub use path::{Field, NameError, Path, to_nfc};
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::Keypair;
use peerage_types::sealing::Keyring;
use peerage_types::time::{HybridClock, Now};
pub use quota::{EVICTIONS_MAX, QuotaUsage, RESERVE_BYTES};
use quota::{Pool, PoolKind};
pub use quota_error::QuotaExceeded;
pub use resync::{ReplicaSnapshot, Resync};
pub use sizes::Sizes;
pub use small_map::{SmallMap, SmallSet};
use sync::ProvenVector;
use vector::hex_digest;
pub use vector::{Dot, VersionVector, Writer};
pub use write::{Edit, EditOutcome, WriteError};

pub use self::gc::round::{GcRejection, Membership};
pub use self::gc::watermark::{GcAck, GcCertificate, GcProposal, GcWatermark};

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
    /// Separate quota for system records (documents whose path starts with `@`), in bytes. A write
    /// that repairs a setting is also allowed to exceed `total_bytes` by this amount.
    pub reserve_bytes: usize,
    /// Number of superseded changes kept per document regardless of age and size, as long as the
    /// quota allows.
    pub history_changes: usize,
    /// Retention time for superseded changes beyond `history_changes`.
    pub history_age: Duration,
    /// Per-document size limit, in bytes. When a document's changes exceed it, its superseded
    /// changes are evicted early, oldest first. The newest `history_changes` of them are always
    /// kept.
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
    Cut(Arc<GcCertificate>),
    /// Store the signed head (sequence number, body hash and signature) of a writer's latest
    /// change, which was evicted. The head proves how many changes the writer made.
    Tally(Arc<SignedHead>),
    /// Replace the stored GC watermark.
    Floor(Arc<GcWatermark>),
}

/// An atomic batch of storage operations, and the version vector entries that become durable with
/// it.
#[derive(Debug, Clone, Default)]
pub struct Commit {
    /// The operations to apply atomically. Empty if nothing changed.
    pub ops: Vec<StoreOp>,
    /// The writers and sequence numbers that the durable version vector advances to once this
    /// commit is stored.
    advances: Vec<(Writer, u64)>,
}

impl Commit {
    /// Returns whether there is nothing to store.
    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }
}

/// The I/O that the caller must perform after a call to the replica, such as a write or a merge.
/// The caller commits to storage first, then sends to peers and notifies watchers.
#[derive(Debug, Default)]
#[must_use = "changes are lost unless committed, and arrive late unless sent"]
pub struct Outputs {
    /// The storage operations, which must be durable before the caller acts on any other output.
    /// Report success with [`Replica::committed`].
    pub commit: Commit,
    /// The changes that the caller must send to its peers, once `commit` is durable.
    pub send: Vec<SignedChange>,
    /// New changes, for watchers and for views derived from documents. A change whose commit has
    /// not fully arrived is held back and notified together with the last missing change.
    pub notify: Vec<SignedChange>,
    /// Trials (changes that revert unless confirmed) that have just expired. The caller reports
    /// them to watchers.
    pub ended: Vec<SignedChange>,
    /// Whether an incoming change was rejected. That happens if its writer is far over quota
    /// ([`Replica::is_flooded_by`]), or if the sender stripped a value from it that no known change
    /// has overwritten. An honest sender delivers the overwriting change first.
    pub untaken: bool,
    /// Evidence that a member equivocated (signed two changes with the same dot). This node must
    /// write each entry as a separate commit.
    pub testimony: Vec<(Path, Edit)>,
}

impl Outputs {
    /// Returns the outputs for an incoming change that is rejected.
    fn rejected() -> Self {
        Self { untaken: true, ..Self::default() }
    }

    /// Merges in `later`, the outputs of a subsequent call to the replica, so that the caller can
    /// commit and send both as one batch. The order within each list is preserved.
    pub fn extend(&mut self, later: Self) {
        self.commit.ops.extend(later.commit.ops);
        self.commit.advances.extend(later.commit.advances);
        self.send.extend(later.send);
        self.notify.extend(later.notify);
        self.ended.extend(later.ended);
        self.untaken |= later.untaken;
        self.testimony.extend(later.testimony);
    }
}

/// When watchers are notified of a new change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Notify {
    /// Once the rest of its commit has arrived.
    WithCommit,
    /// Even if its commit is incomplete.
    Immediately,
}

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
    /// Stored changes of writers that are not closed, by writer and sequence number.
    log: BTreeMap<Writer, BTreeMap<u64, SignedChange>>,
    /// Stored changes of closed writers. A writer is closed once the durable GC watermark shows
    /// that every member has all of its changes.
    stable: BTreeMap<Dot, SignedChange>,
    /// The documents by path. The values are boxed to save memory, because `BTreeMap` nodes are
    /// often only half full.
    documents: BTreeMap<Path, Box<Document>>,
    /// Documents that have a conflict.
    conflicted: BTreeSet<Path>,
    /// Removed settings whose history is still stored.
    removed: BTreeSet<Path>,
    /// Total size of the changes in the log.
    bytes: usize,
    /// Size of each node's changes, in bytes.
    by_node: BTreeMap<NodeId, usize>,
    /// Content fingerprint: the sum of [`Document::fingerprint`] over all documents.
    fingerprint: u64,
    /// For each writer whose latest change was evicted, the signed hash of that change. It proves
    /// how many changes the writer made.
    signed_heads: BTreeMap<Writer, Arc<SignedHead>>,
    /// Documents in which a change references changes that have not arrived yet.
    unresolved: BTreeSet<Path>,
    /// Nodes that signed two different changes with the same sequence number (equivocation), each
    /// with that number.
    equivocators: BTreeMap<NodeId, u64>,
    /// Storage used by settings.
    settings: Pool,
    /// Storage used by system records.
    records: Pool,
    /// The GC watermark that all members have agreed on.
    watermark: Arc<GcWatermark>,
    /// The GC watermark as stored on disk.
    stored_watermark: Arc<GcWatermark>,
    /// Number of GC rounds that this process has acknowledged or applied.
    gc_rounds: u64,
    /// Version vector of all merged changes. Writers that the GC watermark fully covers have no
    /// entry. Invariant: every change that the vector covers is in the log or superseded.
    vector: VersionVector,
    /// The part of the vector that is on disk. Invariant: `vector` dominates it.
    durable: VersionVector,
    /// The version vector entries that are stored on disk as separate records. On load, the other
    /// entries are derived from the stored changes.
    stored_seen: VersionVector,
    /// Changes that are merged but not yet on disk.
    undurable: BTreeSet<Dot>,
    /// The subset of `undurable` that belongs to system records.
    undurable_records: BTreeSet<Dot>,
    /// Merged changes whose notification is held back until the rest of their commit arrives.
    holdback: HoldbackQueue,
    /// The subset of `holdback` that belongs to system records.
    holdback_records: BTreeSet<Dot>,
    /// Deadlines of the pending trials (changes that revert unless confirmed).
    trials: TrialDeadlines,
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
            stable: BTreeMap::new(),
            documents: BTreeMap::new(),
            conflicted: BTreeSet::new(),
            removed: BTreeSet::new(),
            bytes: 0,
            by_node: BTreeMap::new(),
            fingerprint: 0,
            signed_heads: BTreeMap::new(),
            unresolved: BTreeSet::new(),
            equivocators: BTreeMap::new(),
            settings: Pool::default(),
            records: Pool::default(),
            watermark: Arc::default(),
            stored_watermark: Arc::default(),
            gc_rounds: 0,
            vector: VersionVector::default(),
            durable: VersionVector::default(),
            stored_seen: VersionVector::default(),
            undurable: BTreeSet::new(),
            undurable_records: BTreeSet::new(),
            holdback: HoldbackQueue::default(),
            holdback_records: BTreeSet::new(),
            trials: TrialDeadlines::default(),
        }
    }

    /// Restores a replica from disk: its changes in any order, the stored version vector and the GC
    /// watermark. Changes from another cluster are ignored.
    pub fn load(
        datacenter: DataCenterId,
        key: Keypair,
        limits: Limits,
        changes: impl IntoIterator<Item = SignedChange>,
        seen: VersionVector,
        watermark: GcWatermark,
        now: Now,
    ) -> Self {
        let mut replica = Self::new(datacenter, key, limits);
        replica.watermark = Arc::new(watermark);
        replica.stored_watermark = replica.watermark.clone();
        for change in changes.into_iter().filter(|change| change.datacenter == datacenter) {
            replica.clock.observe(change.at, now);
            replica.trials.track(&change, now);
            // The changes can be loaded in any order, because each is checked against the causal
            // references of all the others.
            replica.insert_change(change, |document, change, _| {
                document.merge_without_refresh(change, &|_| 0).evictable
            });
        }

        // Rebuild the version vector from its stored entries and from the log.
        for (writer, seq) in seen.iter() {
            replica.advance_vector(*writer, *seq);
        }
        for writer in Vec::from_iter(replica.log.keys().copied()) {
            replica.advance_vector(writer, 0);
        }
        replica.retire_closed_writers();

        // Derive the documents' state, which needs the complete vector.
        replica.resolve_references();
        for (path, document) in &mut replica.documents {
            document.refresh_all_fields();
            if document.has_conflicts() {
                replica.conflicted.insert(path.clone());
            }
            if !path.is_reserved() && !document.exists() {
                replica.removed.insert(path.clone());
            }
        }
        // Trials whose deadline passed before the load expire without being reported.
        let _ = replica.end_trials(now);
        replica.trim_stable_state();
        replica.stored_seen = seen;
        replica.durable = replica.vector.clone();
        replica.hold_incomplete_commits(now);
        replica
    }

    /// Adds the signed heads loaded from disk. A signed head is the signed hash that is kept when a
    /// writer's latest change is evicted.
    #[must_use]
    pub fn with_signed_heads(mut self, heads: impl IntoIterator<Item = SignedHead>) -> Self {
        for head in heads {
            self.record_signed_head(Arc::new(head));
        }
        self
    }

    fn record_signed_head(&mut self, head: Arc<SignedHead>) {
        let writer = head.dot.writer;
        let known_seq = self.signed_heads.get(&writer).map_or(0, |head| head.dot.seq);
        if known_seq < head.dot.seq && !self.watermark.has_closed(&writer) {
            self.signed_heads.insert(writer, head);
        }
    }

    /// Delays the notification of every change whose multi-document commit has not fully arrived.
    /// Called on load, because after a restart it is unknown which changes watchers have already
    /// seen.
    fn hold_incomplete_commits(&mut self, now: Now) {
        for (writer, log) in &self.log {
            // Only a writer's most recent changes can belong to an incomplete commit, so the scan
            // starts one maximum commit length before its vector entry.
            let seen = self.vector.seen(writer);
            let from = seen.saturating_sub(COMMIT_CHANGES_MAX as u64);
            for (seq, change) in log.range(from..) {
                let dot = Dot { writer: *writer, seq: *seq };
                if let Some(commit) = awaited_commit(change).filter(|commit| commit.last > seen) {
                    self.holdback.hold_change(dot, commit.last, now.mono);
                    if change.path.is_reserved() {
                        self.holdback_records.insert(dot);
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
        self.merge_change(change, relay, Notify::WithCommit, now)
    }

    /// Like [`merge`](Self::merge), for a change that serves as proof, such as a member's
    /// admission. It is notified immediately, because the rest of its commit may never arrive.
    pub fn merge_proof(&mut self, change: SignedChange, relay: bool, now: Now) -> Outputs {
        self.merge_change(change, relay, Notify::Immediately, now)
    }

    fn merge_change(
        &mut self,
        change: SignedChange,
        relay: bool,
        notify: Notify,
        now: Now,
    ) -> Outputs {
        if change.datacenter != self.datacenter {
            return Outputs::default();
        }
        match self.change(&change.dot).cloned() {
            Some(stored) if stored.is_same_change(&change) => {
                let mut outputs = Outputs::default();
                if notify == Notify::Immediately && self.holdback.release_change(&change.dot) {
                    outputs.notify = self.collect_released_changes(&[change.dot]);
                }
                return outputs;
            }
            // The writer signed two changes with this dot.
            Some(stored) => {
                let would_replace = change.fingerprint() < stored.fingerprint();
                if would_replace
                    && (self.omits_live_values(&change)
                        || self.is_flooded_by(&change.dot.writer.node))
                {
                    return Outputs::rejected();
                }
                return self.resolve_equivocation(stored, change, now);
            }
            None => {}
        }
        if self.knows(&change.dot) && !self.is_missing(&change) {
            return Outputs::default();
        }
        if self.rejects_as_flood(&change) || self.omits_live_values(&change) {
            return Outputs::rejected();
        }

        self.retire_writer_on_rollback(&change);
        let forwarded = relay.then(|| change.clone());
        let mut outputs = self.apply_new_change(change, notify, now);
        outputs.send.extend(forwarded);
        outputs
    }

    /// Returns whether a change omits values that no known change has superseded.
    fn omits_live_values(&self, change: &SignedChange) -> bool {
        if !change.is_abridged() {
            return false;
        }
        // Changes to system records serve as evidence, so they must keep all of their values.
        let document = self.document(&change.path);
        change.path.is_reserved()
            || document.is_none_or(|document| !document.supersedes_omitted_values(change))
    }

    /// Stops using the current writer ID if `change` carries that ID although this process does not
    /// know the change. That happens when the host was rolled back to a snapshot that includes
    /// memory. The next write starts a new incarnation.
    fn retire_writer_on_rollback(&mut self, change: &SignedChange) {
        if self.writer == Some(change.dot.writer) {
            self.writer = None;
        }
    }

    /// Returns whether the writer's own signatures prove that it has written up to `dot`.
    fn has_written(&self, dot: &Dot) -> bool {
        is_seen(&self.vector, &self.watermark, dot)
            || self.last_logged_seq(&dot.writer).is_some_and(|last| last >= dot.seq)
            || self.signed_heads.get(&dot.writer).is_some_and(|head| head.dot.seq >= dot.seq)
    }

    fn last_logged_seq(&self, writer: &Writer) -> Option<u64> {
        self.log.get(writer)?.keys().next_back().copied()
    }

    /// Returns whether a change is still needed although the vector covers it. That happens if a
    /// sync session ended without delivering the change.
    fn is_missing(&self, change: &SignedChange) -> bool {
        let document = self.documents.get(&change.path);
        !self.watermark.covers(&change.dot)
            && document.is_none_or(|document| document.would_be_affected_by(change))
    }

    /// Adopts the peer's version vector at the end of an anti-entropy session. Any change that the
    /// vector covers but the peer did not send counts as superseded. A vector entry is accepted
    /// only if the writer's own signatures prove it.
    pub fn absorb(&mut self, seen: &ProvenVector) -> Outputs {
        let mut outputs = Outputs::default();
        // The signed heads come first, because they prove the vector's entries.
        self.absorb_signed_heads(&seen.tallies, &mut outputs.commit);
        for (&writer, &seq) in seen.vector.iter() {
            let is_new = seq > self.vector.seen(&writer) && !self.watermark.has_closed(&writer);
            if is_new && !self.is_flooded_by(&writer.node) && self.has_written(&Dot { writer, seq })
            {
                self.stored_seen.raise(writer, seq);
                outputs.commit.ops.push(StoreOp::Seen(writer, seq));
                self.advance_vector(writer, seq);
                outputs.commit.advances.push((writer, self.vector.seen(&writer)));
                outputs.notify.extend(self.release_completed_commits(writer));
            }
        }
        self.resolve_references();
        // Advancing the vector can make more superseded changes evictable, so enforce the quota
        // again.
        self.evict_over_quota(&mut outputs.commit);
        outputs
    }

    /// Stores the signed heads that prove something new. Stops at the first forged one.
    fn absorb_signed_heads(&mut self, heads: &[SignedHead], commit: &mut Commit) {
        let needed = heads.iter().filter(|head| self.needs_proof(&head.dot));
        for head in Vec::from_iter(needed.take(SIGNED_HEADS_PER_SYNC)) {
            // An earlier head of this list may have proved it.
            if self.has_written(&head.dot) {
                continue;
            }
            if !head.is_signed(self.datacenter) {
                break;
            }
            let head = Arc::new(head.clone());
            commit.ops.push(StoreOp::Tally(head.clone()));
            self.record_signed_head(head);
        }
    }

    /// Returns whether a peer claims to have seen changes that no signature proves. Call it after
    /// the peer's vector was [absorbed](Self::absorb).
    pub fn is_unproven(&self, seen: &ProvenVector) -> bool {
        seen.tallies.len() <= SIGNED_HEADS_PER_SYNC
            && seen.vector.iter().any(|(&writer, &seq)| self.needs_proof(&Dot { writer, seq }))
    }

    /// Returns whether nothing here proves that `dot` was written. Flooding writers are ignored.
    fn needs_proof(&self, dot: &Dot) -> bool {
        !self.has_written(dot) && !self.is_flooded_by(&dot.writer.node)
    }

    /// Returns the changes of `writer` whose commits have now fully arrived, and removes them from
    /// the holdback queue so that watchers can be notified.
    fn release_completed_commits(&mut self, writer: Writer) -> Vec<SignedChange> {
        let dots = self.holdback.take_completed(writer, self.vector.seen(&writer));
        self.collect_released_changes(&dots)
    }

    /// Looks up the changes for `dots`, which have just left the holdback queue, so that watchers
    /// can be notified. Skips changes that were evicted while they waited.
    fn collect_released_changes(&mut self, dots: &[Dot]) -> Vec<SignedChange> {
        for dot in dots {
            self.holdback_records.remove(dot);
        }
        dots.iter().filter_map(|dot| self.change(dot).cloned()).collect()
    }

    /// Notifies the changes that have waited [`HOLD_MAX`] for the rest of their commit.
    pub fn notify_overdue(&mut self, now: Now) -> Outputs {
        let overdue = self.holdback.take_overdue(now.mono);
        Outputs { notify: self.collect_released_changes(&overdue), ..Outputs::default() }
    }

    /// Returns the monotonic time at which to call [`notify_overdue`](Self::notify_overdue), or `None`
    /// if no change is held back.
    pub fn overdue_at(&self) -> Option<Duration> {
        self.holdback.next_deadline()
    }

    /// Records that a commit is durable. Commits must be reported in the order in which they were
    /// produced.
    pub fn committed(&mut self, commit: &Commit) {
        for op in &commit.ops {
            match op {
                StoreOp::Put(change) => {
                    self.undurable_records.remove(&change.dot);
                    // Storing a change that is durable already replaces it with an abridged copy.
                    let was_new = self.undurable.remove(&change.dot);
                    if !was_new {
                        self.replace_with_abridged(change);
                    }
                }
                StoreOp::Forget(dot) => self.remove_from_log(dot),
                StoreOp::Seen(..) | StoreOp::Tally(_) | StoreOp::Cut(_) | StoreOp::Floor(_) => {}
            }
        }
        for (writer, seq) in &commit.advances {
            self.durable.raise(*writer, *seq);
        }
        // GC rounds come last, so that no advance restores the entry of a writer that they close.
        for op in &commit.ops {
            if let StoreOp::Cut(round) = op {
                self.stored_watermark = Arc::new(self.stored_watermark.with_round(round));
                self.retire_closed_writers();
            }
        }
        if self.watermark.version() == self.stored_watermark.version() {
            self.stored_watermark = self.watermark.clone();
        }
        debug_assert!(self.durable.iter().all(|(writer, seq)| {
            self.vector.seen(writer) >= *seq || self.watermark.has_closed(writer)
        }));
    }

    /// Moves the changes of writers that the GC watermark fully covers from `log` to `stable`.
    /// Every member has these changes, so they are never sent again.
    fn retire_closed_writers(&mut self) {
        let watermark = self.stored_watermark.clone();
        if watermark.version().cuts == 0 {
            return;
        }
        self.durable.retain(|writer, _| !watermark.has_closed(writer));
        self.vector.retain(|writer, _| !watermark.has_closed(writer));
        self.signed_heads.retain(|writer, _| !watermark.has_closed(writer));
        for (writer, log) in self.log.extract_if(.., |writer, _| watermark.has_closed(writer)) {
            self.stable.extend(log.into_iter().map(|(seq, change)| (Dot { writer, seq }, change)));
        }
    }

    /// Computes one side of an anti-entropy session: the changes missing from a peer with the
    /// vector `since` and the same GC watermark, and the vector that the peer may adopt once it has
    /// them. Both cover durable state only.
    pub fn delta(&self, since: &VersionVector) -> (Vec<SignedChange>, ProvenVector) {
        let mut changes = Vec::new();
        for (writer, log) in &self.log {
            let unseen_seqs = since.seen(writer).saturating_add(1)..;
            changes.extend(log.range(unseen_seqs).map(|(_, change)| change.clone()));
        }
        if !self.undurable.is_empty() {
            changes.retain(|change| !self.undurable.contains(&change.dot));
        }
        // A peer accepts an abridged change (one stripped of overwritten values) only after the
        // newer changes that overwrote those values. So abridged changes are sent last, newest
        // first.
        changes
            .sort_by_cached_key(|change| change.is_abridged().then_some(Reverse(change.stamp())));
        let new_heads = self.signed_heads.values().filter(|head| !since.covers(&head.dot));
        let heads = new_heads.map(|head| SignedHead::clone(head)).collect();
        (changes, ProvenVector { vector: self.durable.clone(), tallies: heads })
    }

    /// Returns all durably stored changes.
    pub fn changes(&self) -> impl Iterator<Item = &SignedChange> {
        let stored = self.log.values().flat_map(BTreeMap::values).chain(self.stable.values());
        stored.filter(|change| !self.undurable.contains(&change.dot))
    }

    /// Applies a new change, local or remote, to the log and its document.
    fn apply_new_change(&mut self, change: SignedChange, notify: Notify, now: Now) -> Outputs {
        self.clock.observe(change.at, now);
        let dot = change.dot;
        let path = change.path.clone();
        let mut outputs = Outputs::default();
        outputs.commit.ops.push(StoreOp::Put(change.clone()));
        self.undurable.insert(dot);
        if path.is_reserved() {
            self.undurable_records.insert(dot);
        }

        match awaited_commit(&change) {
            Some(commit) if notify == Notify::WithCommit => {
                self.holdback.hold_change(dot, commit.last, now.mono);
                if path.is_reserved() {
                    self.holdback_records.insert(dot);
                }
            }
            _ => outputs.notify.push(change.clone()),
        }

        self.trials.track(&change, now);
        self.insert_change(change, Document::merge);
        if self.trials.is_due(now) {
            // A trial (a change that reverts unless confirmed) can arrive after its deadline, so
            // expire it now.
            let ended = self.end_trials(now).ended.into_iter();
            outputs.ended.extend(ended.filter(|change| change.dot != dot));
        }

        // The change may close a gap in the vector, which resolves references and completes commits.
        if self.advance_vector(dot.writer, 0) {
            outputs.commit.advances.push((dot.writer, self.vector.seen(&dot.writer)));
        }
        if self.unresolved.contains(&path) {
            self.resolve_references_in(&path);
        }
        outputs.notify.extend(self.release_completed_commits(dot.writer));

        self.prune_history(&path, now, &mut outputs.commit);
        self.evict_over_quota(&mut outputs.commit);
        self.update_indexes(&path);
        outputs
    }

    /// Applies a change to its document with `merge`, and inserts it into the log.
    fn insert_change(
        &mut self,
        change: SignedChange,
        merge: impl FnOnce(&mut Document, SignedChange, &dyn Fn(&Writer) -> u64) -> Vec<Evictable>,
    ) {
        self.detect_equivocation(&change);
        let pool = if change.path.is_reserved() { &mut self.records } else { &mut self.settings };
        let document = self.documents.entry(change.path.clone()).or_default();
        let old_sizes = document.sizes();
        let old_fingerprint = document.fingerprint();
        let evictable = merge(document, change.clone(), &|writer| {
            seen_up_to(&self.vector, &self.watermark, writer)
        });
        if document.has_unresolved_references() {
            self.unresolved.insert(change.path.clone());
        }
        pool.update_sizes(old_sizes, document.sizes());
        self.fingerprint =
            self.fingerprint.wrapping_sub(old_fingerprint).wrapping_add(document.fingerprint());
        pool.add_evictable(evictable);
        self.account_bytes(&change, change.size_bytes(), 0);
        if self.stored_watermark.has_closed(&change.dot.writer) {
            self.stable.insert(change.dot, change);
        } else {
            self.log.entry(change.dot.writer).or_default().insert(change.dot.seq, change);
        }
    }

    /// Resolves the causal references that were waiting for missing changes. A reference is
    /// resolved once all changes of its writer up to the referenced one have arrived.
    fn resolve_references(&mut self) {
        self.unresolved.retain(|path| {
            let Some(document) = self.documents.get_mut(path) else { return false };
            document
                .resolve_references(&|writer| seen_up_to(&self.vector, &self.watermark, writer));
            document.has_unresolved_references()
        });
    }

    /// Like [`resolve_references`](Self::resolve_references), for one document.
    fn resolve_references_in(&mut self, path: &Path) {
        if let Some(document) = self.documents.get_mut(path) {
            document
                .resolve_references(&|writer| seen_up_to(&self.vector, &self.watermark, writer));
            if document.has_unresolved_references() {
                return;
            }
        }
        self.unresolved.remove(path);
    }

    /// Updates the sets of conflicted and removed documents for `path`.
    fn update_indexes(&mut self, path: &Path) {
        let document = self.documents.get(path);
        let is_removed = !path.is_reserved() && document.is_some_and(|document| !document.exists());
        let has_conflicts = document.is_some_and(|document| document.has_conflicts());
        for (index, belongs) in
            [(&mut self.conflicted, has_conflicts), (&mut self.removed, is_removed)]
        {
            if belongs {
                index.insert(path.clone());
            } else {
                index.remove(path);
            }
        }
    }

    /// Advances a writer's vector entry to `seq`, then past any consecutive changes already in the
    /// log. Returns whether the entry changed.
    fn advance_vector(&mut self, writer: Writer, seq: u64) -> bool {
        let mut seen = self.vector.seen(&writer).max(seq);
        if let Some(log) = self.log.get(&writer) {
            while log.contains_key(&(seen + 1)) {
                seen += 1;
            }
        }
        self.vector.raise(writer, seen)
    }

    /// Evicts the history of one document that exceeds the retention limits.
    fn prune_history(&mut self, path: &Path, now: Now, commit: &mut Commit) {
        let Some(document) = self.documents.get_mut(path) else { return };
        let before_ms = now.wall_ms.saturating_sub(self.limits.history_age.as_millis() as u64);
        let (history_changes, history_bytes) = match path.as_str().starts_with(Path::CERT_RECORDS) {
            // Certificate records keep little history, because each renewal writes many progress
            // updates and a certificate chain that are never read again.
            true => (2, 0),
            false => (self.limits.history_changes, self.limits.history_bytes),
        };
        let before = document.sizes();
        // A change that the version vector does not cover yet must not be evicted, or it would look
        // new if it arrived again.
        let evicted = document.prune_history(history_changes, before_ms, history_bytes, |dot| {
            is_seen(&self.vector, &self.watermark, dot)
        });
        let after = document.sizes();
        self.record_evictions(PoolKind::of(path), before, after, &evicted, commit);
    }

    /// Removes a change from the log. Called only once the deletion is durable: until then the
    /// superseding change cannot be sent, so peers must still get the old one.
    fn remove_from_log(&mut self, dot: &Dot) {
        let logged = self.log.get_mut(&dot.writer).and_then(|log| log.remove(&dot.seq));
        if let Some(change) = logged.or_else(|| self.stable.remove(dot)) {
            self.trials.untrack(&change);
            self.account_bytes(&change, 0, change.size_bytes());
        }
        if self.log.get(&dot.writer).is_some_and(BTreeMap::is_empty) {
            self.log.remove(&dot.writer);
        }
    }

    /// Replaces a logged change with `copy`, which omits its superseded values. As with
    /// [`remove_from_log`](Self::remove_from_log), peers get the full change until the superseding
    /// change is durable.
    fn replace_with_abridged(&mut self, copy: &SignedChange) {
        let Dot { writer, seq } = &copy.dot;
        let logged = self.log.get_mut(writer).and_then(|log| log.get_mut(seq));
        if let Some(stored) = logged.or_else(|| self.stable.get_mut(&copy.dot))
            && stored.is_same_change(copy)
        {
            let old_size = stored.size_bytes();
            *stored = copy.clone();
            self.account_bytes(copy, copy.size_bytes(), old_size);
        }
    }

    /// Updates the byte counters for a change that was added, removed or abridged.
    fn account_bytes(&mut self, change: &SignedChange, added: usize, removed: usize) {
        self.bytes = self.bytes + added - removed;
        if change.is_equivocation_evidence() {
            // Equivocation evidence does not count towards its writer's storage use. Otherwise a
            // malicious node could equivocate repeatedly to push the honest nodes that report it
            // over their quota.
            return;
        }
        let node = change.dot.writer.node;
        let node_bytes = self.by_node.entry(node).or_default();
        *node_bytes = *node_bytes + added - removed;
        if *node_bytes == 0 {
            self.by_node.remove(&node);
        }
    }

    /// Returns whether a change was merged or is known to be superseded.
    pub fn knows(&self, dot: &Dot) -> bool {
        is_seen(&self.vector, &self.watermark, dot)
            || self.log.get(&dot.writer).is_some_and(|log| log.contains_key(&dot.seq))
    }

    /// Returns whether the change with this unverified header is durably stored. Returns `false`
    /// for a different change with the same dot, which must be verified.
    pub fn has_stored(&self, header: &UnverifiedHeader) -> bool {
        header.datacenter == self.datacenter
            && self.change(&header.dot).is_some_and(|stored| header.has_signature_of(stored))
            && !self.undurable.contains(&header.dot)
    }

    /// Returns whether the change with this dot is durably stored.
    pub fn is_durable(&self, dot: &Dot) -> bool {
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

    /// Returns the version vector of all merged changes. Writers that the GC watermark fully covers
    /// have no entry.
    pub fn vector(&self) -> &VersionVector {
        &self.vector
    }

    /// Returns the version vector of everything on disk. Only this vector may be sent to peers.
    pub fn durable_vector(&self) -> &VersionVector {
        &self.durable
    }

    /// Returns a digest of the durable state as 16 hex digits, for comparison between nodes.
    ///
    /// The version vector alone is not enough. A change that arrives after a gap lies beyond the
    /// vector, and stays there if the missing change is lost with its writer. The vector also
    /// reveals neither withheld changes nor equivocation.
    pub fn digest(&self) -> String {
        let mut after_gap = Vec::new();
        for (writer, log) in &self.log {
            let seen = self.durable.seen(writer);
            // Scan the log backwards: usually no change is newer than the vector entry, and the
            // scan stops immediately.
            let latest = log.keys().rev().take_while(|seq| **seq > seen);
            let dots = latest.map(|seq| Dot { writer: *writer, seq: *seq });
            after_gap.extend(dots.filter(|dot| !self.undurable.contains(dot)));
        }
        after_gap.sort_unstable();
        hex_digest(&(self.stored_watermark.version(), &self.durable, after_gap, self.fingerprint))
    }

    /// Returns the system records with a merged change that is not notified yet, because the change
    /// is not durable or its commit is incomplete.
    pub fn unnotified_records(&self) -> impl Iterator<Item = &Path> + Clone {
        let dots = self.undurable_records.iter().chain(&self.holdback_records);
        dots.filter_map(|dot| Some(&self.change(dot)?.path))
    }

    /// Copies the notification state from `previous`, the replica instance that this one replaces
    /// after a failed commit, so that watchers see no change twice. `unnotified` lists the changes
    /// that `previous` queued for watchers but that were never delivered. Returns the changes to
    /// notify now.
    fn resume_from(&mut self, previous: &Self, unnotified: &BTreeSet<Dot>) -> Vec<SignedChange> {
        self.gc_rounds = previous.gc_rounds + 1;
        let mut to_notify = Vec::new();
        for (writer, log) in &previous.log {
            for seq in log.keys() {
                let dot = Dot { writer: *writer, seq: *seq };
                let is_pending =
                    previous.holdback.contains(&dot) || previous.undurable.contains(&dot);
                let was_notified = !is_pending && !unnotified.contains(&dot);
                if was_notified {
                    self.holdback.release_change(&dot);
                    self.holdback_records.remove(&dot);
                } else if !self.holdback.contains(&dot) {
                    to_notify.extend(self.change(&dot).cloned());
                }
            }
        }
        to_notify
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
        self.stored_documents(prefix).filter(|(_, document)| document.exists())
    }

    /// Returns the number of settings that [`documents`](Self::documents) would yield, without
    /// visiting each.
    pub fn count(&self) -> usize {
        let reserved = self.stored_documents("@").count();
        self.documents.len() - reserved - self.removed.len()
    }

    /// Like [`documents`](Self::documents), but includes removed documents whose history is still
    /// stored.
    pub fn stored_documents(&self, prefix: &str) -> impl Iterator<Item = (&Path, &Document)> {
        let wants_records = prefix.starts_with('@');
        let prefix = to_nfc(prefix).into_owned();
        self.documents
            .range::<str, _>((Bound::Included(prefix.as_str()), Bound::Unbounded))
            .take_while(move |(path, _)| path.as_str().starts_with(&prefix))
            .map(|(path, document)| (path, document.as_ref()))
            .filter(move |(path, _)| path.is_reserved() == wants_records)
    }

    /// Returns the settings that have conflicts, each with its conflicts.
    pub fn conflicts(&self) -> impl Iterator<Item = (&Path, Vec<Conflict>)> {
        let settings = self.conflicted.iter().filter(|path| !path.is_reserved());
        settings.filter_map(|path| Some((path, self.documents.get(path)?.conflicts())))
    }

    /// Returns the change with this dot, if it is stored.
    pub fn change(&self, dot: &Dot) -> Option<&SignedChange> {
        let logged = self.log.get(&dot.writer).and_then(|log| log.get(&dot.seq));
        logged.or_else(|| self.stable.get(dot))
    }
}

/// Returns the sequence number up to which all of a writer's changes have arrived or are known to
/// be superseded.
fn seen_up_to(vector: &VersionVector, watermark: &GcWatermark, writer: &Writer) -> u64 {
    if watermark.has_closed(writer) { u64::MAX } else { vector.seen(writer) }
}

/// Maximum number of signed heads (proofs of a writer's latest sequence number) verified per sync
/// session. The next session continues with the rest.
const SIGNED_HEADS_PER_SYNC: usize = 512;

/// Returns whether all of the writer's changes up to `dot` were seen.
fn is_seen(vector: &VersionVector, watermark: &GcWatermark, dot: &Dot) -> bool {
    vector.covers(dot) || watermark.has_closed(&dot.writer)
}

/// Returns the commit that must be complete before `change` is notified. Returns `None` for a
/// standalone change, and for one that terminates a record (such as a member's removal), which
/// takes effect immediately.
fn awaited_commit(change: &Change) -> Option<CommitRange> {
    if terminates_record(change) { None } else { change.commit }
}

/// Returns whether a change terminates a membership, an invitation or another system record.
fn terminates_record(change: &Change) -> bool {
    change.path.is_reserved() && ENDING_FIELDS.iter().any(|field| change.set.contains_key(*field))
}
