//! Finds the nodes that a guest can migrate to.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use peerage_api::migration::{CheckKind, MigrationCandidate, MigrationChecks};
use peerage_types::id::NodeId;
use tokio::time::{Instant, timeout_at};

use super::outgoing::MigrationOrder;
use crate::vms::Vms;

/// How many nodes a search returns at most.
const CANDIDATES_MAX: usize = 24;

/// How many nodes are checked at once.
const CONCURRENCY: usize = 4;

/// Timeout for a search.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(90);

/// How far a search goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Search {
    /// Until a node passes the checks, or they show that none can.
    First,
    /// As far as that, and until the list of candidates is full.
    All,
}

impl Vms {
    /// Checks a migration to each of the `permitted` members, instead of to the order's target. Those
    /// with the most free memory come first, less the bytes that are `assigned` to them and that
    /// gossip does not show yet.
    pub async fn check_candidates(
        &self,
        order: &MigrationOrder,
        permitted: impl Fn(&NodeId) -> bool,
        assigned: &BTreeMap<NodeId, u64>,
        search: Search,
    ) -> Vec<MigrationCandidate> {
        let Some(membership) = self.0.node.membership() else { return Vec::new() };
        let roster = membership.roster();
        let alive = membership.members.alive();
        let marks = membership.marks();
        let obstacle = |node: &NodeId| {
            let name = roster.name_of(node);
            match (alive.contains(node), marks.maintenance(node)) {
                (_, Some(_)) => Some(CheckKind::State.failed(format!("{name} is in maintenance"))),
                (false, _) => {
                    Some(CheckKind::Connection.unknown(format!("{name} does not answer")))
                }
                _ => None,
            }
        };
        let metadata = membership.vitals.all().borrow().clone();
        let free_memory = |node: &NodeId| {
            let it = &metadata.get(node)?.vitals;
            let used =
                it.mem_used_bytes?.saturating_add(assigned.get(node).copied().unwrap_or_default());
            Some(i128::from(it.mem_total_bytes?) - i128::from(used))
        };
        let mut nodes = Vec::from_iter(
            roster.others(membership.me).filter(permitted).map(|it| (it, obstacle(&it))),
        );
        nodes.sort_by_key(|(node, obstacle)| (obstacle.is_some(), Reverse(free_memory(node))));

        let check = |(target, obstacle)| {
            let order = MigrationOrder { target, ..order.clone() };
            let checks = async move {
                match obstacle {
                    Some(check) => MigrationChecks::from(check),
                    None => Box::pin(self.check_migration(&order)).await,
                }
            };
            (target, roster.name_of(&target), checks)
        };
        search.run(Vec::from_iter(nodes.into_iter().map(check))).await
    }
}

impl Search {
    /// Runs the checks of the named nodes, in their order. The first result decides: nodes that have
    /// passed come first, then refusals that hold for any target, then unknown results.
    async fn run(
        self,
        nodes: Vec<(NodeId, String, impl Future<Output = MigrationChecks>)>,
    ) -> Vec<MigrationCandidate> {
        let deadline = Instant::now() + SEARCH_TIMEOUT;
        let mut nodes = nodes.into_iter();
        let mut candidates = Vec::<MigrationCandidate>::new();
        let wanted = if self == Self::First { 1 } else { CANDIDATES_MAX };
        while nodes.len() > 0 {
            let count = if candidates.is_empty() { CONCURRENCY.min(wanted) } else { CONCURRENCY };
            let mut batch = Vec::new();
            for (id, node, checks) in nodes.by_ref().take(count) {
                batch.push(async move {
                    let checks = timeout_at(deadline, checks).await.ok();
                    (checks.is_none(), describe_candidate(id, node, checks))
                });
            }
            let (timeouts, batch): (Vec<_>, Vec<_>) = join_all(batch).await.into_iter().unzip();
            candidates.extend(batch);
            let is_decided = candidates
                .iter()
                .any(|it| it.checks.failure().is_none() || it.checks.fails_for_any_target());
            if timeouts.contains(&true) || (is_decided && candidates.len() >= wanted) {
                break;
            }
        }
        candidates.sort_by_key(|MigrationCandidate { checks, .. }| {
            (checks.failure().is_some(), !checks.fails_for_any_target(), !checks.may_pass_later())
        });
        candidates.truncate(CANDIDATES_MAX);
        candidates
    }
}

/// Returns a node with its checks, which are missing if the search has timed out.
fn describe_candidate(
    id: NodeId,
    node: String,
    checks: Option<MigrationChecks>,
) -> MigrationCandidate {
    let checks = checks.unwrap_or_else(|| {
        CheckKind::State
            .unknown(format!("the search for a target timed out at {node}: migrate the guest to a node that you name"))
            .into()
    });
    MigrationCandidate { node, id: id.to_string(), checks }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Searches 100 nodes, each of whose checks take `seconds`.
    async fn search(how: Search, seconds: u64, passes: fn(u8) -> bool) -> Vec<MigrationCandidate> {
        let check = async |number| {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            MigrationChecks::from(match passes(number) {
                true => CheckKind::Storage.ok("it has the storage"),
                false => CheckKind::Storage.failed("it lacks the storage"),
            })
        };
        how.run((0..100).map(|it| (NodeId([it; 32]), format!("pve-{it}"), check(it))).collect())
            .await
    }

    #[tokio::test(start_paused = true)]
    async fn only_suitable_node_of_a_large_cluster_is_found() {
        for how in [Search::First, Search::All] {
            let found = search(how, 1, |number| number == 99).await;
            assert_eq!((found[0].node.as_str(), found.len()), ("pve-99", CANDIDATES_MAX));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn search_checks_no_more_nodes_than_it_needs() {
        let start = Instant::now();
        assert_eq!(search(Search::First, 1, |_| true).await.len(), 1);
        assert_eq!(search(Search::All, 1, |_| true).await[0].node, "pve-0");
        assert_eq!(start.elapsed().as_secs() as usize, 1 + CANDIDATES_MAX / CONCURRENCY);
    }

    #[tokio::test(start_paused = true)]
    async fn search_that_times_out_does_not_rule_a_migration_out() {
        let may_pass = |all: Vec<MigrationCandidate>| all[0].checks.may_pass_later();
        assert!(!may_pass(search(Search::First, 1, |_| false).await));
        // The deadline falls inside a batch, and between two.
        for seconds in [7, 10] {
            assert!(may_pass(search(Search::First, seconds, |_| false).await));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn refusal_for_any_target_ends_the_search_and_outranks_unknown_results() {
        let check = async |number| {
            MigrationChecks::from(match number {
                0 => CheckKind::Connection.unknown("it does not answer"),
                _ => CheckKind::Snapshots.failed("it has snapshots").for_any_target(),
            })
        };
        let nodes = (0..100).map(|it| (NodeId([it; 32]), String::new(), check(it)));
        let found = Search::First.run(nodes.collect()).await;
        assert_eq!((found[0].checks.may_pass_later(), found.len()), (false, 1 + CONCURRENCY));
    }
}
