//! What monitoring asks of this node: whether it is ready, and its figures.

use std::sync::Arc;
use std::time::Duration;

use peerage_api::members::Member;
use peerage_api::node::Status;
use peerage_mesh::Totals;
use peerage_model::guests::Inventory;
use peerage_services::apply::{ConsumerCounts, Counts, NotifyCounts};
use peerage_services::guests::PowerCounts;
use peerage_types::notice::NoticeKind;
use tokio::time::timeout;

use super::redaction::NoticeFilter;
use super::{Agent, Answer, WebStanding, members, status};

/// How long the settings may take to answer before the node counts as not ready.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// Why a node is not ready. Strangers read this, so it names nothing of the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unready {
    /// The agent was told to stop.
    #[error("the agent is stopping")]
    Stopping,
    /// What is written does not get to the disk.
    #[error("the disk does not take what is written")]
    Disk,
    /// The settings cannot be read.
    #[error("the settings do not answer")]
    Settings,
}

/// The figures of this node at one moment.
pub struct Figures {
    /// What it says of itself.
    pub status: Status,
    /// The members, as it sees them.
    pub members: Vec<Member>,
    /// What the mesh did since the agent started.
    pub mesh: Totals,
    /// With how many members there is a connection.
    pub peers: usize,
    /// How many changes of settings it took in since the agent started.
    pub changes: u64,
    /// How many documents stand in the folder for programs; `None` where it is turned off.
    pub mirror: Option<Counts>,
    /// How the consumers of this node stand.
    pub consumers: ConsumerCounts,
    /// How its notifications stand.
    pub notifications: NotifyCounts,
    /// When the certificate of its pages ends, in milliseconds since 1970; `None` where there are no
    /// pages.
    pub certificate_expires_ms: Option<u64>,
    /// The same for each certificate of the settings that this node has, by name.
    pub certificates: Vec<(String, u64)>,
    /// Its guests and engines.
    pub guests: Arc<Inventory>,
    /// How often its guests were started and stopped.
    pub power: PowerCounts,
}

impl Agent {
    /// Finds out whether this node does its work.
    ///
    /// # Errors
    /// [`Unready`].
    pub async fn readiness(&self) -> Result<(), Unready> {
        if self.node.is_stopping() {
            return Err(Unready::Stopping);
        }
        let board = self.node.notices().board();
        if board.borrow().standing().any(|(kind, _)| kind == NoticeKind::Disk) {
            return Err(Unready::Disk);
        }
        let Some(membership) = self.node.membership() else { return Ok(()) };
        match timeout(ANSWER_MAX, membership.replica.read(|_| ())).await {
            Ok(Ok(())) => Ok(()),
            _ => Err(Unready::Settings),
        }
    }

    /// The figures of this node as of now.
    ///
    /// # Errors
    /// The settings cannot be read.
    pub async fn figures(&self) -> Answer<Figures> {
        let members = members::members(&self.node);
        let certificate = match &self.web {
            WebStanding::Serving { certificate, .. } => certificate.current().await.ok(),
            WebStanding::Off | WebStanding::Failed(_) => None,
        };
        let fleet = self.certs.office().map(|office| office.fleet());
        let certificates = fleet.iter().flat_map(|fleet| {
            fleet.catalog.slots_of(fleet.me, &fleet.roster).filter_map(|slot| {
                let until_ms = fleet.catalog.record(&slot).issued.as_ref()?.leaf.until_ms;
                (!fleet.catalog.spec(&slot.name).ok()?.disable).then_some((slot.name, until_ms))
            })
        });
        let certificates = certificates.collect();
        Ok(Figures {
            certificates,
            guests: self.guests.inventory(),
            power: self.guests.power.counts(),
            status: status::status(self, NoticeFilter::default()).await?,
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
