//! Change notifications, so that open web UI pages know when to reload.

use std::sync::Arc;

use peerage_node::membership::Membership;
use peerage_node::node::Node;
use peerage_node::replica::Progress;
use tokio::sync::watch;

use super::Agent;

/// Waits for changes to the node's settings, membership, events or guests.
pub struct ChangeWatcher {
    node: Arc<Node>,
    events: watch::Receiver<u64>,
    guests: watch::Receiver<u64>,
    memberships: watch::Receiver<Option<Arc<Membership>>>,
    /// Changes whenever this node stores new replicated data. `None` if the node is not in a
    /// cluster.
    progress: Option<watch::Receiver<Progress>>,
}

impl Agent {
    /// Subscribes to future changes.
    pub fn watch_changes(&self) -> ChangeWatcher {
        ChangeWatcher::new(self.node.clone(), self.guests.changes())
    }

    /// Returns a revision string that changes whenever settings, membership, member states,
    /// permissions or guests do. Continuous measurements such as load do not affect it.
    pub fn state_revision(&self) -> String {
        let digest = self.node.membership().map(|m| m.replica.progress().borrow().digest.clone());
        let digest = digest.as_deref().unwrap_or("-");
        let guests = *self.guests.changes().borrow();
        format!("{}-{}-{guests}-{digest}", self.node.boot(), self.node.events().count())
    }
}

impl ChangeWatcher {
    fn new(node: Arc<Node>, guests: watch::Receiver<u64>) -> Self {
        let events = node.events().watch_count();
        let mut memberships = node.watch_membership();
        let replica_progress =
            memberships.borrow_and_update().as_ref().map(|m| m.replica.progress());
        Self { node, events, guests, memberships, progress: replica_progress }
    }

    /// Waits for the next change.
    pub async fn next(&mut self) {
        let replica_progress = async {
            match &mut self.progress {
                Some(replica_progress) => replica_progress.changed().await.is_ok(),
                None => std::future::pending().await,
            }
        };
        let is_subscribed = tokio::select! {
            changed = self.events.changed() => changed.is_ok(),
            changed = self.guests.changed() => changed.is_ok(),
            _ = self.memberships.changed() => false,
            is_open = replica_progress => is_open,
        };
        if !is_subscribed {
            // The node has joined or left a cluster, so subscribe again.
            *self = Self::new(self.node.clone(), self.guests.clone());
        }
    }
}
