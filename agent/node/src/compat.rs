//! The released names of methods that have been renamed. See `docs/compatibility.md`.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use peerage_crdt::sync::ProvenVector;
use peerage_crdt::{
    Actor, Dot, Edit, GcAck, GcCertificate, GcProposal, GcRejection, GcWatermark, ReplicaSnapshot,
    VersionVector,
};
use peerage_model::access::AuditStamp;
use peerage_model::node_meta::NodeMeta;
use peerage_swim::isolation::Connectivity;
use peerage_swim::liveness::{Evidence, MemberStatus};
use peerage_swim::overlay::ActiveView;
use peerage_types::id::NodeId;
use peerage_types::notice::{ActiveNotices, NoticeKind, NoticeText};
use peerage_types::skew::ClockOff;
use tokio::sync::watch::Receiver;
use tokio::time::Instant;

use crate::admission::last_membership::LastMembership;
use crate::admission::steps::{JoinProgress, Step};
use crate::backup::{Backup, BackupError, ClusterRestorePlan};
use crate::feed::{Feed, FeedEvent, FeedItem};
use crate::membership::clock_skew::ClockSkewStatus;
use crate::membership::liveness::{LivenessHandle, MemberStatuses};
use crate::membership::node_meta::NodeMetaHandle;
use crate::membership::{
    EventSink, GcCoordinator, IsolationDetector, Members, Membership, MembershipRejections,
    RejectionReport,
};
use crate::node::{Node, NodeError, OwnName, SeedReconnectResult};
use crate::notices::Notices;
use crate::replica::receipts::{PendingReceipts, Receipts};
use crate::replica::{AcknowledgedWrite, ReplicaHandle, WriteFailure};

#[doc(hidden)]
impl LastMembership {
    #[deprecated = "renamed to `was_removed`"]
    pub fn says_removed(&self, node: &NodeId) -> bool {
        self.was_removed(node)
    }
}

#[doc(hidden)]
impl JoinProgress {
    #[deprecated = "renamed to `record`"]
    pub fn take(&self, step_name: &'static str, detail: impl Into<String>) {
        self.record(step_name, detail);
    }

    #[deprecated = "renamed to `completed_steps`"]
    pub fn taken(&self) -> Option<Vec<Step>> {
        self.completed_steps()
    }
}

#[doc(hidden)]
impl Backup {
    #[deprecated = "renamed to `restore_plan`"]
    pub fn anew(&self, me: NodeId, name: &str, audit_stamp: &AuditStamp) -> ClusterRestorePlan {
        self.restore_plan(me, name, audit_stamp)
    }

    #[deprecated = "renamed to `require_undamaged`"]
    pub fn whole(self, path: &Path) -> Result<Self, BackupError> {
        self.require_undamaged(path)
    }
}

#[doc(hidden)]
impl<T: Clone + Send + Sync + 'static> Feed<T> {
    #[deprecated = "renamed to `watch_count`"]
    pub fn grown(&self) -> Receiver<u64> {
        self.watch_count()
    }

    #[deprecated = "renamed to `publish_all_lazy`"]
    pub fn hold_all(&self, items: impl IntoIterator<Item = FeedItem<T>>, at_ms: u64) {
        self.publish_all_lazy(items, at_ms);
    }

    #[deprecated = "renamed to `publish`"]
    pub fn tell(&self, item: T, at_ms: u64) {
        self.publish(item, at_ms);
    }

    #[deprecated = "renamed to `publish_all`"]
    pub fn tell_all(&self, items: impl IntoIterator<Item = T>, at_ms: u64) {
        self.publish_all(items, at_ms);
    }
}

#[doc(hidden)]
impl FeedEvent {
    #[deprecated = "renamed to `local_observation`"]
    pub fn here(kind: &'static str, name: &str, message: String) -> Self {
        Self::local_observation(kind, name, message)
    }
}

#[doc(hidden)]
impl EventSink {
    #[deprecated = "renamed to `publish_member_event`"]
    pub fn tell_of(&self, member: &str, kind: &'static str, message: String) {
        self.publish_member_event(member, kind, message);
    }
}

#[doc(hidden)]
impl GcCoordinator {
    #[deprecated = "renamed to `request_full_gc`"]
    pub fn forget_all(&self) {
        self.request_full_gc();
    }
}

#[doc(hidden)]
impl IsolationDetector {
    #[deprecated = "renamed to `connectivity`"]
    pub fn sight(&self) -> Connectivity {
        self.connectivity()
    }

    #[deprecated = "renamed to `probe_connectivity`"]
    pub async fn sight_after_asking(&self) -> Connectivity {
        self.probe_connectivity().await
    }
}

#[doc(hidden)]
impl Members {
    #[deprecated = "renamed to `watch_statuses`"]
    pub fn changing_standings(&self) -> Receiver<MemberStatuses> {
        self.watch_statuses()
    }

    #[deprecated = "renamed to `active_view`"]
    pub fn kept(&self) -> ActiveView {
        self.active_view()
    }

    #[deprecated = "renamed to `reachable_members`"]
    pub fn reached(&self) -> BTreeSet<NodeId> {
        self.reachable_members()
    }

    #[deprecated = "renamed to `status`"]
    pub fn standing(&self, node: &NodeId) -> Option<MemberStatus> {
        self.status(node)
    }

    #[deprecated = "renamed to `statuses`"]
    pub fn standings(&self) -> MemberStatuses {
        self.statuses()
    }
}

#[doc(hidden)]
impl MembershipRejections {
    #[deprecated = "renamed to `rejection_reason`"]
    pub fn of(&self, node: &NodeId) -> Option<&'static str> {
        self.rejection_reason(node)
    }

    #[deprecated = "renamed to `persistent_rejections`"]
    pub fn standing(&self) -> Vec<RejectionReport> {
        self.persistent_rejections()
    }
}

#[doc(hidden)]
impl ClockSkewStatus {
    #[deprecated = "renamed to `blocking_offset`"]
    pub fn refused(&self) -> Option<ClockOff> {
        self.blocking_offset()
    }
}

#[doc(hidden)]
impl LivenessHandle {
    #[deprecated = "renamed to `digest_mismatches`"]
    pub fn differing(&self) -> Receiver<Option<NodeId>> {
        self.digest_mismatches()
    }

    #[deprecated = "renamed to `report_evidence`"]
    pub fn evidence(&self, node: NodeId, evidence: Evidence) {
        self.report_evidence(node, evidence);
    }

    #[deprecated = "renamed to `leave`"]
    pub async fn goodbye(&self) {
        self.leave().await;
    }

    #[deprecated = "renamed to `on_peer_left`"]
    pub fn left(&self, node: NodeId) {
        self.on_peer_left(node);
    }

    #[deprecated = "renamed to `set_short_digest`"]
    pub fn mark(&self, short_digest: u32) {
        self.set_short_digest(short_digest);
    }

    #[deprecated = "renamed to `on_connected`"]
    pub fn met(&self, node: NodeId) {
        self.on_connected(node);
    }

    #[deprecated = "renamed to `statuses`"]
    pub fn standings(&self) -> Receiver<MemberStatuses> {
        self.statuses()
    }
}

#[doc(hidden)]
impl NodeMetaHandle {
    #[deprecated = "renamed to `subset_size`"]
    pub fn circle(&self) -> usize {
        self.subset_size()
    }

    #[deprecated = "renamed to `watch_subset_size`"]
    pub fn circle_changes(&self) -> Receiver<usize> {
        self.watch_subset_size()
    }

    #[deprecated = "renamed to `update`"]
    pub fn tell(&self, change: impl FnOnce(&mut NodeMeta)) {
        self.update(change);
    }
}

#[doc(hidden)]
impl Node {
    #[deprecated = "renamed to `events`"]
    pub fn happenings(&self) -> &Feed<FeedEvent> {
        self.events()
    }

    #[deprecated = "renamed to `has_duplicate_identity`"]
    pub fn has_twin(&self) -> bool {
        self.has_duplicate_identity()
    }

    #[deprecated = "renamed to `update_name_notice`"]
    pub fn look_at_name(&self) {
        self.update_name_notice();
    }

    #[deprecated = "renamed to `reconnect`"]
    pub async fn meet(&self, token: &str) -> Result<SeedReconnectResult, NodeError> {
        self.reconnect(token).await
    }

    #[deprecated = "renamed to `watch_membership`"]
    pub fn memberships(&self) -> Receiver<Option<Arc<Membership>>> {
        self.watch_membership()
    }

    #[deprecated = "renamed to `last_membership`"]
    pub fn past(&self) -> Option<Arc<LastMembership>> {
        self.last_membership()
    }

    #[deprecated = "renamed to `receive_backup_chunk`"]
    pub async fn take_part(&self, at: u64, chunk: Vec<u8>) -> Result<u64, NodeError> {
        self.receive_backup_chunk(at, chunk).await
    }
}

#[doc(hidden)]
impl OwnName {
    #[deprecated = "renamed to `display_name`"]
    pub fn shown(&self) -> String {
        self.display_name()
    }
}

#[doc(hidden)]
impl Notices {
    #[deprecated = "renamed to `record_occurrence`"]
    pub fn again(&self, kind: NoticeKind, state: NoticeText) {
        self.record_occurrence(kind, state);
    }

    #[deprecated = "renamed to `subscribe`"]
    pub fn board(&self) -> Receiver<ActiveNotices> {
        self.subscribe()
    }

    #[deprecated = "renamed to `set_silently`"]
    pub fn show(&self, kind: NoticeKind, state: Option<NoticeText>) {
        self.set_silently(kind, state);
    }

    #[deprecated = "renamed to `report_newly_affected`"]
    pub fn spreads(&self, kind: NoticeKind, text: String) {
        self.report_newly_affected(kind, text);
    }
}

#[doc(hidden)]
impl ReplicaHandle {
    #[deprecated = "renamed to `merge_peer_vector`"]
    pub async fn absorb(&self, peer_vector: ProvenVector) -> Result<bool, WriteFailure> {
        self.merge_peer_vector(peer_vector).await
    }

    #[deprecated = "renamed to `add_gc_certificates`"]
    pub async fn add(&self, certificates: Vec<GcCertificate>) -> Result<bool, WriteFailure> {
        self.add_gc_certificates(certificates).await
    }

    #[deprecated = "renamed to `ack_gc_proposal`"]
    pub async fn agree(
        &self,
        proposal: GcProposal,
    ) -> Result<Result<GcAck, GcRejection>, WriteFailure> {
        self.ack_gc_proposal(proposal).await
    }

    #[deprecated = "renamed to `apply_snapshot`"]
    pub async fn take_over(&self, snapshot: ReplicaSnapshot) -> Result<(), WriteFailure> {
        self.apply_snapshot(snapshot).await
    }

    #[deprecated = "renamed to `wait_for_sync_turn`"]
    pub async fn until_turn_of(&self, peer: NodeId) -> bool {
        self.wait_for_sync_turn(peer).await
    }

    #[deprecated = "renamed to `write_unchecked`"]
    pub async fn write_by_any_clock(
        &self,
        path: peerage_crdt::Path,
        edit: Edit,
        actor: Actor,
        receipt: bool,
    ) -> Result<AcknowledgedWrite, WriteFailure> {
        self.write_unchecked(path, edit, actor, receipt).await
    }
}

#[doc(hidden)]
impl PendingReceipts {
    #[deprecated = "renamed to `wait_for_confirmations`"]
    pub async fn until(
        &self,
        deadline: Instant,
        is_enough: impl Fn(&BTreeSet<NodeId>) -> bool,
    ) -> BTreeSet<NodeId> {
        self.wait_for_confirmations(deadline, is_enough).await
    }
}

#[doc(hidden)]
impl Receipts {
    #[deprecated = "renamed to `has_waiters`"]
    pub fn are_awaited(&self) -> bool {
        self.has_waiters()
    }

    #[deprecated = "renamed to `is_last_matching_digest`"]
    pub fn knows_agreement(&self, digest: &[u8]) -> bool {
        self.is_last_matching_digest(digest)
    }

    #[deprecated = "renamed to `record`"]
    pub fn note(&self, node: NodeId, dots: impl IntoIterator<Item = Dot>) {
        self.record(node, dots);
    }

    #[deprecated = "renamed to `record_matching_digest`"]
    pub fn note_agreement(&self, digest: &[u8]) {
        self.record_matching_digest(digest);
    }

    #[deprecated = "renamed to `record_vector`"]
    pub fn note_vector(&self, node: NodeId, vector: &VersionVector, floor: &GcWatermark) {
        self.record_vector(node, vector, floor);
    }
}

/// Keeps its input only with this crate's feature `test-util`, which a facade cannot see in `cfg`.
#[cfg(feature = "test-util")]
#[doc(hidden)]
#[macro_export]
macro_rules! if_test_util {
    ($($item:item)*) => { $($item)* };
}

#[cfg(not(feature = "test-util"))]
#[doc(hidden)]
#[macro_export]
macro_rules! if_test_util {
    ($($item:item)*) => {};
}
