//! This node's lifecycle: standalone or a member of one cluster, and the transitions between the
//! two.
//!
//! Creating, joining, leaving and removal are serialized here. Each is a single commit on disk, so
//! after a crash the node is either standalone or a member.

mod archive;
#[cfg(test)]
mod damage;
mod deps;
mod disk;
mod error;
mod join;
mod leave;
mod notice;
mod own_name;
mod reconnect;
mod repair;
mod reset_identity;
mod restore;
mod restore_identity;
mod run;
mod upload;

use std::sync::Arc;

use peerage_base::task::spawn;
use peerage_cluster::roster::NodeName;
use peerage_cluster::wire::CloseCode;
use peerage_crdt::{Limits, SignedChange};
use peerage_mesh::Mesh;
use peerage_store::{RecoveredState, StoreError};
use peerage_types::address::Address;
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::Keypair;
use peerage_types::time::Now;
use tokio::sync::{Mutex, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tracing::error;

use crate::admission::last_membership::LastMembership;
use crate::admission::steps::JoinProgress;
use crate::feed::{Feed, FeedEvent};
use crate::membership::{Membership, MembershipEnd};
use crate::notices::Notices;
use crate::tasks::TaskLog;

pub use deps::NodeDeps;
pub use error::{NodeError, ReconnectError};
pub use join::CheckJoin;
pub use leave::LeaveOutcome;
pub use notice::{DUPLICATE_IDENTITY_HINT, Notice};
pub use own_name::{NAMELESS_HINT, OwnName};
pub use reconnect::SeedReconnectResult;
pub use repair::{META_BOOT, META_PORT, repair_data_dir};
pub use reset_identity::{IdentityResetOutcome, KeyLocation, reset_stopped};
pub use restore::RestoredCluster;
pub use restore_identity::{IdentityRestore, restore_identity_offline};

use archive::TransitionState;
use disk::{META_DATACENTER, META_DUPLICATE_IDENTITY, META_NOTICE, META_PAST, load_replica};
use run::handle_membership_ends;

/// This node, either standalone or a cluster member.
pub struct Node {
    deps: NodeDeps,
    limits: Limits,
    /// A random id for this run of the agent process.
    instance: u64,
    changes: Feed<SignedChange>,
    events: Feed<FeedEvent>,
    notices: Notices,
    /// The departure notice: why this node is no longer in its last cluster.
    notice: watch::Sender<Option<Notice>>,
    /// Set if this node is inactive because another running host has the same key. It is persisted,
    /// so that this node stays inactive after a restart even if the other host is unreachable then.
    duplicate_identity: watch::Sender<Option<Notice>>,
    /// Held during a transition: create, join, leave or removal.
    transition: Mutex<TransitionState>,
    /// The progress of a running join.
    join_progress: JoinProgress,
    /// Cancelled when the agent is stopping.
    stopping: CancellationToken,
    ended: mpsc::Sender<MembershipEnd>,
    tasks: TaskLog,
}

impl Node {
    /// Starts the node from its stored state, resuming any membership.
    pub async fn begin(deps: NodeDeps, image: RecoveredState) -> Result<Arc<Self>, StoreError> {
        let (ended, ends) = mpsc::channel(4);
        let notice = Notice::read_from_meta(&image, META_NOTICE);
        let duplicate_identity = Notice::read_from_meta(&image, META_DUPLICATE_IDENTITY);
        let events = Feed::new(deps.boot, FeedEvent::bytes);
        let current_name = {
            let membership = deps.membership.subscribe();
            let name = deps.name.clone();
            let me = deps.key.node_id();
            move || match &*membership.borrow() {
                Some(membership) => membership.roster().name_of(&me),
                None => name.display_name(),
            }
        };
        let node = Arc::new(Self {
            tasks: TaskLog::new(deps.key.node_id(), deps.clock, events.clone()),
            limits: Limits::default(),
            instance: rand::random(),
            duplicate_identity: watch::Sender::new(duplicate_identity),
            changes: Feed::new(deps.boot, |change| change.size_bytes()),
            notices: Notices::new(events.clone(), deps.clock, current_name),
            events,
            notice: watch::Sender::new(notice),
            transition: Mutex::default(),
            join_progress: JoinProgress::default(),
            stopping: CancellationToken::new(),
            ended,
            deps,
        });

        node.refresh_departure_notices();
        node.report_identity_restore(&image).await;
        let past = image.meta.get(META_PAST).and_then(|past| LastMembership::decode(past));
        node.deps.past.send_replace(past.map(Arc::new));
        let id = image.meta.get(META_DATACENTER).and_then(|id| id.as_slice().try_into().ok());
        let duplicate_identity = node.duplicate_identity.borrow().clone();
        match (id.map(DataCenterId), duplicate_identity) {
            (Some(_), Some(notice)) => error!("{}; {}", notice.message, notice.hint),
            (Some(datacenter), None) => {
                let replica = load_replica(node.replica_disk(datacenter), image);
                node.start_membership(replica).await;
            }
            // A leave was interrupted after its commit, so archive the remaining data now.
            (None, _) if !image.changes.is_empty() => {
                let mut transition = node.transition.lock().await;
                if let Err(error) = node.archive_cluster_data(&mut transition, "left").await {
                    error!("{error}");
                }
            }
            (None, _) => {}
        }
        spawn(handle_membership_ends(node.clone(), ends));
        Ok(node)
    }

    /// Returns the membership, or `None` while standalone.
    pub fn membership(&self) -> Option<Arc<Membership>> {
        self.deps.membership.borrow().clone()
    }

    /// Returns a watch channel of the membership.
    pub fn watch_membership(&self) -> watch::Receiver<Option<Arc<Membership>>> {
        self.deps.membership.subscribe()
    }

    /// This node's id.
    pub fn id(&self) -> NodeId {
        self.deps.key.node_id()
    }

    /// This node's key.
    pub fn key(&self) -> &Keypair {
        &self.deps.key
    }

    /// Returns the node's name in the cluster, or the name that it would join with.
    pub fn name(&self) -> String {
        match self.membership() {
            Some(membership) => membership.roster().name_of(&self.id()),
            None => self.deps.name.display_name(),
        }
    }

    /// Returns the boot number, which increases each time the agent starts.
    pub fn boot(&self) -> u64 {
        self.deps.boot
    }

    /// Returns this node's addresses, best first.
    pub fn addresses(&self) -> Vec<Address> {
        self.deps.addresses.borrow().clone()
    }

    /// The version of the agent.
    pub fn version(&self) -> &str {
        &self.deps.version
    }

    /// Returns the current time.
    pub fn now(&self) -> Now {
        self.deps.clock.now()
    }

    /// Returns how this node's last membership ended. `None` once it has rejoined that cluster.
    pub fn last_membership(&self) -> Option<Arc<LastMembership>> {
        self.deps.past.borrow().clone()
    }

    /// Returns the node's task log.
    pub fn tasks(&self) -> &TaskLog {
        &self.tasks
    }

    /// Returns this node's notices: conditions that need an operator.
    pub fn notices(&self) -> &Notices {
        &self.notices
    }

    /// Returns why this node is no longer in its cluster, if it was in one.
    pub fn notice(&self) -> Option<Notice> {
        self.duplicate_identity.borrow().clone().or_else(|| self.notice.borrow().clone())
    }

    /// Whether this node is inactive because another host has its key.
    pub fn has_duplicate_identity(&self) -> bool {
        self.duplicate_identity.borrow().is_some()
    }

    /// The mesh.
    pub fn mesh(&self) -> &Mesh {
        &self.deps.mesh
    }

    /// Returns the feed of settings changes.
    pub fn changes(&self) -> &Feed<SignedChange> {
        &self.changes
    }

    /// Returns the event feed.
    pub fn events(&self) -> &Feed<FeedEvent> {
        &self.events
    }

    /// Returns this node's default name.
    ///
    /// # Errors
    /// [`NodeError::Nameless`] if the host name is not a valid node name.
    pub fn own_name(&self) -> Result<NodeName, NodeError> {
        self.deps.name.read().map_err(NodeError::Nameless)
    }

    /// Whether the agent is stopping.
    pub fn is_stopping(&self) -> bool {
        self.stopping.is_cancelled()
    }

    /// Sends a leave message, shuts down the mesh, and waits until everything is on disk.
    pub async fn stop(&self) {
        self.stopping.cancel();
        let _transition = self.transition.lock().await;
        if let Some(membership) = self.membership() {
            let send_leave = true;
            membership.stop(send_leave).await;
        }
        self.deps.mesh.shutdown(CloseCode::Shutdown, "the agent is shutting down").await;
        self.deps.store.close().await;
    }

    fn publish_event(&self, kind: &'static str, message: String) {
        let event = FeedEvent::local_observation(kind, &self.name(), message);
        self.events.publish(event, self.now().wall_ms);
    }
}

impl Drop for Node {
    /// Breaks the reference cycle between the mesh's gate, the membership and the mesh.
    fn drop(&mut self) {
        self.deps.membership.send_replace(None);
    }
}
