//! Tells a booting host which of its guests were restored during its outage, before they start.
//!
//! The engines wait for this verdict, so nothing here may wait for an engine.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use peerage_backups::jobs::BackupRecord;
use peerage_backups::lineage::{FormerCluster, guests_on_trial};
use peerage_backups::replication::{ReplicationJob, ReplicationPolicy};
use peerage_guest::vm::health::is_running_copy;
use peerage_guest::vm::{BootVerdict, VmContext, VmId, VmOutcome, VmRequest};
use peerage_helper::FILE;
use peerage_helper::vms::state_dir;
use peerage_inventory::vm_index;
use peerage_node::membership::Membership;
use peerage_types::id::NodeId;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::conflicts::WATCHED_NODES_MAX;
use super::start_gate::catch_up;
use crate::Vms;

/// How long the peers may take for a sync, and then for their lists of guests. The host waits for a
/// minute in all.
const SYNC_TIMEOUT: Duration = Duration::from_secs(40);
const LISTING_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Vms {
    /// Gives the verdict on this boot, unless an earlier run of the agent has done so.
    pub async fn judge_boot(self) {
        if !state_dir(Path::new(FILE)).exists() {
            return;
        }
        let Some(membership) = self.0.node.membership() else {
            self.send_verdict(BootVerdict { is_final: true, ..BootVerdict::default() }).await;
            return;
        };

        // This one counts if the host stops waiting before the peers have answered.
        let mut verdict = read_verdict(&membership).await.unwrap_or_default();
        let waiting = self.send_verdict(verdict.clone()).await;
        if waiting.is_empty() {
            return;
        }

        if has_copies(&membership, waiting.clone()).await {
            if timeout(SYNC_TIMEOUT, catch_up(Some(Arc::clone(&membership)))).await.is_err() {
                warn!(
                    "no peer has answered, so the guests start without a check for restored ones"
                );
            }
            verdict = read_verdict(&membership).await.unwrap_or(verdict);
            let search =
                self.find_running(&membership, waiting.clone(), &mut verdict.running_elsewhere);
            if timeout(LISTING_TIMEOUT, search).await.is_err() {
                warn!("a node that may run a restored guest has not answered");
            }
        }
        let mut containers = waiting;
        containers.retain(|id| id.is_container() && verdict.on_trial.contains(id));
        self.send_verdict(BootVerdict { is_final: true, ..verdict }).await;
        self.restore_onboot(containers).await;
    }

    /// Returns the guests that still wait for a verdict.
    pub(super) async fn send_verdict(&self, verdict: BootVerdict) -> Vec<VmId> {
        match self.run_unattended(VmRequest::JudgeBoot(verdict), VmContext::default()).await {
            Ok(VmOutcome::AwaitingVerdict(waiting)) => waiting,
            // Root may have denied VMs. The host then stops waiting by itself.
            outcome => {
                debug!(?outcome, "the verdict on this boot was not stored");
                Vec::new()
            }
        }
    }

    /// Adds those of `guests` to `found` whose restored copy runs on a peer. Returns once each online
    /// node that may have such a copy has answered.
    async fn find_running(
        &self,
        membership: &Membership,
        guests: Vec<VmId>,
        found: &mut BTreeSet<VmId>,
    ) {
        let me = membership.me;
        let read = membership.replica.read(move |replica| {
            let mut copies = Vec::new();
            for id in guests {
                for copy in vm_index::copies_of::<VmId>(replica, id.as_str()) {
                    copies.push((id.clone(), vm_index::nodes_of(replica, copy.as_str()), copy));
                }
            }
            copies
        });

        // The index lags by some seconds, so a new copy can be on any node.
        let mut peers = Vec::from_iter(membership.members.alive());
        peers.retain(|node| *node != me);
        let mut open = Vec::new();
        for (id, hosts, copy) in read.await.unwrap_or_default() {
            let nodes = peers.iter().filter(|node| hosts.is_empty() || hosts.contains(node));
            for node in nodes.take(WATCHED_NODES_MAX) {
                open.push((id.clone(), *node, copy.clone()));
            }
        }

        while !open.is_empty() {
            let nodes: BTreeSet<NodeId> = open.iter().map(|(_, node, _)| *node).collect();
            let listings = self.0.guests.fetch_guests(&Vec::from_iter(nodes)).await;
            open.retain(|(id, node, copy)| {
                let Some(listing) = listings.get(node).filter(|listing| listing.age.is_none())
                else {
                    return true;
                };
                if is_running_copy(copy, &listing.inventory) {
                    found.insert(id.clone());
                }
                false
            });
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns what the replica alone says about the next boot.
pub(super) async fn read_verdict(membership: &Membership) -> Option<BootVerdict> {
    let me = membership.me;
    let read = membership.replica.read(move |replica| {
        let mut verdict =
            BootVerdict { stale: vm_index::stale_on(replica, me), ..BootVerdict::default() };
        if !FormerCluster::are_all_gone(replica) {
            verdict.on_trial = guests_on_trial(replica, me);
        }
        verdict
    });
    read.await.ok()
}

/// Returns whether one of the guests may have a backup or a replica, and so may have been restored.
async fn has_copies(membership: &Membership, guests: Vec<VmId>) -> bool {
    let read = membership.replica.read(move |replica| {
        // A recovery ends its replica's entry, and a sync may bring that before the stale mark.
        !ReplicationJob::all(replica).is_empty()
            || guests.iter().map(VmId::as_str).any(|uuid| {
                BackupRecord::of(replica, uuid) != BackupRecord::default()
                    || ReplicationPolicy::of_guest(replica, uuid).is_some()
                    || !vm_index::replica_nodes_of(replica, uuid).is_empty()
                    || !vm_index::stale_nodes_of(replica, uuid).is_empty()
            })
    });
    read.await.unwrap_or(true)
}
