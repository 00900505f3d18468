//! The readiness check and the metrics snapshot of this node.

use std::sync::Arc;
use std::time::Duration;

use peerage_api::ApiResult;
use peerage_api::cluster::members::Member;
use peerage_api::cluster::node::Status;
use peerage_apply::{ConsumerCounts, MirrorCounts, NotifyCounts};
use peerage_guests::PowerCounts;
use peerage_inventory::Inventory;
use peerage_mesh::Totals;
use peerage_types::notice::NoticeTopic;
use tokio::time::timeout;

use crate::api::cluster::status;
use crate::api::redaction::NoticeFilter;
use crate::api::{Agent, WebStatus, members};

/// Timeout for the readiness check's read of the settings. If the read takes longer, the node is
/// reported as not ready.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a node is not ready. Unauthenticated clients see this, so it reveals no details of the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotReadyError {
    /// The agent is shutting down.
    #[error("the agent is stopping")]
    Stopping,
    /// Writes to the disk fail.
    #[error("writing to the disk fails")]
    Disk,
    /// The settings cannot be read.
    #[error("the settings store does not respond")]
    Settings,
}

/// A snapshot of this node's metrics.
pub struct MetricsSnapshot {
    /// The node's status.
    pub status: Status,
    /// The members, as this node sees them.
    pub members: Vec<Member>,
    /// Mesh counters since the agent started.
    pub mesh: Totals,
    /// Number of connected members.
    pub peers: usize,
    /// Number of settings changes applied since the agent started.
    pub changes: u64,
    /// Document counts of the mirror directory, or `None` if it is disabled.
    pub mirror: Option<MirrorCounts>,
    /// Status counts of the consumers of settings on this node, such as hooks and templates.
    pub consumers: ConsumerCounts,
    /// Status counts of this node's notifications.
    pub notifications: NotifyCounts,
    /// Expiry of the web UI certificate, in Unix milliseconds. `None` if the web UI is not served.
    pub certificate_expires_ms: Option<u64>,
    /// Name and expiry of each managed certificate on this node.
    pub certificates: Vec<(String, u64)>,
    /// This node's guests and engines.
    pub guests: Arc<Inventory>,
    /// Counters of guest power actions.
    pub power: PowerCounts,
}

impl Agent {
    /// Checks whether this node is ready to serve requests.
    ///
    /// # Errors
    /// [`NotReadyError`].
    pub async fn readiness(&self) -> Result<(), NotReadyError> {
        if self.node.is_stopping() {
            return Err(NotReadyError::Stopping);
        }
        let board = self.node.notices().subscribe();
        if board.borrow().active().any(|(topic, _)| topic == NoticeTopic::Disk) {
            return Err(NotReadyError::Disk);
        }
        let Some(membership) = self.node.membership() else { return Ok(()) };
        match timeout(READ_TIMEOUT, membership.replica.read(|_| ())).await {
            Ok(Ok(())) => Ok(()),
            _ => Err(NotReadyError::Settings),
        }
    }

    /// Collects this node's current metrics.
    ///
    /// # Errors
    /// The settings cannot be read.
    pub async fn metrics(&self) -> ApiResult<MetricsSnapshot> {
        let members = members::list_members(&self.node);
        let certificate = match &self.web {
            WebStatus::Serving { certificate, .. } => certificate.current().await.ok(),
            WebStatus::Off | WebStatus::Failed(_) => None,
        };
        let fleet = self.certs.context().map(|office| office.fleet());
        let certificates = fleet.iter().flat_map(|fleet| {
            fleet.catalog.slots_of(fleet.me, &fleet.roster).filter_map(|slot| {
                let until_ms = fleet.catalog.record(&slot).issued.as_ref()?.leaf.until_ms;
                (!fleet.catalog.spec(&slot.name).ok()?.disable).then_some((slot.name, until_ms))
            })
        });
        let certificates = certificates.collect();
        Ok(MetricsSnapshot {
            certificates,
            guests: self.guests.inventory(),
            power: self.guests.power.counts(),
            status: status::collect_node_status(self, NoticeFilter::default()).await?,
            members,
            mesh: self.node.mesh().totals(),
            peers: self.node.mesh().peers().len(),
            changes: self.node.changes().count(),
            mirror: self.programs.mirror_counts(),
            consumers: self.programs.consumer_counts(),
            notifications: self.programs.notify_counts(),
            certificate_expires_ms: certificate.map(|certificate| certificate.expires_ms),
        })
    }
}
