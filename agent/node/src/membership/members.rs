//! This node's view of the members: membership from the roster, and liveness from the failure
//! detector.

use std::collections::BTreeSet;
use std::sync::Arc;

use peerage_cluster::roster::Roster;
use peerage_swim::liveness::{MemberStatus, State};
use peerage_swim::overlay::ActiveView;
use peerage_types::id::NodeId;
use tokio::sync::watch;

use super::liveness::{LivenessHandle, MemberStatuses};
use crate::replica::{ReplicaHandle, Views};

/// A live view of the roster and the members' liveness.
#[derive(Clone)]
pub struct Members {
    /// This node.
    pub me: NodeId,
    views: watch::Receiver<Views>,
    statuses: watch::Receiver<MemberStatuses>,
    active_view: watch::Receiver<ActiveView>,
}

impl Members {
    pub(super) fn new(
        me: NodeId,
        replica: &ReplicaHandle,
        liveness: &LivenessHandle,
        active_view: watch::Receiver<ActiveView>,
    ) -> Self {
        Self { me, views: replica.views(), statuses: liveness.statuses(), active_view }
    }

    /// Returns the active view: the members to which this node keeps a connection.
    pub fn active_view(&self) -> ActiveView {
        self.active_view.borrow().clone()
    }

    /// Returns a watch channel of the members to which this node keeps a connection.
    pub(super) fn watch_active_view(&self) -> watch::Receiver<ActiveView> {
        self.active_view.clone()
    }

    /// Returns the roster as of the last commit.
    pub fn roster(&self) -> Arc<Roster> {
        self.views.borrow().roster.clone()
    }

    /// Returns a watch channel of the state derived from the replica: the roster, permissions and
    /// tags.
    pub(super) fn watch_views(&self) -> watch::Receiver<Views> {
        self.views.clone()
    }

    /// Returns the status of every other member.
    pub fn statuses(&self) -> MemberStatuses {
        self.statuses.borrow().clone()
    }

    /// Returns a watch channel of the members' statuses.
    pub fn watch_statuses(&self) -> watch::Receiver<MemberStatuses> {
        self.statuses.clone()
    }

    /// Returns the status of another member.
    pub fn status(&self, node: &NodeId) -> Option<MemberStatus> {
        self.statuses.borrow().get(node).cloned()
    }

    /// Returns the other current members that are believed to be alive.
    pub fn alive(&self) -> BTreeSet<NodeId> {
        let statuses = self.statuses();
        self.roster()
            .others(self.me)
            .filter(|id| statuses.get(id).is_some_and(|status| status.state == State::Alive))
            .collect()
    }

    /// Returns the other current members that are not known to be down or stopped.
    pub fn reachable_members(&self) -> BTreeSet<NodeId> {
        let statuses = self.statuses();
        let mut reachable: BTreeSet<NodeId> = self.roster().others(self.me).collect();
        reachable.retain(|id| {
            statuses.get(id).is_none_or(|status| !matches!(status.state, State::Down | State::Left))
        });
        reachable
    }
}
