//! Finds the nodes that a guest can migrate to.
//!
//! Checking a node takes a dry run of the migration. So the most promising nodes are checked first,
//! in small batches, and the search stops once it has enough results.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use peerage_api::guests::migration::{CheckKind, MigrationCandidate, MigrationChecks};
use peerage_guest::vm::MigrationCheck;
use peerage_inventory::{Labels, vm_index};
use peerage_monitor_proto::node_meta::NodeMeta;
use peerage_types::id::NodeId;
use tokio::time::{Instant, timeout_at};

use super::outgoing::MigrationOrder;
use crate::Vms;
use crate::affinity::forbidden_node_error;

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
    /// As far as `First`, and then until the list of candidates is full.
    All,
}

/// A node, with the future that will check a migration to it.
struct PendingCandidate<F> {
    id: NodeId,
    name: String,
    checks: F,
}

impl Vms {
    /// Checks a migration to each of the `permitted` members. The order's own target is ignored.
    ///
    /// The members are checked in the order of the affinity rules. Among equal ones, those with a replica
    /// of the guest come first, and then those with the most free memory.
    /// `assigned` has the bytes that each
    /// member is about to use for other guests, and that its gossiped figures do not include yet.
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
        let labels = membership.labels();
        let metadata = membership.vitals.all().borrow().clone();

        let uuid = order.guest.id.clone();
        let replicas =
            membership.replica.read(move |replica| vm_index::replica_nodes_of(replica, &uuid));
        let replicas = replicas.await.unwrap_or_default();

        let placement = self.placement_for(&order.guest.full_key(), &order.affinity).await;
        let mut nodes = Vec::new();
        for node in roster.others(membership.me).filter(permitted) {
            let name = roster.name_of(&node);
            let rule =
                placement.as_ref().and_then(|(all, guest)| all.forbidding_rule(*guest, node));
            let obstacle = match rule {
                Some(rule) => {
                    Some(CheckKind::Affinity.failed(forbidden_node_error(&rule, &name).message))
                }
                None => known_obstacle(&node, &name, &alive, &labels),
            };
            nodes.push((node, obstacle));
        }
        nodes.sort_by_cached_key(|(node, obstacle)| {
            let assigned_bytes = assigned.get(node).copied().unwrap_or_default();
            let free =
                metadata.get(node).and_then(|known| free_memory(&known.vitals, assigned_bytes));
            let rank = placement.as_ref().map(|(all, guest)| all.rank(*guest, *node));
            (obstacle.is_some(), rank, !replicas.contains(node), Reverse(free))
        });

        let mut pending = Vec::new();
        for (target, obstacle) in nodes {
            let order = MigrationOrder { target, ..order.clone() };
            let checks = async move {
                match obstacle {
                    Some(check) => MigrationChecks::from(check),
                    None => Box::pin(self.check_migration(&order)).await,
                }
            };
            pending.push(PendingCandidate { id: target, name: roster.name_of(&target), checks });
        }
        search.run(pending).await
    }
}

/// Returns why a node cannot be a target, if that is known without asking the node.
fn known_obstacle(
    node: &NodeId,
    name: &str,
    alive: &BTreeSet<NodeId>,
    labels: &Labels,
) -> Option<MigrationCheck> {
    if labels.maintenance(node).is_some() {
        Some(CheckKind::State.failed(format!("{name} is in maintenance")))
    } else if !alive.contains(node) {
        Some(CheckKind::Connection.unknown(format!("{name} does not answer")))
    } else {
        None
    }
}

impl Search {
    /// Runs the checks of `nodes`, in their order.
    ///
    /// The results are sorted so that the first one shows whether the guest can migrate: nodes that
    /// have passed come first, then refusals that hold for any target, then unknown results.
    async fn run(
        self,
        nodes: Vec<PendingCandidate<impl Future<Output = MigrationChecks>>>,
    ) -> Vec<MigrationCandidate> {
        let deadline = Instant::now() + SEARCH_TIMEOUT;
        let mut nodes = nodes.into_iter();
        let mut candidates = Vec::<MigrationCandidate>::new();
        let candidates_min = if self == Self::First { 1 } else { CANDIDATES_MAX };

        while nodes.len() > 0 {
            // The best node usually passes, so a search for one node begins with that node alone.
            let batch_size =
                if self == Self::First && candidates.is_empty() { 1 } else { CONCURRENCY };
            let mut batch = Vec::new();
            for PendingCandidate { id, name, checks } in nodes.by_ref().take(batch_size) {
                batch.push(async move {
                    let checks = timeout_at(deadline, checks).await.ok();
                    (id, name, checks)
                });
            }

            let mut has_timed_out = false;
            for (id, name, mut checks) in join_all(batch).await {
                has_timed_out |= checks.is_none();
                if let Some(checks) = &mut checks {
                    checks.refuse_risks();
                }
                candidates.push(describe_candidate(id, name, checks));
            }

            let is_decided = candidates.iter().any(|candidate| {
                candidate.checks.failure().is_none() || candidate.checks.fails_for_any_target()
            });
            if has_timed_out || (is_decided && candidates.len() >= candidates_min) {
                break;
            }
        }

        candidates.sort_by_key(|MigrationCandidate { checks, .. }| {
            let has_passed = checks.failure().is_none();
            Reverse((has_passed, checks.fails_for_any_target(), checks.may_pass_later()))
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
        let message = format!(
            "the search for a target timed out at {node}: migrate the guest to a node that you name"
        );
        CheckKind::State.unknown(message).into()
    });
    MigrationCandidate { node, id: id.to_string(), checks }
}

/// Returns the bytes that remain, which are negative if too much is assigned.
fn free_memory(vitals: &NodeMeta, assigned_bytes: u64) -> Option<i128> {
    let used_bytes = vitals.mem_used_bytes?.saturating_add(assigned_bytes);
    Some(i128::from(vitals.mem_total_bytes?) - i128::from(used_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Searches 100 nodes, each of whose checks take `seconds`.
    async fn search(how: Search, seconds: u64, passes: fn(u8) -> bool) -> Vec<MigrationCandidate> {
        let check = async |number| {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            MigrationChecks::from(if passes(number) {
                CheckKind::Storage.ok("it has the storage")
            } else {
                CheckKind::Storage.failed("it lacks the storage")
            })
        };
        let nodes = (0..100).map(|number| PendingCandidate {
            id: NodeId([number; 32]),
            name: format!("pve-{number}"),
            checks: check(number),
        });
        how.run(nodes.collect()).await
    }

    #[tokio::test(start_paused = true)]
    async fn only_suitable_node_of_a_large_cluster_is_found() {
        for how in [Search::First, Search::All] {
            let candidates = search(how, 1, |number| number == 99).await;
            assert_eq!(candidates[0].node, "pve-99");
            assert_eq!(candidates.len(), CANDIDATES_MAX);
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
        let nodes = (0..100).map(|number| PendingCandidate {
            id: NodeId([number; 32]),
            name: String::new(),
            checks: check(number),
        });
        let candidates = Search::First.run(nodes.collect()).await;
        assert!(!candidates[0].checks.may_pass_later());
        assert_eq!(candidates.len(), 1 + CONCURRENCY);
    }
}
