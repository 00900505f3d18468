//! Quotas: storage accounting, history eviction and the rejection of writes.
//!
//! *Live* changes, which have a current or conflicting value, count against the quota. *History*
//! consists of superseded changes and the superseded values of live changes, and may use the
//! remaining space. If the total exceeds the quota, the oldest history is evicted ahead of the
//! usual retention of 32 changes and 30 days. A live change then loses its superseded values (see
//! [`super::change`]), except the small ones, which its signature covers directly. *Tombstones*
//! only delete a field or a document. They are kept because they hide concurrent writes that arrive
//! late; they carry no values, so they are small and never rejected.
//!
//! Eviction needs no coordination. A node may evict a change that is fully superseded and covered
//! by its version vector, because the remaining changes reference everything that they superseded
//! (see [`super::document`]). A peer that has neither gets the remaining changes and the vector.
//! Abridged changes are sent last, and a peer accepts one only if it has the changes that
//! superseded the omitted values. So a member cannot delete values by omitting them.
//!
//! A node applies the quota only to its own writes. It merges a change that another node has
//! acknowledged regardless of size, or the nodes would never converge. Memory is therefore bounded
//! only by the check that each writer makes against its own copy, and each side of a partition can
//! fill the space that was free when it began. If the live changes exceed the quota after the
//! partition heals, all history is evicted and writes that add live bytes are rejected until usage
//! drops. Merging stops only in a flood ([`Replica::is_flooded_by`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use peerage_types::id::NodeId;
use peerage_types::size::ByteSize;

use super::document::{ENDING_FIELDS, Evictable};
use super::path::Path;
use super::quota_error::{PrefixUsage, QuotaExceeded};
use super::sizes::Sizes;
use super::vector::Dot;
use super::{Commit, Outputs, Replica, SignedChange, Stamp, StoreOp, WriteError, is_seen};

/// Bytes reserved for system records (members, permissions, invitations). When the settings quota
/// is exhausted, writes that repair a setting can also exceed it by this amount.
pub const RESERVE_BYTES: usize = 16_000_000;

/// Quota usage, in percent, at which the nearly-full warning is raised.
const WARN_PERCENT: usize = 95;

/// Quota usage, in percent, below which the warning is cleared.
const CLEAR_PERCENT: usize = 90;

/// Total usage, as a multiple of the quota, above which changes from nodes that wrote too much are
/// rejected.
const FLOOD_FACTOR: usize = 3;

/// Total usage, as a multiple of the quota, above which changes from all nodes are rejected.
/// Without this ceiling, a malicious member could admit many nodes and have each write just under
/// the quota.
const CEILING_FACTOR: usize = 4;

/// Maximum number of changes evicted in one step.
pub const EVICTIONS_MAX: usize = 4096;

/// Number of largest path prefixes listed in a quota error.
const LISTED_PREFIXES_MAX: usize = 3;

/// The storage usage and quotas of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuotaUsage {
    /// Storage used by settings.
    pub settings: Sizes,
    /// Storage used by system records.
    pub records: Sizes,
    /// The quota for live settings, in bytes.
    pub limit: usize,
    /// Bytes reserved for system records.
    pub reserve: usize,
}

impl QuotaUsage {
    /// Returns a warning if the settings quota is nearly exhausted. `is_active` says whether the
    /// warning is already raised, in which case a lower threshold applies (hysteresis).
    pub fn nearly_full_warning(&self, is_active: bool) -> Option<String> {
        let percent = if is_active { CLEAR_PERCENT } else { WARN_PERCENT };
        let is_nearly_full = self.settings.live >= self.limit / 100 * percent;
        is_nearly_full.then(|| {
            format!(
                "the settings are nearly full: more than {CLEAR_PERCENT} % of the {} quota is in \
                 use, and writes that exceed it will be refused",
                ByteSize::from(self.limit)
            )
        })
    }
}

/// The two kinds of documents, which have separate quotas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PoolKind {
    Settings,
    Records,
}

impl PoolKind {
    pub(super) fn of(path: &Path) -> Self {
        if path.is_reserved() { Self::Records } else { Self::Settings }
    }
}

/// Storage accounting for either the settings or the system records. Invariant: `sizes` is the sum
/// over the pool's documents.
#[derive(Debug, Default)]
pub(super) struct Pool {
    pub(super) sizes: Sizes,
    /// Fully superseded changes, oldest first.
    superseded: BTreeSet<Stamp>,
    /// Partly superseded changes with values that can be omitted, oldest first.
    abridgeable: BTreeSet<Stamp>,
}

impl Pool {
    /// Records that a document's sizes changed from `before` to `after`.
    pub(super) fn update_sizes(&mut self, before: Sizes, after: Sizes) {
        self.sizes += after;
        self.sizes -= before;
    }

    /// Registers history that has become evictable.
    pub(super) fn add_evictable(&mut self, evictable: Vec<Evictable>) {
        for history in evictable {
            match history {
                Evictable::Whole(stamp) => {
                    self.abridgeable.remove(&stamp);
                    self.superseded.insert(stamp);
                }
                Evictable::Part(stamp) => _ = self.abridgeable.insert(stamp),
            }
        }
    }

    /// Unregisters a change that its document no longer contains.
    pub(super) fn remove_evictable(&mut self, change: &SignedChange) {
        self.superseded.remove(&change.stamp());
        self.abridgeable.remove(&change.stamp());
    }
}

impl Replica {
    /// Returns the node whose changes use the most space, and their size in bytes.
    pub fn largest_writer(&self) -> Option<(NodeId, usize)> {
        self.by_node.iter().map(|(node, bytes)| (*node, *bytes)).max_by_key(|(_, bytes)| *bytes)
    }

    /// Returns whether changes from `node` are rejected as a flood, because it or the cluster as a
    /// whole wrote too much.
    pub fn is_flooded_by(&self, node: &NodeId) -> bool {
        self.is_at_storage_ceiling() || self.is_flooder(node)
    }

    /// Returns whether `change` must be rejected because its writer, or the cluster as a whole, is
    /// far over quota. If only the cluster is, changes that free space or remove a member are still
    /// accepted.
    pub(super) fn rejects_as_flood(&self, change: &SignedChange) -> bool {
        if self.is_flooder(&change.dot.writer.node) {
            return true;
        }
        self.is_at_storage_ceiling() && !self.is_allowed_at_ceiling(change)
    }

    /// Returns whether `change` frees at least its own size, or is its writer's first to end a
    /// membership.
    fn is_allowed_at_ceiling(&self, change: &SignedChange) -> bool {
        let Some(document) = self.document(&change.path) else { return false };
        let freed =
            if change.remove { document.sizes().live } else { document.bytes_freed_by(change) };
        if freed >= change.size_bytes() && document.was_seen_by(change) {
            return true;
        }

        let writer = change.dot.writer.node;
        change.path.is_member_record()
            && self.has_member_record(&writer)
            && ENDING_FIELDS.iter().any(|field| {
                change.set.contains_key(*field)
                    && document.siblings(field).all(|sibling| sibling.dot.writer.node != writer)
            })
    }

    fn is_at_storage_ceiling(&self) -> bool {
        self.bytes > self.total_quota().saturating_mul(CEILING_FACTOR)
    }

    fn total_quota(&self) -> usize {
        self.limits.total_bytes.saturating_add(self.limits.reserve_bytes)
    }

    fn has_member_record(&self, node: &NodeId) -> bool {
        self.documents.contains_key(&Path::of_member(node))
    }

    /// Returns whether `node` is flooding the store: total usage is far over quota, and that node's
    /// changes alone exceed the whole quota. All nodes without a member record are counted
    /// together, because anyone can generate keys.
    fn is_flooder(&self, node: &NodeId) -> bool {
        let limit = self.total_quota();
        if self.bytes <= limit.saturating_mul(FLOOD_FACTOR) {
            return false;
        }
        if self.has_member_record(node) {
            return self.by_node.get(node).is_some_and(|bytes| *bytes > limit);
        }
        let non_members = self.by_node.iter().filter(|(node, _)| !self.has_member_record(node));
        non_members.map(|(_, bytes)| bytes).sum::<usize>() > limit
    }

    /// Returns the current usage and quotas.
    ///
    /// If live system records exceed their reserve, the excess reduces the settings quota. The
    /// reduction is capped at half, because records that a hostile member wrote cannot be deleted.
    pub fn usage(&self) -> QuotaUsage {
        let settings = self.settings.sizes;
        let records = self.records.sizes;
        let reserve = self.limits.reserve_bytes;
        let total = self.limits.total_bytes;
        let limit = total - records.live.saturating_sub(reserve).min(total / 2);
        QuotaUsage { settings, records, limit, reserve }
    }

    /// Returns the quota for live system records: the reserve plus whatever the settings leave
    /// unused.
    fn records_limit(&self) -> usize {
        let unused = self.limits.total_bytes.saturating_sub(self.settings.sizes.live);
        self.limits.reserve_bytes + unused
    }

    /// Checks a local commit against the quota.
    ///
    /// Always allows a commit that adds no live bytes, a change that only deletes, and a write to
    /// an existing system record. A change that resolves a conflict or does not grow its document
    /// may use the reserve.
    pub(super) fn check_quota<'c>(
        &self,
        changes: impl Iterator<Item = &'c SignedChange> + Clone,
    ) -> Result<(), WriteError> {
        // At the hard ceiling every peer would reject such a change, so reject it locally instead.
        if self.is_at_storage_ceiling()
            && let Some(change) = changes.clone().find(|change| {
                !change.set.is_empty()
                    && !change.is_equivocation_evidence()
                    && self.rejects_as_flood(change)
            })
        {
            return Err(WriteError::Bound {
                of: change.path.to_string(),
                what: "the total size of all settings and records",
                size: self.bytes,
                bound: self.total_quota() * CEILING_FACTOR,
            });
        }
        self.check_pool_quota(PoolKind::Settings, self.usage().limit, changes.clone())?;
        self.check_pool_quota(PoolKind::Records, self.records_limit(), changes)
    }

    /// Checks those of `changes` that belong to one pool against its `limit`.
    fn check_pool_quota<'c>(
        &self,
        kind: PoolKind,
        limit: usize,
        changes: impl Iterator<Item = &'c SignedChange> + Clone,
    ) -> Result<(), WriteError> {
        let mut changes = changes.filter(|change| PoolKind::of(&change.path) == kind);
        let added: usize = changes.clone().map(SignedChange::size_bytes).sum();
        let freed: usize = changes.clone().map(|change| self.bytes_freed_by(change)).sum();
        let Sizes { live, history, .. } = self.pool(kind).sizes;
        let live_after = (live + added).saturating_sub(freed);
        if live_after <= limit.max(live) {
            return Ok(());
        }
        // Only this node's own system records count here, so that it can still invite and admit
        // members after other nodes have filled the quota.
        if kind == PoolKind::Records && self.own_record_bytes() + added <= limit {
            return Ok(());
        }

        let allows_repairs =
            kind == PoolKind::Records || live_after <= limit + self.limits.reserve_bytes;
        let rejected = changes.find(|change| {
            let only_deletes = change.set.is_empty() && change.trial.is_none();
            let is_exempt = only_deletes
                || change.is_equivocation_evidence()
                || (allows_repairs && self.is_repair(change));
            !is_exempt
        });
        let Some(change) = rejected else { return Ok(()) };
        Err(WriteError::Full(Box::new(QuotaExceeded {
            path: change.path.clone(),
            more: live_after - live,
            live,
            limit,
            history,
            largest: self.largest_prefixes(kind),
        })))
    }

    fn own_record_bytes(&self) -> usize {
        let records = self.signed_by(self.node_id()).filter(|change| change.path.is_reserved());
        records.map(SignedChange::size_bytes).sum()
    }

    fn bytes_freed_by(&self, change: &SignedChange) -> usize {
        self.documents.get(&change.path).map_or(0, |document| document.bytes_freed_by(change))
    }

    /// Returns whether a change to an existing document does not grow it, resolves a conflict, or
    /// writes a system record.
    fn is_repair(&self, change: &SignedChange) -> bool {
        self.documents.get(&change.path).is_some_and(|document| {
            change.path.is_reserved()
                || document.is_contested(change.set.keys().chain(&change.unset))
                || document.json_size_after_edit(change.set.iter(), change.unset.iter())
                    <= document.live_json_size()
        })
    }

    /// Returns the path prefixes that use the most space. Computed only when a write is rejected.
    fn largest_prefixes(&self, kind: PoolKind) -> Vec<PrefixUsage> {
        let mut usages: BTreeMap<&str, PrefixUsage> = BTreeMap::new();
        for (path, document) in &self.documents {
            let live = document.sizes().live;
            if PoolKind::of(path) != kind || live == 0 {
                continue;
            }
            let prefix = path.as_str().split('/').next().unwrap_or_default();
            let usage = usages.entry(prefix).or_insert_with(|| PrefixUsage {
                prefix: prefix.to_owned(),
                documents: 0,
                live: 0,
                largest: path.clone(),
                largest_live: 0,
            });
            usage.documents += 1;
            usage.live += live;
            if live > usage.largest_live {
                (usage.largest, usage.largest_live) = (path.clone(), live);
            }
        }
        let mut usages: Vec<_> = usages.into_values().collect();
        usages.sort_by_key(|usage| std::cmp::Reverse(usage.live));
        usages.truncate(LISTED_PREFIXES_MAX);
        usages
    }

    /// Evicts the oldest history if total usage exceeds the quota.
    pub(super) fn evict_over_quota(&mut self, commit: &mut Commit) {
        let QuotaUsage { settings, records, limit, reserve } = self.usage();
        self.evict_bytes(PoolKind::Settings, settings.total().saturating_sub(limit), commit);
        let records_target = reserve.max(records.live);
        self.evict_bytes(PoolKind::Records, records.total().saturating_sub(records_target), commit);
    }

    /// Evicts all history of the settings regardless of usage, for `peerage settings compact`. One
    /// call evicts at most [`EVICTIONS_MAX`] changes, so repeat it until nothing is evicted.
    pub fn compact(&mut self) -> Outputs {
        let mut outputs = Outputs::default();
        self.evict_bytes(PoolKind::Settings, usize::MAX, &mut outputs.commit);
        outputs
    }

    /// Evicts the oldest history until `bytes` are freed: first fully superseded changes, then the
    /// superseded values of other changes. Changes to system records never lose individual values,
    /// because they serve as evidence.
    fn evict_bytes(&mut self, kind: PoolKind, bytes: usize, commit: &mut Commit) {
        if bytes == 0 {
            return;
        }
        let target_bytes = self.pool(kind).sizes.total().saturating_sub(bytes);
        for _ in 0..EVICTIONS_MAX {
            let pool = self.pool(kind);
            if let Some(oldest) = self.oldest_evictable(&pool.superseded) {
                self.evict_change(kind, oldest, commit);
            } else if kind == PoolKind::Settings
                && let Some(oldest) = self.oldest_evictable(&pool.abridgeable)
            {
                self.drop_superseded_values(oldest, commit);
            } else {
                return;
            }
            if self.pool(kind).sizes.total() <= target_bytes {
                return;
            }
        }
    }

    fn oldest_evictable(&self, candidates: &BTreeSet<Stamp>) -> Option<Stamp> {
        // A change that the version vector does not cover yet must not be evicted, or it would look
        // new if it arrived again.
        candidates.iter().find(|stamp| is_seen(&self.vector, &self.watermark, &stamp.dot)).copied()
    }

    fn pool(&self, kind: PoolKind) -> &Pool {
        if kind == PoolKind::Records { &self.records } else { &self.settings }
    }

    fn pool_mut(&mut self, kind: PoolKind) -> &mut Pool {
        if kind == PoolKind::Records { &mut self.records } else { &mut self.settings }
    }

    fn evict_change(&mut self, kind: PoolKind, oldest: Stamp, commit: &mut Commit) {
        self.pool_mut(kind).superseded.remove(&oldest);
        let Some(change) = self.change(&oldest.dot).cloned() else { return };
        let Some(document) = self.documents.get_mut(&change.path) else { return };
        let before = document.sizes();
        document.evict_change(change.stamp(), change.dot);
        let after = document.sizes();
        self.record_evictions(kind, before, after, &[change], commit);
    }

    /// Drops the superseded values from a settings change, and stores the abridged copy in its
    /// place.
    fn drop_superseded_values(&mut self, oldest: Stamp, commit: &mut Commit) {
        self.settings.abridgeable.remove(&oldest);
        self.sign_pending_changes();
        let Some(change) = self.change(&oldest.dot).cloned() else { return };
        let Some(document) = self.documents.get_mut(&change.path) else { return };
        let before = document.sizes();
        let abridged = document.drop_superseded_values(change.stamp(), change.dot);
        let after = document.sizes();
        self.settings.update_sizes(before, after);
        commit.ops.extend(abridged.map(StoreOp::Put));
    }

    /// Queues the deletion of changes that their document has evicted. `before` and `after` are the
    /// document's sizes.
    pub(super) fn record_evictions(
        &mut self,
        kind: PoolKind,
        before: Sizes,
        after: Sizes,
        evicted: &[SignedChange],
        commit: &mut Commit,
    ) {
        let pool = self.pool_mut(kind);
        pool.update_sizes(before, after);
        for change in evicted {
            pool.superseded.remove(&change.stamp());
        }
        // Keep the signed head of a writer's latest change, as proof of its vector entry.
        for change in evicted {
            let Dot { writer, seq } = change.dot;
            let head_seq = self.signed_heads.get(&writer).map_or(0, |head| head.dot.seq);
            let is_latest = head_seq < seq && self.last_logged_seq(&writer) == Some(seq);
            if is_latest && !self.watermark.has_closed(&writer) {
                self.sign_pending_changes();
                let head = Arc::new(change.signed_head());
                self.record_signed_head(head.clone());
                commit.ops.push(StoreOp::Tally(head));
            }
        }
        for Dot { writer, seq } in evicted.iter().map(|change| change.dot) {
            // Persist the writer's version vector entry. Otherwise, after a restart, the evicted
            // change would look like one that never arrived. Writers retired by GC have no entry.
            let seen = self.vector.seen(&writer);
            if self.stored_seen.seen(&writer) < seq && seq <= seen {
                self.stored_seen.raise(writer, seen);
                commit.ops.push(StoreOp::Seen(writer, seen));
            }
            commit.ops.push(StoreOp::Forget(Dot { writer, seq }));
        }
    }
}
