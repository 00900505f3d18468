//! This node's view of the members: membership from the roster, and liveness from the failure
//! detector.

use std::collections::BTreeSet;
use std::sync::Arc;

use peerage_cluster::roster::Roster;
use peerage_swim::liveness::{Standing, State};
use peerage_swim::overlay::Kept;
use peerage_types::id::NodeId;
use tokio::sync::watch;

use super::liveness::{LivenessHandle, Standings};
use crate::replica::{ReplicaHandle, Views};

/// A live view of the roster and the members' liveness.
#[derive(Clone)]
pub struct Members {
    /// This node.
    pub me: NodeId,
    views: watch::Receiver<Views>,
    standings: watch::Receiver<Standings>,
    kept: watch::Receiver<Kept>,
}

impl Members {
    pub(super) fn new(
        me: NodeId,
        replica: &ReplicaHandle,
        liveness: &LivenessHandle,
        kept: watch::Receiver<Kept>,
    ) -> Self {
        Self { me, views: replica.views(), standings: liveness.standings(), kept }
    }

    /// Returns the active view: the members to which this node keeps a connection.
    pub fn kept(&self) -> Kept {
        self.kept.borrow().clone()
    }

    /// Returns a watch channel of the active view.
    pub(super) fn changing_kept(&self) -> watch::Receiver<Kept> {
        self.kept.clone()
    }

    /// Returns the roster as of the last commit.
    pub fn roster(&self) -> Arc<Roster> {
        self.views.borrow().roster.clone()
    }

    /// Returns a watch channel of the roster and the other views.
    pub(super) fn views(&self) -> watch::Receiver<Views> {
        self.views.clone()
    }

    /// Returns the status of every other member.
    pub fn standings(&self) -> Standings {
        self.standings.borrow().clone()
    }

    /// Returns a watch channel of the members' statuses.
    pub fn changing_standings(&self) -> watch::Receiver<Standings> {
        self.standings.clone()
    }

    /// Returns the status of another member.
    pub fn standing(&self, node: &NodeId) -> Option<Standing> {
        self.standings.borrow().get(node).cloned()
    }

    /// Returns the other current members that are believed to be alive.
    pub fn alive(&self) -> BTreeSet<NodeId> {
        let standings = self.standings();
        let alive = |id: &NodeId| standings.get(id).is_some_and(|s| s.state == State::Alive);
        self.roster().others(self.me).filter(alive).collect()
    }

    /// Returns the other current members that are not known to be down or stopped.
    pub fn reached(&self) -> BTreeSet<NodeId> {
        let standings = self.standings();
        let is_away = |id: &NodeId| {
            standings.get(id).is_some_and(|s| matches!(s.state, State::Down | State::Left))
        };
        self.roster().others(self.me).filter(|id| !is_away(id)).collect()
    }
}
