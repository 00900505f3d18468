//! One node's snapshot of the cluster, for certificate decisions.

use std::collections::BTreeMap;
use std::sync::Arc;

use peerage_cluster::roster::Roster;
use peerage_types::id::NodeId;
use peerage_types::time::is_in_future;

use super::budget::Budget;
use super::{Catalog, MINUTE_MS, SECOND_MS, digest};

/// Grace period after startup for syncing with peers before acting on stored state, in
/// milliseconds.
pub(super) const STARTUP_GRACE_MS: u64 = 3 * SECOND_MS;

/// The inputs to all certificate decisions. Times are in milliseconds since the Unix epoch.
#[derive(Debug, Clone)]
pub struct Fleet {
    /// Settings and records.
    pub catalog: Arc<Catalog>,
    /// The members.
    pub roster: Arc<Roster>,
    /// The members that are down or stopped, and since when.
    pub away: BTreeMap<NodeId, u64>,
    /// This node.
    pub me: NodeId,
    /// When this node's agent started. Changes made before then might not have been synced to it
    /// yet.
    pub started_ms: u64,
    /// The current time.
    pub now_ms: u64,
}

impl Fleet {
    /// Returns the online members.
    pub fn present(&self) -> impl Iterator<Item = NodeId> {
        self.roster.current().map(|member| member.id).filter(|id| !self.away.contains_key(id))
    }

    /// Whether `at_ms` is not too far in the future. Timestamps from a wrong clock must not block
    /// the cluster.
    pub(super) fn is_plausible_timestamp(&self, at_ms: u64) -> bool {
        !is_in_future(at_ms, self.now_ms)
    }

    /// Returns the time from which the standbys wait for their turn after a change. For a change
    /// that is dated in the future, that is the start of this agent.
    pub(super) fn wait_start_ms(&self, changed_ms: u64) -> u64 {
        if self.is_plausible_timestamp(changed_ms) { changed_ms } else { self.started_ms }
    }

    /// Returns how many online members rank before this node for a job.
    pub fn rank(&self, job: &str) -> usize {
        rank_nodes_for_job(job, self.present()).iter().take_while(|node| **node != self.me).count()
    }

    /// Returns when this node should register an account or finish its key rollover, or `None` if
    /// nothing is pending. The node that wrote the account goes first.
    pub fn account_setup_due_ms(&self, account: &str) -> Option<u64> {
        let setting = self.catalog.accounts.get(account)?;
        setting.value.as_ref().ok().filter(|account| account.has_pending_setup())?;
        let turns = 1 + self.rank(account) as u64;
        let due_ms = match self.away.get(&setting.writer) {
            _ if setting.writer == self.me => 0,
            Some(since_ms) => since_ms + turns * 5 * SECOND_MS,
            None => self.wait_start_ms(setting.changed_ms) + turns * MINUTE_MS,
        };
        Some(due_ms.max(self.started_ms + STARTUP_GRACE_MS))
    }

    /// Returns the remaining budget at the CA with this directory URL.
    pub(super) fn rate_limit_budget(&self, directory: &str) -> Budget {
        let usages = self.catalog.records.values().flat_map(|record| &record.spent);
        let ca = digest(&directory);
        Budget::from_usage(
            usages
                .filter(|spent| spent.ca == ca && self.is_plausible_timestamp(spent.at_ms))
                .collect(),
        )
    }

    /// Returns the rate-limit cost of one order, in percent of a token. The cost grows with the
    /// share of offline members, so that each side of a partition spends only its share of the
    /// budget.
    pub(super) fn order_cost_percent(&self) -> u64 {
        (100 * self.roster.count() / self.present().count().max(1)) as u64
    }
}

/// Ranks the nodes for a job by rendezvous hashing.
pub(super) fn rank_nodes_for_job(job: &str, nodes: impl Iterator<Item = NodeId>) -> Vec<NodeId> {
    let mut nodes = Vec::from_iter(nodes);
    let job = digest(&job);
    // Ids are random, so a multiplication mixes well enough, and costs little at 1,000 nodes.
    nodes.sort_by_key(|node| {
        let id = u64::from_be_bytes(*node.as_bytes().first_chunk().expect("an id has 32 bytes"));
        ((id ^ job).wrapping_mul(0x9e37_79b9_7f4a_7c15), *node)
    });
    nodes
}
