//! Garbage-collection rounds: how a replica proposes, acknowledges and applies them. See
//! [`super::watermark`] for the protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};
use std::sync::Arc;

use peerage_types::id::NodeId;
use peerage_types::time::{Hlc, Now};
use serde::{Deserialize, Serialize};

use super::watermark::{
    ClosedWriter, GcAck, GcCertificate, GcProposal, GcWatermark, OPEN_WRITERS_MAX, TOMBSTONES_MAX,
};
use crate::path::Path;
use crate::quota::PoolKind;
use crate::vector::{Dot, VersionVector, Writer, short_hash};
use crate::{Outputs, Replica, StoreOp};

/// Maximum number of changes that can follow a gap in a writer's sequence numbers. A GC round does
/// not close (retire) a writer that has more.
const AFTER_GAP_MAX: usize = 256;

/// Maximum number of changes that follow a sequence gap, summed over all writers that one GC
/// proposal closes.
const AFTER_GAP_TOTAL_MAX: usize = 8192;

/// The cluster membership as this node sees it. It decides who must acknowledge a GC round and
/// which inactive writers the round can retire.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Membership {
    /// The current members. All of them must acknowledge the round.
    pub current: BTreeSet<NodeId>,
    /// Former members.
    pub ended: BTreeSet<NodeId>,
    /// Removed nodes that still have time to dispute their removal. Disputing requires a write, so
    /// their writers must stay open.
    pub objecting: BTreeSet<NodeId>,
}

impl Membership {
    /// Returns a 64-bit hash of the set of current members.
    pub fn fingerprint(&self) -> u64 {
        u64::from_be_bytes(short_hash(&self.current))
    }
}

/// The reason that a member rejects a GC proposal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GcRejection {
    /// The member's durable state differs. Anti-entropy resolves this.
    #[serde(rename = "differs")]
    Differs,
    /// The proposal would close this writer, but the member is still writing with it.
    #[serde(rename = "writes")]
    Writes(Writer),
    /// The member has a different view of the membership.
    #[serde(rename = "members")]
    Members,
}

impl Replica {
    /// Returns the current GC watermark, including rounds that are not on disk yet.
    pub fn gc_watermark(&self) -> &GcWatermark {
        &self.watermark
    }

    /// Returns the durable GC watermark, which is the one that this node presents to peers.
    pub fn stored_gc_watermark(&self) -> &GcWatermark {
        &self.stored_watermark
    }

    /// Like [`stored_gc_watermark`](Self::stored_gc_watermark), but returns a shared handle.
    pub fn shared_gc_watermark(&self) -> Arc<GcWatermark> {
        self.stored_watermark.clone()
    }

    /// Returns how many GC rounds this process has acknowledged or applied. Used to detect a stale
    /// snapshot: one taken at a lower count might lack changes that this node has since confirmed
    /// having.
    pub fn gc_round_count(&self) -> u64 {
        self.gc_rounds
    }

    /// Builds the next GC proposal, or returns `None` if there is nothing to close or collect.
    ///
    /// `earlier_vector` is this node's durable vector from a few seconds ago, because newer changes
    /// may not have reached every member. `active_writers` are those that members report as still in
    /// use. Tombstones expire by the same limits as history, unless `ignore_retention` is set.
    pub fn propose_gc(
        &self,
        members: &Membership,
        earlier_vector: &VersionVector,
        active_writers: &BTreeSet<Writer>,
        ignore_retention: bool,
        now: Now,
    ) -> Option<GcProposal> {
        let is_last_round_stored = self.watermark.version() == self.stored_watermark.version();
        if !is_last_round_stored {
            return None;
        }
        let age_ms = self.limits.history_age.as_millis() as u64;
        let recent_ms = now.wall_ms.saturating_sub(age_ms)..now.wall_ms.saturating_add(age_ms);
        let closes = self.closable_writers(members, earlier_vector, active_writers, &recent_ms);
        let closed: BTreeSet<&Writer> = closes.iter().map(|closing| &closing.writer).collect();
        let open_entries: Vec<(Writer, u64)> = earlier_vector
            .iter()
            .map(|(writer, seq)| (*writer, *seq))
            .filter(|(writer, seq)| !closed.contains(writer) && self.durable.seen(writer) >= *seq)
            .take(OPEN_WRITERS_MAX)
            .collect();
        let mut proposal = GcProposal {
            after: self.watermark.version().id,
            vector: open_entries.into(),
            closes,
            forgets: Vec::new(),
            members: members.fingerprint(),
        };

        // Add the expired tombstones that this round makes safe to drop.
        let keep = if ignore_retention { 0 } else { self.limits.history_changes };
        let before_ms = if ignore_retention { u64::MAX } else { recent_ms.start };
        let is_stable = coverage_after_round(self.watermark.clone(), &proposal);
        let with_tombstones =
            self.documents.values().filter(|document| document.sizes().markers > 0);
        for document in with_tombstones {
            let view = document.tombstone_view();
            let expired = view.expired_tombstones(keep, before_ms).into_iter();
            let droppable = expired.filter(|tombstone| view.can_drop(tombstone, &is_stable));
            proposal.forgets.extend(droppable.map(|tombstone| tombstone.dot));
            if proposal.forgets.len() >= TOMBSTONES_MAX {
                proposal.forgets.truncate(TOMBSTONES_MAX);
                break;
            }
        }
        (!proposal.closes.is_empty() || !proposal.forgets.is_empty()).then_some(proposal)
    }

    /// Returns the writers that appear inactive and can be closed by a GC round: all writers of
    /// former members, and all but the latest writer of each current member.
    ///
    /// A node without a member record might be new, with its record still in transit. Its writers
    /// qualify only if their last write is outside `recent_ms` (Unix milliseconds).
    fn closable_writers(
        &self,
        members: &Membership,
        earlier_vector: &VersionVector,
        active_writers: &BTreeSet<Writer>,
        recent_ms: &Range<u64>,
    ) -> Vec<ClosedWriter> {
        let mut by_node: BTreeMap<NodeId, BTreeSet<Writer>> = BTreeMap::new();
        for writer in self.durable.iter().map(|(writer, _)| writer).chain(self.log.keys()) {
            by_node.entry(writer.node).or_default().insert(*writer);
        }

        let mut closes = Vec::new();
        for (node, mut writers) in by_node {
            if members.current.contains(&node) {
                let reported = active_writers.iter().chain(&self.writer);
                let active = Vec::from_iter(reported.filter(|writer| writer.node == node));
                if !active.is_empty() {
                    writers.retain(|writer| !active.contains(&writer));
                } else if let Some(&latest) =
                    writers.iter().max_by_key(|writer| self.last_write_time(writer))
                {
                    writers.remove(&latest);
                }
            } else if members.objecting.contains(&node) {
                continue;
            } else if !members.ended.contains(&node) {
                writers.retain(|writer| {
                    self.last_write_time(writer).is_none_or(|at| !recent_ms.contains(&at.wall_ms()))
                });
            }
            // A writer that advanced in the last few seconds is not inactive.
            writers.retain(|writer| earlier_vector.seen(writer) == self.durable.seen(writer));
            closes.extend(writers.into_iter().filter_map(|writer| self.closing_summary(writer)));
        }

        let mut after_gap_total = 0;
        let fitting = closes.into_iter().take_while(|closing| {
            after_gap_total += closing.beyond.len();
            after_gap_total <= AFTER_GAP_TOTAL_MAX
        });
        fitting.take(self.watermark.max_writers_to_close()).collect()
    }

    fn last_write_time(&self, writer: &Writer) -> Option<Hlc> {
        let (_, change) = self.log.get(writer)?.last_key_value()?;
        Some(change.at)
    }

    /// Returns the sequence numbers of a writer's changes, as listed in a GC proposal that closes
    /// the writer. Returns `None` if some changes are not durable yet, or if too many follow a
    /// sequence gap.
    fn closing_summary(&self, writer: Writer) -> Option<ClosedWriter> {
        let dots = Dot { writer, seq: 0 }..=Dot { writer, seq: u64::MAX };
        if self.undurable.range(dots).next().is_some() {
            return None;
        }
        let seen = self.vector.seen(&writer);
        let after_gap = (Bound::Excluded(seen), Bound::Unbounded);
        let logged = self.log.get(&writer).into_iter().flat_map(|log| log.range(after_gap));
        let beyond: Vec<u64> = logged.map(|(seq, _)| *seq).take(AFTER_GAP_MAX + 1).collect();
        (beyond.len() <= AFTER_GAP_MAX).then_some(ClosedWriter { writer, seen, beyond })
    }

    /// Signs an acknowledgement of a GC proposal. The round is applied once all members have
    /// acknowledged it.
    pub fn ack_gc(&mut self, proposal: &GcProposal) -> Result<GcAck, GcRejection> {
        self.check_gc_proposal(proposal)?;
        self.gc_rounds += 1;
        Ok(GcAck::sign(proposal, &self.key))
    }

    fn check_gc_proposal(&self, proposal: &GcProposal) -> Result<(), GcRejection> {
        if let Some(writer) = self.writer
            && proposal.closes.iter().any(|closing| closing.writer == writer)
        {
            return Err(GcRejection::Writes(writer));
        }
        if !self.watermark.descends_from(proposal.after) || !self.matches_proposal(proposal) {
            return Err(GcRejection::Differs);
        }
        Ok(())
    }

    /// Returns whether this node has lost data: it acknowledged this GC round, but now lacks
    /// changes that the round covers. Having additional changes does not count.
    pub fn has_lost_acked_changes(&self, certificate: &GcCertificate) -> bool {
        let me = self.node_id();
        let own_ack = certificate.consents.iter().find(|(member, _)| *member == me);
        own_ack.is_some_and(|(_, ack)| ack.is_valid_for(&me, &certificate.cut))
            && self.lacks_changes_in_proposal(&certificate.cut)
    }

    fn lacks_changes_in_proposal(&self, proposal: &GcProposal) -> bool {
        let has_open =
            proposal.vector.iter().all(|(writer, seq)| self.has_stored_up_to(writer, *seq));
        if !has_open {
            return true;
        }
        let has_closed =
            proposal.closes.iter().all(|&ClosedWriter { writer, seen, ref beyond, .. }| {
                self.has_stored_up_to(&writer, seen)
                    && beyond.iter().all(|&seq| self.knows(&Dot { writer, seq }))
            });
        !has_closed
    }

    /// Returns whether the changes of `writer` up to `seq` are durable, or the writer is closed.
    fn has_stored_up_to(&self, writer: &Writer, seq: u64) -> bool {
        self.watermark.has_closed(writer) || self.durable.seen(writer) >= seq
    }

    /// Returns whether this node's state matches everything that the proposal claims.
    fn matches_proposal(&self, proposal: &GcProposal) -> bool {
        proposal.vector.iter().all(|(writer, seq)| self.has_stored_up_to(writer, *seq))
            && proposal.closes.iter().all(|closing| {
                self.watermark.has_closed(&closing.writer)
                    || self.closing_summary(closing.writer).as_ref() == Some(closing)
            })
            && self.can_drop_tombstones(proposal)
    }

    /// Returns whether the tombstones in the proposal can be dropped without affecting any stored
    /// change.
    fn can_drop_tombstones(&self, proposal: &GcProposal) -> bool {
        let is_stable = coverage_after_round(self.watermark.clone(), proposal);
        let mut by_path: BTreeMap<&Path, Vec<_>> = BTreeMap::new();
        for dot in &proposal.forgets {
            match self.change(dot) {
                Some(change) => by_path.entry(&change.path).or_default().push(change),
                None if is_stable(dot) => {}
                None => return false,
            }
        }
        by_path.into_iter().all(|(path, changes)| {
            let Some(document) = self.documents.get(path) else { return true };
            let tombstones = document.tombstone_view();
            changes.into_iter().all(|change| tombstones.can_drop(change, &is_stable))
        })
    }

    /// Applies a GC round that all members have acknowledged. The caller must have checked that
    /// with [`GcCertificate::is_unanimous`]. Returns `None` if this node's state does not match the round, in
    /// which case it must resync.
    pub fn apply_gc(&mut self, certificate: &GcCertificate) -> Option<Outputs> {
        let proposal = &certificate.cut;
        if self.watermark.has_recent_round(proposal) {
            return Some(Outputs::default());
        }
        self.check_gc_proposal(proposal).ok()?;
        self.gc_rounds += 1;
        self.watermark = Arc::new(self.watermark.with_round(certificate));
        let mut outputs = Outputs::default();
        for ClosedWriter { writer, .. } in &proposal.closes {
            // No more changes of a closed writer will arrive, so release all that are held back.
            let dots = self.holdback.take_completed(*writer, u64::MAX);
            outputs.notify.extend(self.collect_released_changes(&dots));
        }
        let closed: BTreeSet<&Writer> =
            proposal.closes.iter().map(|closing| &closing.writer).collect();
        self.vector.retain(|writer, _| !closed.contains(writer));
        self.stored_seen.retain(|writer, _| !closed.contains(writer));
        for dot in &proposal.forgets {
            self.drop_tombstone(dot, &mut outputs);
        }
        self.trim_stable_state();
        // Closing a writer also makes its superseded changes after a sequence gap evictable, so
        // enforce the quota again.
        self.evict_over_quota(&mut outputs.commit);
        outputs.commit.ops.push(StoreOp::Cut(Arc::new(certificate.clone())));
        Some(outputs)
    }

    fn drop_tombstone(&mut self, dot: &Dot, outputs: &mut Outputs) {
        let Some(tombstone) = self.change(dot).cloned() else { return };
        let Some(document) = self.documents.get_mut(&tombstone.path) else { return };
        let watermark = self.watermark.clone();
        let before = document.sizes();
        let old_fingerprint = document.fingerprint();
        let dropped = document.drop_tombstone(&tombstone, &|dot| watermark.covers(dot));
        self.fingerprint =
            self.fingerprint.wrapping_sub(old_fingerprint).wrapping_add(document.fingerprint());
        let after = document.sizes();
        let pool = PoolKind::of(&tombstone.path);
        self.record_evictions(pool, before, after, &dropped, &mut outputs.commit);
    }

    /// Trims causal contexts below the GC watermark, so that later writes reference fewer changes,
    /// and drops empty documents.
    pub(crate) fn trim_stable_state(&mut self) {
        let watermark = self.watermark.clone();
        let applied_rounds = watermark.version().cuts;
        if applied_rounds == 0 {
            return;
        }
        for document in self.documents.values_mut() {
            document.trim_causal_context(&|dot| watermark.covers(dot));
        }
        self.documents.retain(|_, document| !document.is_empty());
        self.removed.retain(|path| self.documents.contains_key(path));
    }
}

/// Returns a predicate for whether a dot is covered by `watermark` once `proposal` is applied.
fn coverage_after_round(
    watermark: Arc<GcWatermark>,
    proposal: &GcProposal,
) -> impl Fn(&Dot) -> bool + use<> {
    let closed: BTreeSet<Writer> = proposal.closes.iter().map(|closing| closing.writer).collect();
    let vector: VersionVector = proposal.vector.clone();
    move |dot| vector.covers(dot) || closed.contains(&dot.writer) || watermark.covers(dot)
}
