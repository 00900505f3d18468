//! Change notifications, so that open web UI pages know when to reload.

use std::sync::Arc;

use peerage_node::membership::Membership;
use peerage_node::node::Node;
use peerage_node::replica::Progress;
use tokio::sync::watch;

use super::Agent;

/// Waits for changes to the node's settings, membership, events or guests.
pub struct News {
    node: Arc<Node>,
    happenings: watch::Receiver<u64>,
    guests: watch::Receiver<u64>,
    memberships: watch::Receiver<Option<Arc<Membership>>>,
    /// Progress of this node's stored replica. `None` if the node is not in a cluster.
    held: Option<watch::Receiver<Progress>>,
}

impl Agent {
    /// Subscribes to future changes.
    pub fn news(&self) -> News {
        News::of(self.node.clone(), self.guests.news())
    }

    /// Returns a revision string that changes whenever settings, membership, member states,
    /// permissions or guests do. Continuous measurements such as load do not affect it.
    pub fn edition(&self) -> String {
        let held = self.node.membership().map(|m| m.replica.progress().borrow().digest.clone());
        let held = held.as_deref().unwrap_or("-");
        let guests = *self.guests.news().borrow();
        format!("{}-{}-{guests}-{held}", self.node.boot(), self.node.happenings().count())
    }
}

impl News {
    fn of(node: Arc<Node>, guests: watch::Receiver<u64>) -> Self {
        let (happenings, mut memberships) = (node.happenings().grown(), node.memberships());
        let held = memberships.borrow_and_update().as_ref().map(|m| m.replica.progress());
        Self { node, happenings, guests, memberships, held }
    }

    /// Waits for the next change.
    pub async fn next(&mut self) {
        let held = async {
            match &mut self.held {
                Some(held) => held.changed().await.is_ok(),
                None => std::future::pending().await,
            }
        };
        let goes_on = tokio::select! {
            told = self.happenings.changed() => told.is_ok(),
            told = self.guests.changed() => told.is_ok(),
            turned = self.memberships.changed() => {
                let _ = turned;
                false
            }
            goes_on = held => goes_on,
        };
        if !goes_on {
            // The node has joined or left a cluster, so subscribe again.
            *self = Self::of(self.node.clone(), self.guests.clone());
        }
    }
}
