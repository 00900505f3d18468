//! The readiness check and the metrics snapshot of this node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use peerage_access_proto::{Caller, Process};
use peerage_api::ApiResult;
use peerage_api::cluster::members::Member;
use peerage_api::cluster::node::Status;
use peerage_api::guests::Guest;
use peerage_api::guests::backups::VmCoverage;
use peerage_api::target::Target;
use peerage_apply::{ConsumerCounts, MirrorCounts, NotifyCounts};
use peerage_guests::PowerCounts;
use peerage_inventory::Inventory;
use peerage_mesh::Totals;
use peerage_types::notice::NoticeTopic;
use tokio::time::timeout;

use crate::api::cluster::status;
use crate::api::failure::bad_request;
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
    /// This node's VMs, and the containers that peerage manages.
    pub managed_guests: Vec<GuestMetrics>,
    /// Counters of guest power actions.
    pub power: PowerCounts,
}

/// A guest of this node, with the state of its backups.
pub struct GuestMetrics {
    /// The guest's name. Its UUID if another guest of this node has that name too.
    pub label: String,
    /// The guest.
    pub guest: Guest,
    /// Its backups, as the records have them. `None` on a standalone node.
    pub backups: Option<VmCoverage>,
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
            managed_guests: self.guest_metrics().await?,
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

    /// Each node exports only its own guests, so the cost does not grow with the cluster.
    async fn guest_metrics(&self) -> ApiResult<Vec<GuestMetrics>> {
        if !self.guests.inventory().guests.iter().any(|guest| guest.is_manageable()) {
            return Ok(Vec::new());
        }
        // The samples are filtered for each reader.
        let root = Process { uid: 0, gid: 0, user: None, groups: Vec::new(), session: None };
        let root = Caller::Process(root);
        let own_id = self.id();
        let target = Target::of_guests(&format!("node:{own_id}")).map_err(bad_request)?;
        let hosts = self.fetch_guest_tree(&root, &target).await;
        let mut guests: Vec<Guest> = hosts.into_iter().flat_map(|host| host.guests).collect();
        guests.retain(|guest| guest.is_manageable() && guest.node_id == own_id);

        let mut backups = BTreeMap::new();
        if self.node.membership().is_some() {
            for vm in self.assess_backups(&root, guests.clone(), Vec::new()).await? {
                backups.insert(vm.uuid.to_string(), vm);
            }
        }
        let mut metrics = Vec::new();
        for guest in &guests {
            let has_namesake =
                guests.iter().any(|other| other.name == guest.name && other.key != guest.key);
            metrics.push(GuestMetrics {
                label: if has_namesake { guest.key.clone() } else { guest.name.clone() },
                guest: guest.clone(),
                backups: backups.remove(&guest.key),
            });
        }
        Ok(metrics)
    }
}
