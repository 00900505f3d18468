//! The tasks of a cluster member, from its join or startup until it leaves or is removed.
//!
//! The replica, the failure detector and the node metadata each own their state, and are connected
//! by channels that never block an owner. The mesh delivers datagrams, messages, frames and
//! sessions. The tasks here only move data between these owners, and each takes just the handles
//! that it uses. `start` wires them up.

mod active_view;
mod addresses;
pub mod clock_skew;
mod deps;
mod end;
mod events;
mod hello;
mod inbound;
mod isolation;
pub mod join_debounce;
pub mod liveness;
mod members;
pub mod node_meta;
mod notices;
mod outbound;
mod peer_events;
mod removal;
mod replication;
mod roster_watch;
mod sessions;
mod stalls;
mod start;
mod state_changes;
mod tasks;

use std::sync::Arc;
use std::time::Duration;

use clock_skew::ClockSkewStatus;
pub(crate) use deps::MembershipDeps;
pub use end::MembershipEnd;
pub use events::EventSink;
use hello::HelloState;
pub use inbound::{Inbound, SharedReceiver};
pub use isolation::IsolationDetector;
use liveness::LivenessHandle;
pub use members::Members;
use node_meta::NodeMetaHandle;
use notices::MEMBER_NOTICE_KINDS;
pub use notices::{name_clash, pending_removal_notice};
use peerage_backups::location::PinForm;
use peerage_cluster::roster::Roster;
use peerage_cluster::wire::Hello;
use peerage_inventory::Labels;
use peerage_mesh::Mesh;
use peerage_types::features::Feature;
use peerage_types::id::{DataCenterId, NodeId};
pub use sessions::Sessions;
pub use stalls::describe_black_hole;
use tasks::Tasks;
use tokio::sync::{mpsc, watch};

pub use self::removal::notify::RemovalNotifier;
pub(crate) use self::removal::rejections::has_left_cluster;
pub use self::removal::rejections::{
    MembershipRejectionReason, MembershipRejections, RejectionReport,
};
pub use self::replication::gc::GcCoordinator;
pub use self::replication::lag::LagTracker;
use crate::admission::PendingAdmissions;
use crate::notices::Notices;
use crate::replica::ReplicaHandle;

/// Timeout for pushing the last writes at shutdown.
const FLUSH_MAX: Duration = Duration::from_millis(250);

/// The running tasks and handles of this node's cluster membership. Callers clone the handles that
/// they need.
pub struct Membership {
    /// The id of the cluster.
    pub datacenter: DataCenterId,
    /// This node.
    pub me: NodeId,
    /// The replica.
    pub replica: ReplicaHandle,
    /// The roster and each member's liveness.
    pub members: Members,
    /// Anti-entropy sessions with other members.
    pub sessions: Sessions,
    /// The node metadata of all members.
    pub vitals: NodeMetaHandle,
    /// The admissions in progress.
    pub pending: Arc<PendingAdmissions>,
    /// The mesh.
    pub mesh: Mesh,
    /// Whether this node's clock is skewed relative to its peers.
    pub time: watch::Receiver<ClockSkewStatus>,
    /// This node's notices: conditions that need an operator.
    pub notices: Notices,
    /// Tracks other nodes' refusals to accept this node as a member.
    pub objections: MembershipRejections,
    /// Detects whether this node appears to be cut off from the other members.
    pub horizon: IsolationDetector,
    /// Dials removed nodes to inform them of their removal.
    pub removal_notifier: RemovalNotifier,
    /// Runs tombstone GC rounds with the other members.
    pub forgetting: GcCoordinator,
    /// Tracks since when each member has been out of sync with this node.
    pub lagging: LagTracker,
    /// Publishes membership events.
    pub events: EventSink,
    liveness: LivenessHandle,
    hello_state: HelloState,
    ended: mpsc::Sender<MembershipEnd>,
    tasks: Tasks,
}

impl Membership {
    /// Returns whether another member is known to lack a feature.
    pub fn lacks_feature(&self, node: &NodeId, feature: Feature) -> bool {
        let metadata = self.vitals.all().borrow().clone();
        let features = metadata.get(node).and_then(|entry| entry.vitals.features.as_ref());
        features.is_some_and(|features| !features.has(feature))
    }

    /// Returns the names of the other members that are known to lack a feature.
    pub fn members_without(&self, feature: Feature) -> Vec<String> {
        let roster = self.roster();
        let lacking = roster.others(self.me).filter(|node| self.lacks_feature(node, feature));
        lacking.map(|node| roster.name_of(&node)).collect()
    }

    /// Returns the form in which the pins of backup storages are saved. A member whose features are
    /// unknown may be of version 0.4.
    pub fn pin_form(&self) -> PinForm {
        let metadata = self.vitals.all().borrow().clone();
        for node in self.roster().others(self.me) {
            let features = metadata.get(&node).and_then(|entry| entry.vitals.features.as_ref());
            if !features.is_some_and(|features| features.has(Feature::StoragePins)) {
                return PinForm::Legacy;
            }
        }
        PinForm::Current
    }

    /// Stops all tasks, optionally after flushing writes and sending a leave message.
    pub async fn stop(&self, send_leave: bool) {
        if send_leave {
            let _ = tokio::time::timeout(FLUSH_MAX, self.replica.flush()).await;
            self.liveness.leave().await;
        }
        self.vitals.stop().await;
        self.tasks.stop().await;
        self.notices.forget(&MEMBER_NOTICE_KINDS);
    }

    /// Sends the node's main task a request to end this membership.
    pub fn end(&self, end: MembershipEnd) {
        // If the queue is full, an earlier request to end is still pending, so this one can be
        // dropped.
        let _ = self.ended.try_send(end);
    }

    /// Returns the roster as of the last commit.
    pub fn roster(&self) -> Arc<Roster> {
        self.members.roster()
    }

    /// Returns the tags and maintenance states as of the last commit.
    pub fn labels(&self) -> Arc<Labels> {
        self.members.watch_views().borrow().labels.clone()
    }

    /// Returns the hello message that this node sends on new connections, without the wall-clock
    /// time.
    pub fn hello(&self) -> Hello {
        self.hello_state.hello()
    }
}
