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
mod replica;
mod resync;
mod sizes;
mod small_map;
pub mod sync;
pub mod sync_trigger;
#[cfg(test)]
mod tests;
pub mod vector;
mod write;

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
use document::ENDING_FIELDS;
pub use document::{ActiveTrial, Conflict, ConflictSide, Document, TrialMode, UndoPlan};
pub use path::{Field, NameError, Path, to_nfc};
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::Keypair;
use peerage_types::sealing::Keyring;
use peerage_types::time::HybridClock;
use quota::Pool;
pub use quota::{EVICTIONS_MAX, QuotaUsage, RESERVE_BYTES};
pub use quota_error::QuotaExceeded;
pub use resync::{ReplicaSnapshot, Resync};
pub use sizes::Sizes;
pub use small_map::{SmallMap, SmallSet};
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

/// When watchers are notified of a new change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Notify {
    /// Once the rest of its commit has arrived.
    WithCommit,
    /// Even if its commit is incomplete.
    Immediately,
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
    pub(crate) advances: Vec<(Writer, u64)>,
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
    /// Report success with [`Replica::committed`](crate::Replica::committed).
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
    /// ([`Replica::is_flooded_by`](crate::Replica::is_flooded_by)), or if the sender stripped a value from it that no known change
    /// has overwritten. An honest sender delivers the overwriting change first.
    pub has_rejected: bool,
    /// Evidence that a member equivocated (signed two changes with the same dot). This node must
    /// write each entry as a separate commit.
    pub testimony: Vec<(Path, Edit)>,
}

impl Outputs {
    /// Returns the outputs for an incoming change that is rejected.
    fn rejected() -> Self {
        Self { has_rejected: true, ..Self::default() }
    }

    /// Merges in `later`, the outputs of a subsequent call to the replica, so that the caller can
    /// commit and send both as one batch. The order within each list is preserved.
    pub fn extend(&mut self, later: Self) {
        self.commit.ops.extend(later.commit.ops);
        self.commit.advances.extend(later.commit.advances);
        self.send.extend(later.send);
        self.notify.extend(later.notify);
        self.ended.extend(later.ended);
        self.has_rejected |= later.has_rejected;
        self.testimony.extend(later.testimony);
    }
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

    /// Returns all durably stored changes.
    pub fn changes(&self) -> impl Iterator<Item = &SignedChange> {
        let stored = self.log.values().flat_map(BTreeMap::values).chain(self.stable.values());
        stored.filter(|change| !self.undurable.contains(&change.dot))
    }

    /// Returns whether a change was merged or is known to be superseded.
    pub fn knows(&self, dot: &Dot) -> bool {
        is_seen(&self.vector, &self.watermark, dot)
            || self.log.get(&dot.writer).is_some_and(|log| log.contains_key(&dot.seq))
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
