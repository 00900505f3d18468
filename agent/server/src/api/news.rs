//! Tells open pages that something has changed, so that they look again.

use std::sync::Arc;

use peerage_node::membership::Membership;
use peerage_node::node::Node;
use peerage_node::replica::Progress;
use tokio::sync::watch;

use super::Agent;

/// What changes on a node, as a value to wait on.
pub struct News {
    node: Arc<Node>,
    happenings: watch::Receiver<u64>,
    guests: watch::Receiver<u64>,
    memberships: watch::Receiver<Option<Arc<Membership>>>,
    /// What is on this node's disk; `None` where it is in no Data Center.
    held: Option<watch::Receiver<Progress>>,
}

impl Agent {
    /// What changes from now on.
    pub fn news(&self) -> News {
        News::of(self.node.clone(), self.guests.news())
    }

    /// A text that differs after each change of what pages show: of the settings, of who belongs, of who is
    /// alive, of who may do what, of guests. It does not tell what nodes measure all the time, such as their load.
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

    /// Returns after the next change.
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
            // The node is in another Data Center now, or in none.
            *self = Self::of(self.node.clone(), self.guests.clone());
        }
    }
}
