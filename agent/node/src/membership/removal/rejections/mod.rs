//! Tracks members that reject this node's membership with valid evidence.
//!
//! This node may have been admitted by a node that had already been removed without knowing it.
//! Members that learned of the removal first do not accept the admission, and only the operator can
//! fix that. Usually, though, the admission is still propagating, so a rejection is reported only
//! once it has persisted, and the rejecting node is redialled until it accepts. This node never
//! gives up its data or membership by itself.

mod messages;
mod table;

use std::sync::Arc;
use std::time::Duration;

use peerage_cluster::wire::RefusalCode;
use peerage_mesh::{DialError, Mesh};
use peerage_monitor_proto::node_meta::OBJECTORS_MAX;
use peerage_types::backoff::Backoff;
use peerage_types::id::NodeId;
use peerage_types::notice::{NoticeText, NoticeTopic};
use tokio::time::sleep;

pub use self::messages::RejectionReport;
use self::messages::describe_rejection;
pub use self::table::MembershipRejectionReason;
use self::table::RejectionTable;
use crate::membership::members::Members;
use crate::membership::node_meta::NodeMetaHandle;
use crate::membership::tasks::Tasks;
use crate::notices::Notices;

/// Backoff for redialling a rejecting node.
const REDIAL_BACKOFF: Backoff = Backoff::new(Duration::from_secs(4), Duration::from_secs(60));

/// Rejections of this node's membership. Redials the rejecting nodes, and reports persistent
/// rejections to the operator and the other members.
#[derive(Clone)]
pub struct MembershipRejections {
    table: Arc<RejectionTable>,
    members: Members,
    mesh: Mesh,
    notices: Notices,
    node_meta: NodeMetaHandle,
    tasks: Tasks,
}

impl MembershipRejections {
    pub(crate) fn new(
        members: Members,
        mesh: Mesh,
        notices: Notices,
        node_meta: NodeMetaHandle,
        tasks: Tasks,
    ) -> Self {
        Self { table: Arc::default(), members, mesh, notices, node_meta, tasks }
    }

    /// Records that a dialled node does not consider this node a member.
    pub(crate) fn record_rejection(&self, by: NodeId, reason: MembershipRejectionReason) {
        if self.table.record_rejection(by, reason) {
            self.tasks.spawn(self.clone().redial_until_accepted(by));
        }
    }

    pub(crate) fn contains(&self, by: &NodeId) -> bool {
        self.table.contains(by)
    }

    /// Returns a report for each rejection that has lasted long enough to be shown to the operator.
    pub fn persistent_rejections(&self) -> Vec<RejectionReport> {
        let roster = self.members.roster();
        let by_reason = self.table.reported_rejections();
        by_reason.iter().map(|(reason, by)| describe_rejection(&roster, *reason, by)).collect()
    }

    /// Returns why `node` rejects this node's membership, if it does.
    pub fn rejection_reason(&self, node: &NodeId) -> Option<&'static str> {
        self.table.reported_reason(node).map(|reason| match reason {
            MembershipRejectionReason::AdmittedBy(_) => {
                "it does not accept this node as a member (see `peerage status`)"
            }
            MembershipRejectionReason::MutualRemoval { .. } => {
                "it is running, but considers this node removed (see `peerage status`)"
            }
        })
    }

    /// Redials a rejecting node until it accepts this node or its rejection is no longer relevant.
    async fn redial_until_accepted(self, by: NodeId) {
        for attempt in 0.. {
            sleep(REDIAL_BACKOFF.wait(attempt)).await;
            if self.is_rejection_over(by).await {
                self.table.remove(&by);
                return self.publish_rejections();
            }
            if self.table.mark_reported_if_persistent(&by).is_some() {
                self.publish_rejections();
            }
        }
    }

    /// Returns whether a rejection has ended or no longer matters. Dials the node to find out.
    async fn is_rejection_over(&self, by: NodeId) -> bool {
        // A void admission matters while the rejecting node is a member, and a mutual removal while
        // it is not.
        let is_member = self.members.roster().is_current(&by);
        let is_void_admission =
            matches!(self.table.reason(&by), Some(MembershipRejectionReason::AdmittedBy(_)));
        let still_matters = if is_void_admission { is_member } else { !is_member };
        if !still_matters || self.mesh.is_connected(by) {
            return true;
        }
        match self.mesh.connect(by).await {
            // The dial succeeded, or the rejecting host has a new identity.
            Ok(()) | Err(DialError::WrongKey { is_self: false, .. }) => true,
            // If the node rejects this one again, the gate records that.
            Err(DialError::Refused(refusal)) => has_left_cluster(refusal.code),
            Err(_) => false,
        }
    }

    /// Updates the notice about rejections. Also lists the nodes that consider this one removed in
    /// its metadata, so that the other members on this side dial them too.
    fn publish_rejections(&self) {
        let reports = self.persistent_rejections();
        // The grade is the number of distinct reasons, so each reason is announced once, however
        // many nodes report it later.
        let grade = u8::try_from(reports.len()).unwrap_or(u8::MAX);
        let messages = Vec::from_iter(reports.iter().map(|report| report.message.as_str()));
        let hints = Vec::from_iter(reports.iter().map(|report| report.hint.as_str()));
        let state = NoticeText::new(messages.join("; "), hints.join("; ")).grade(grade);
        self.notices.set(NoticeTopic::Contested, (grade > 0).then_some(state));
        let mut objectors = self.table.mutually_removed_nodes();
        objectors.truncate(OBJECTORS_MAX);
        self.node_meta.update(|own| own.objectors = objectors);
    }
}

/// Whether this refusal code means that the node has left the cluster: it is standalone or in
/// another one.
pub(crate) fn has_left_cluster(code: RefusalCode) -> bool {
    matches!(code, RefusalCode::Standalone | RefusalCode::WrongDataCenter)
}
