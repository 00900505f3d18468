//! The released names of methods that have been renamed. See `docs/compatibility.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use peerage_types::id::NodeId;
use peerage_types::time::Now;
use serde_json::Value;

use crate::gc_watermark::GcVersion;
use crate::pipeline::{Pacing, PipelineAction, PushBatcher, WritePipeline};
use crate::sync::{ProvenVector, SyncFrame, SyncSummary};
use crate::sync_trigger::{ConnectSyncTrigger, DigestMismatches, PeerConnected, SyncTarget};
use crate::{
    AuditScope, Change, ChangeError, Commit, Document, Dot, Edit, Field, GcAck, GcCertificate,
    GcProposal, GcRejection, GcWatermark, Membership, Outputs, Path, PendingConfirm, QuotaUsage,
    Replica, ReplicaSnapshot, Resync, SignedChange, SignedHead, UndoPlan, UnverifiedHeader,
    VersionVector, WriteError, Writer,
};

#[doc(hidden)]
impl AuditScope {
    #[deprecated = "renamed to `with_signers`"]
    #[must_use]
    pub fn and_all_of(self, others: BTreeSet<NodeId>) -> Self {
        self.with_signers(others)
    }

    #[deprecated = "renamed to `undo_edits`"]
    pub fn edits(
        &self,
        replica: &Replica,
        below: Option<&Path>,
        reserved_changes: usize,
    ) -> Vec<(Path, Edit)> {
        self.undo_edits(replica, below, reserved_changes)
    }

    #[deprecated = "renamed to `contains`"]
    pub fn include(&self, dot: &Dot) -> bool {
        self.contains(dot)
    }

    #[deprecated = "renamed to `undo_plans`"]
    pub fn undoing<'r>(
        &self,
        replica: &'r Replica,
        below: Option<&Path>,
    ) -> impl Iterator<Item = (&'r Path, UndoPlan)> {
        self.undo_plans(replica, below)
    }
}

#[doc(hidden)]
impl Change {
    #[deprecated = "renamed to `omitted_fields`"]
    pub fn left_out(&self) -> impl Iterator<Item = &Field> {
        self.omitted_fields()
    }

    #[deprecated = "renamed to `expired_trial`"]
    pub fn over_at(&self, now_ms: u64) -> Option<&PendingConfirm> {
        self.expired_trial(now_ms)
    }

    #[deprecated = "renamed to `touched_fields`"]
    pub fn touched(&self) -> impl Iterator<Item = &Field> {
        self.touched_fields()
    }
}

#[doc(hidden)]
impl Document {
    #[deprecated = "renamed to `confirmation_values`"]
    pub fn confirming(&self) -> BTreeMap<Field, Option<Value>> {
        self.confirmation_values()
    }

    #[deprecated = "renamed to `is_expired_trial`"]
    pub fn is_over(&self, change: &SignedChange) -> bool {
        self.is_expired_trial(change)
    }

    #[deprecated = "renamed to `quoted_changes`"]
    pub fn quoted<'d>(&'d self, field: &'d str) -> impl Iterator<Item = &'d SignedChange> {
        self.quoted_changes(field)
    }
}

#[doc(hidden)]
impl GcAck {
    #[deprecated = "renamed to `is_valid_for`"]
    pub fn is_of(&self, member: &NodeId, proposal: &GcProposal) -> bool {
        self.is_valid_for(member, proposal)
    }
}

#[doc(hidden)]
impl GcCertificate {
    #[deprecated = "renamed to `is_unanimous`"]
    pub fn is_by_all<'a>(&self, me: &NodeId, others: impl IntoIterator<Item = &'a NodeId>) -> bool {
        self.is_unanimous(me, others)
    }
}

#[doc(hidden)]
impl GcWatermark {
    #[deprecated = "renamed to `closed_count`"]
    pub fn closed(&self) -> usize {
        self.closed_count()
    }

    #[deprecated = "renamed to `recent_rounds`"]
    pub fn latest(&self) -> &[GcCertificate] {
        self.recent_rounds()
    }

    #[deprecated = "renamed to `version`"]
    pub fn mark(&self) -> GcVersion {
        self.version()
    }

    #[deprecated = "renamed to `descends_from`"]
    pub fn rests_on(&self, id: u64) -> bool {
        self.descends_from(id)
    }

    #[deprecated = "renamed to `with_round`"]
    #[must_use]
    pub fn with(&self, certificate: &GcCertificate) -> Self {
        self.with_round(certificate)
    }
}

#[doc(hidden)]
impl Membership {
    #[deprecated = "renamed to `fingerprint`"]
    pub fn mark(&self) -> u64 {
        self.fingerprint()
    }
}

#[doc(hidden)]
impl QuotaUsage {
    #[deprecated = "renamed to `nearly_full_warning`"]
    pub fn shortage(&self, is_active: bool) -> Option<String> {
        self.nearly_full_warning(is_active)
    }
}

#[doc(hidden)]
impl Replica {
    #[deprecated = "renamed to `apply_gc`"]
    pub fn add(&mut self, certificate: &GcCertificate) -> Option<Outputs> {
        self.apply_gc(certificate)
    }

    #[deprecated = "renamed to `ack_gc`"]
    pub fn agree(&mut self, proposal: &GcProposal) -> Result<GcAck, GcRejection> {
        self.ack_gc(proposal)
    }

    #[deprecated = "renamed to `gc_round_count`"]
    pub fn agreements(&self) -> u64 {
        self.gc_round_count()
    }

    #[deprecated = "renamed to `content_fingerprint`"]
    pub fn contents(&self) -> u64 {
        self.content_fingerprint()
    }

    #[deprecated = "renamed to `differing_changes`"]
    pub fn differing(&self, theirs: &[u64], salt: u64, seen: &VersionVector) -> Vec<SignedChange> {
        self.differing_changes(theirs, salt, seen)
    }

    #[deprecated = "renamed to `gc_watermark`"]
    pub fn floor(&self) -> &GcWatermark {
        self.gc_watermark()
    }

    #[deprecated = "renamed to `has_lost_acked_changes`"]
    pub fn has_lost(&self, certificate: &GcCertificate) -> bool {
        self.has_lost_acked_changes(certificate)
    }

    #[deprecated = "renamed to `snapshot`"]
    pub fn holdings(&self) -> ReplicaSnapshot {
        self.snapshot()
    }

    #[deprecated = "renamed to `is_durable`"]
    pub fn keeps(&self, dot: &Dot) -> bool {
        self.is_durable(dot)
    }

    #[deprecated = "renamed to `stored_documents`"]
    pub fn kept_documents(&self, prefix: &str) -> impl Iterator<Item = (&Path, &Document)> {
        self.stored_documents(prefix)
    }

    #[deprecated = "renamed to `bucket_fingerprints`"]
    pub fn parts(&self, salt: u64) -> Vec<u64> {
        self.bucket_fingerprints(salt)
    }

    #[deprecated = "renamed to `propose_gc`"]
    pub fn proposal(
        &self,
        members: &Membership,
        earlier_vector: &VersionVector,
        active_writers: &BTreeSet<Writer>,
        ignore_retention: bool,
        now: Now,
    ) -> Option<GcProposal> {
        self.propose_gc(members, earlier_vector, active_writers, ignore_retention, now)
    }

    #[deprecated = "renamed to `resync_from`"]
    #[must_use]
    pub fn returned(&self, snapshot: ReplicaSnapshot, now: Now) -> Resync {
        self.resync_from(snapshot, now)
    }

    #[deprecated = "renamed to `usage`"]
    pub fn room(&self) -> QuotaUsage {
        self.usage()
    }

    #[deprecated = "renamed to `shared_gc_watermark`"]
    pub fn shared_floor(&self) -> Arc<GcWatermark> {
        self.shared_gc_watermark()
    }

    #[deprecated = "renamed to `equivocators`"]
    pub fn signed_twice(&self) -> &BTreeMap<NodeId, u64> {
        self.equivocators()
    }

    #[deprecated = "renamed to `stored_gc_watermark`"]
    pub fn stored_floor(&self) -> &GcWatermark {
        self.stored_gc_watermark()
    }

    #[deprecated = "renamed to `notify_overdue`"]
    pub fn tell_overdue(&mut self, now: Now) -> Outputs {
        self.notify_overdue(now)
    }

    #[deprecated = "renamed to `unnotified_records`"]
    pub fn untold_records(&self) -> impl Iterator<Item = &Path> + Clone {
        self.unnotified_records()
    }

    #[deprecated = "renamed to `with_signed_heads`"]
    #[must_use]
    pub fn with_tallies(self, heads: impl IntoIterator<Item = SignedHead>) -> Self {
        self.with_signed_heads(heads)
    }
}

#[doc(hidden)]
impl ReplicaSnapshot {
    #[deprecated = "renamed to `is_complete`"]
    pub fn is_whole(&self) -> bool {
        self.is_complete()
    }
}

#[doc(hidden)]
impl SignedChange {
    #[deprecated = "renamed to `decode_trusted`"]
    pub fn trust(bytes: Arc<[u8]>) -> Result<Self, ChangeError> {
        Self::decode_trusted(bytes)
    }

    #[deprecated = "renamed to `omittable_bytes`"]
    pub fn weight(&self, field: &Field) -> usize {
        self.omittable_bytes(field)
    }
}

#[doc(hidden)]
impl UnverifiedHeader {
    #[deprecated = "renamed to `peek`"]
    pub fn at(bytes: &[u8]) -> Option<Self> {
        Self::peek(bytes)
    }
}

#[doc(hidden)]
impl Pacing {
    #[deprecated = "renamed to `start_time`"]
    pub fn until(&self, since: Duration, is_silent: bool) -> Duration {
        self.start_time(since, is_silent)
    }
}

#[doc(hidden)]
impl PushBatcher {
    #[deprecated = "renamed to `disable_batching`"]
    pub fn end_waiting(&mut self) {
        self.disable_batching();
    }

    #[deprecated = "renamed to `note_peer_push`"]
    pub fn note_company(&mut self, member: NodeId) {
        self.note_peer_push(member);
    }
}

#[doc(hidden)]
impl<R> WritePipeline<R> {
    #[deprecated = "renamed to `apply_gc`"]
    pub fn add(&mut self, certificate: &GcCertificate) -> bool {
        self.apply_gc(certificate)
    }

    #[deprecated = "renamed to `ack_gc`"]
    pub fn agree(&mut self, proposal: &GcProposal) -> Result<GcAck, GcRejection> {
        self.ack_gc(proposal)
    }

    #[deprecated = "renamed to `reply_after_commit`"]
    pub fn answer_after_commit(&mut self, reply: R) {
        self.reply_after_commit(reply);
    }

    #[deprecated = "renamed to `release_or_hold_read_reply`"]
    #[must_use]
    pub fn answer_read(&mut self, reply: R) -> Option<R> {
        self.release_or_hold_read_reply(reply)
    }

    #[deprecated = "renamed to `commit_in_flight`"]
    pub fn committing(&self) -> Option<&Commit> {
        self.commit_in_flight()
    }

    #[deprecated = "renamed to `poll`"]
    pub fn proceed(&mut self) -> Option<PipelineAction<R>> {
        self.poll()
    }

    #[deprecated = "renamed to `remaining_capacity`"]
    pub fn room(&self) -> usize {
        self.remaining_capacity()
    }

    #[deprecated = "renamed to `request_resync`"]
    pub fn take_over(&mut self, snapshot: ReplicaSnapshot, now: Now, reply: R) {
        self.request_resync(snapshot, now, reply);
    }

    #[deprecated = "renamed to `take_early_notifications`"]
    pub fn tell_early(&mut self) -> Vec<SignedChange> {
        self.take_early_notifications()
    }

    #[deprecated = "renamed to `notify_overdue`"]
    pub fn tell_overdue(&mut self, now: Now) -> &[SignedChange] {
        self.notify_overdue(now)
    }

    #[deprecated = "renamed to `write_equivocation_evidence`"]
    pub fn testify(&mut self, incarnation: impl FnMut() -> u64, now: Now) -> Vec<WriteError> {
        self.write_equivocation_evidence(incarnation, now)
    }

    #[deprecated = "renamed to `drain_push_batch`"]
    pub fn unbundle(&self, batcher: &mut PushBatcher, now: Duration) -> Vec<SignedChange> {
        self.drain_push_batch(batcher, now)
    }
}

#[doc(hidden)]
impl ProvenVector {
    #[deprecated = "renamed to `fits_one_fragment`"]
    pub fn is_one_part(&self) -> bool {
        self.fits_one_fragment()
    }
}

#[doc(hidden)]
impl SyncFrame {
    #[deprecated = "renamed to `with_fragments`"]
    pub fn with(self, parts: Vec<ProvenVector>) -> Self {
        self.with_fragments(parts)
    }
}

#[doc(hidden)]
impl SyncSummary {
    #[deprecated = "renamed to `should_compare_buckets`"]
    pub fn compares_with(&self, other: &Self) -> bool {
        self.should_compare_buckets(other)
    }

    #[deprecated = "renamed to `should_repair_buckets`"]
    pub fn repairs_parts(&self, other: &Self) -> bool {
        self.should_repair_buckets(other)
    }
}

#[doc(hidden)]
impl ConnectSyncTrigger {
    #[deprecated = "renamed to `on_connection_lost`"]
    pub fn broke(&mut self, peer: NodeId) {
        self.on_connection_lost(peer);
    }

    #[deprecated = "renamed to `on_connected`"]
    pub fn meet(&mut self, value: PeerConnected) -> bool {
        self.on_connected(value)
    }
}

#[doc(hidden)]
impl DigestMismatches {
    #[deprecated = "renamed to `record_match`"]
    pub fn agreed(&mut self, now: Duration, peer: Option<NodeId>) {
        self.record_match(now, peer);
    }

    #[deprecated = "renamed to `record_mismatch`"]
    pub fn differs(&mut self, now: Duration, peer: NodeId, theirs: &[u8], ours: &[u8]) {
        self.record_mismatch(now, peer, theirs, ours);
    }

    #[deprecated = "renamed to `poll`"]
    pub fn due(&mut self, now: Duration, ours: &[u8], can_start: bool) -> Option<SyncTarget> {
        self.poll(now, ours, can_start)
    }
}
