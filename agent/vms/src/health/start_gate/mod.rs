//! Delays a repeated start until this node can know of a copy of the VM that runs elsewhere.
//!
//! A copy that was restored during this node's outage is not in its replica yet. The wait begins
//! when a start is due, and not at boot: a network that returns late brings the storage back while
//! the other members still seem to be down.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use peerage_node::membership::Membership;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// After this time a VM starts anyway, because the other members may all be down.
const WAIT_MAX: Duration = Duration::from_secs(30);

const SYNC_RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct StartGate {
    deadline: Instant,
    /// The task that syncs the replica, until its end is collected. A drop aborts it.
    sync: JoinSet<()>,
}

impl StartGate {
    pub(super) fn new(catch_up: impl Future<Output = ()> + Send + 'static) -> Self {
        let mut sync = JoinSet::new();
        sync.spawn(catch_up);
        Self { deadline: Instant::now() + WAIT_MAX, sync }
    }

    /// Collects the end of the sync. Only a search for conflicts after this call counts.
    pub(super) fn poll_sync(&mut self) {
        self.sync.try_join_next();
    }

    /// Returns whether a VM may start. `is_unchecked` means that a node that may have a copy of it
    /// has not answered.
    pub(super) fn is_open(&self, is_unchecked: bool) -> bool {
        (self.sync.is_empty() && !is_unchecked) || Instant::now() >= self.deadline
    }
}

/// Syncs with all peers until one sync completes. Returns at once if there is no other member.
pub(super) async fn catch_up(membership: Option<Arc<Membership>>) {
    let Some(membership) = membership else { return };
    while has_other_members(&membership) {
        let mut syncs = Vec::new();
        for peer in membership.members.active_view().alive {
            syncs.push(membership.sessions.synchronise(peer));
        }
        if join_all(syncs).await.contains(&true) {
            return;
        }
        sleep(SYNC_RETRY_INTERVAL).await;
    }
}

fn has_other_members(membership: &Membership) -> bool {
    membership.roster().others(membership.me).next().is_some()
}
