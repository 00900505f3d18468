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
    /// `before` is this node's durable vector from a few seconds ago, because newer changes may not
    /// have reached every member. `writing` lists the writers that members report as still in use.
    /// Tombstones expire by the same limits as history, or regardless of age if `all` is set.
    pub fn propose_gc(
        &self,
        members: &Membership,
        earlier_vector: &VersionVector,
        active_writers: &BTreeSet<Writer>,
        ignore_retention: bool,
        now: Now,
    ) -> Option<GcProposal> {
        let age_ms = self.limits.history_age.as_millis() as u64;
        let (keep, before_ms) = match ignore_retention {
            true => (0, u64::MAX),
            false => (self.limits.history_changes, now.wall_ms.saturating_sub(age_ms)),
        };
        if self.watermark.version() != self.stored_watermark.version() {
            return None;
        }
        let recent_ms = now.wall_ms.saturating_sub(age_ms)..now.wall_ms.saturating_add(age_ms);
        let closes = self.closable_writers(members, earlier_vector, active_writers, &recent_ms);
        let closed: BTreeSet<&Writer> = closes.iter().map(|closing| &closing.writer).collect();
        let open = earlier_vector
            .iter()
            .filter(|(writer, seq)| !closed.contains(writer) && self.durable.seen(writer) >= **seq);
        let named = open.take(OPEN_WRITERS_MAX);
        let vector =
            VersionVector::from(named.map(|(writer, seq)| (*writer, *seq)).collect::<Vec<_>>());
        let after = self.watermark.version().id;
        let members = members.fingerprint();
        let mut proposal = GcProposal { after, vector, closes, forgets: vec![], members };
        let is_stable = coverage_after_round(self.watermark.clone(), &proposal);
        let mut forgets = Vec::new();
        for document in self.documents.values().filter(|document| document.sizes().markers > 0) {
            let tombstones = document.tombstone_view();
            let old = tombstones.expired_tombstones(keep, before_ms).into_iter();
            forgets.extend(
                old.filter(|tombstone| tombstones.can_drop(tombstone, &is_stable)).map(|m| m.dot),
            );
            if forgets.len() >= TOMBSTONES_MAX {
                forgets.truncate(TOMBSTONES_MAX);
                break;
            }
        }
        proposal.forgets = forgets;
        (!proposal.closes.is_empty() || !proposal.forgets.is_empty()).then_some(proposal)
    }

    /// Returns the writers that appear inactive and can be closed by a GC round: all writers of
    /// former members, and all but the latest writer of each current member.
    ///
    /// A node without a member record might be new, with its record still in transit. Its writers
    /// qualify only if their last write is outside `lately` (Unix milliseconds).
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
                let in_use = active_writers.iter().chain(&self.writer);
                let in_use: Vec<Writer> = in_use.filter(|w| w.node == node).copied().collect();
                match in_use.is_empty() {
                    true => {
                        let latest = writers
                            .iter()
                            .copied()
                            .max_by_key(|writer| self.last_write_time(writer));
                        latest.map(|latest| writers.remove(&latest));
                    }
                    false => writers.retain(|writer| !in_use.contains(writer)),
                }
            } else if members.objecting.contains(&node) {
                continue;
            } else if !members.ended.contains(&node) {
                writers.retain(|writer| {
                    !self
                        .last_write_time(writer)
                        .is_some_and(|at| recent_ms.contains(&at.wall_ms()))
                });
            }
            let resting = writers
                .into_iter()
                .filter(|writer| earlier_vector.seen(writer) == self.durable.seen(writer));
            closes.extend(resting.filter_map(|writer| self.closing_summary(writer)));
        }

        let mut beyond = 0;
        let fitting = closes.into_iter().take_while(|closing| {
            beyond += closing.beyond.len();
            beyond <= AFTER_GAP_TOTAL_MAX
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
        let all = Dot { writer, seq: 0 }..=Dot { writer, seq: u64::MAX };
        if self.undurable.range(all).next().is_some() {
            return None;
        }
        let seen = self.vector.seen(&writer);
        let beyond = (Bound::Excluded(seen), Bound::Unbounded);
        let beyond = self.log.get(&writer).into_iter().flat_map(|log| log.range(beyond));
        let beyond: Vec<u64> = beyond.map(|(seq, _)| *seq).take(AFTER_GAP_MAX + 1).collect();
        (beyond.len() <= AFTER_GAP_MAX).then_some(ClosedWriter { writer, seen, beyond })
    }

    /// Signs an acknowledgement of a GC proposal. The round is applied once all members have
    /// acknowledged it.
    ///
    /// # Errors
    /// [`GcRejection`] if this node rejects the proposal.
    pub fn ack_gc(&mut self, proposal: &GcProposal) -> Result<GcAck, GcRejection> {
        self.gc_rejection(proposal).map_or(Ok(()), Err)?;
        self.gc_rounds += 1;
        Ok(GcAck::sign(proposal, &self.key))
    }

    /// Returns why this node rejects a GC proposal, or `None` if it accepts it.
    fn gc_rejection(&self, proposal: &GcProposal) -> Option<GcRejection> {
        let in_use = proposal.closes.iter().find(|closing| Some(closing.writer) == self.writer);
        if let Some(closing) = in_use {
            return Some(GcRejection::Writes(closing.writer));
        }
        let holds = self.watermark.descends_from(proposal.after) && self.matches_proposal(proposal);
        (!holds).then_some(GcRejection::Differs)
    }

    /// Returns whether this node has lost data: it acknowledged this GC round, but now lacks
    /// changes that the round covers. Having additional changes does not count.
    pub fn has_lost_acked_changes(&self, certificate: &GcCertificate) -> bool {
        let me = self.node_id();
        let own = certificate.consents.iter().find(|(member, _)| *member == me);
        own.is_some_and(|(_, ack)| ack.is_valid_for(&me, &certificate.cut))
            && self.lacks_changes_in_proposal(&certificate.cut)
    }

    fn lacks_changes_in_proposal(&self, proposal: &GcProposal) -> bool {
        let has_open =
            proposal.vector.iter().all(|(writer, seq)| self.has_stored_up_to(writer, *seq));
        !has_open
            || !proposal.closes.iter().all(|&ClosedWriter { writer, seen, ref beyond, .. }| {
                self.has_stored_up_to(&writer, seen)
                    && beyond.iter().all(|&seq| self.knows(&Dot { writer, seq }))
            })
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
        if self.gc_rejection(proposal).is_some() {
            return None;
        }
        self.gc_rounds += 1;
        self.watermark = Arc::new(self.watermark.with_round(certificate));
        let mut outputs = Outputs::default();
        for ClosedWriter { writer, .. } in &proposal.closes {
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
        let reserved = tombstone.path.is_reserved();
        self.record_evictions(reserved, before, after, &dropped, &mut outputs.commit);
    }

    /// Trims causal contexts below the GC watermark, so that later writes reference fewer changes,
    /// and drops empty documents.
    pub(crate) fn trim_stable_state(&mut self) {
        let watermark = self.watermark.clone();
        if watermark.version().cuts == 0 {
            return;
        }
        self.documents
            .values_mut()
            .for_each(|document| document.trim_causal_context(&|dot| watermark.covers(dot)));
        self.documents.retain(|_, document| !document.is_empty());
        self.removed.retain(|path| self.documents.contains_key(path));
    }
}

/// Returns a predicate for whether a dot is covered by `floor` once `cut` is applied.
fn coverage_after_round(
    watermark: Arc<GcWatermark>,
    proposal: &GcProposal,
) -> impl Fn(&Dot) -> bool + use<> {
    let closed: BTreeSet<Writer> = proposal.closes.iter().map(|closing| closing.writer).collect();
    let vector: VersionVector = proposal.vector.clone();
    move |dot| vector.covers(dot) || closed.contains(&dot.writer) || watermark.covers(dot)
}
