//! Makes takeovers obey the affinity rules, without any agreement between the nodes.
//!
//! Each node computes the same plan for the VMs of the failed hosts, which decides who tries first.
//! The nodes' views can differ, so each also refuses the takeovers that a required rule forbids,
//! counting those that it has begun.

use std::collections::{BTreeMap, BTreeSet};

use peerage_guest::vm::VmId;
use peerage_guest::vm::failover::{
    DueWork, LeaseReport, LeaseState, PREFERRED_NODES_MAX, StorageReport, WantedState,
};
use peerage_inventory::failover::FailoverRecords;
use peerage_inventory::{Engine, guest_hash, vm_index};
use peerage_node::membership::Membership;
use peerage_types::id::NodeId;

use super::jobs::{FailoverJobs, Progress};
use crate::Vms;
use crate::affinity::{GuestMap, forbidden_node_error};

/// Maximum number of VMs with an order of their own. All orders must fit into one frame.
const ORDERS_MAX: usize = 512;

/// Bars the takeovers that a rule forbids, and returns the order of the nodes for each VM with a rule.
pub(super) async fn plan_takeovers(
    vms: &Vms,
    membership: &Membership,
    records: &FailoverRecords,
    jobs: &FailoverJobs,
    reports: &mut BTreeMap<String, StorageReport>,
) -> BTreeMap<VmId, Vec<String>> {
    let alive = membership.members.alive();
    let mut orders = BTreeMap::new();
    let mut leases = reports.values().flat_map(|report| &report.vms);
    if !vms.has_affinity_rules() || !leases.any(|vm| is_orphan(vm, &alive)) {
        return orders;
    }

    // A lease names its owner before that node lists the VM.
    let nodes = Vec::from_iter(membership.roster().current().map(|member| member.id));
    let mut map = GuestMap::new(membership, vms.0.guests.cached_guests(&nodes)).await;
    vms.place_migrating_guests(&mut map);
    let mut orphans = Vec::new();
    for (storage, report) in reports {
        for vm in &mut report.vms {
            let guest = map.locate(&vms.traits_of(&vm.id, &vm.name, &vm.node_id));
            let has_lost_owner = is_orphan(vm, &alive);
            map.placement.place(guest, vm.node_id.parse().ok().filter(|_| !has_lost_owner));
            if has_lost_owner && map.placement.has_rules(guest) {
                orphans.push((guest, storage, vm));
            }
        }
    }
    orphans.sort_by_cached_key(|(_, _, vm)| {
        (vm.wanted != WantedState::Running, vm.startup.rank(), vm.id.clone())
    });

    let labels = membership.labels();
    let mut plan = map.placement.clone();
    for (guest, storage, vm) in orphans.iter().take(ORDERS_MAX) {
        let supervising = records.nodes.iter().filter(|(_, storages)| storages.contains(*storage));
        let mut nodes = Vec::from_iter(supervising.map(|(node, _)| *node));
        nodes.retain(|node| {
            let is_up = *node == membership.me || alive.contains(node);
            is_up && labels.maintenance(node).is_none() && node.to_string() != vm.node_id
        });
        if vm.uses_replica {
            let id = vm.id.to_string();
            let read =
                membership.replica.read(move |replica| vm_index::replica_nodes_of(replica, &id));
            let holders = read.await.unwrap_or_default();
            nodes.retain(|node| holders.contains(node));
        }
        nodes.sort_by_cached_key(|node| {
            let position = vm.preferred_nodes.iter().position(|id| *id == node.to_string());
            let weight = guest_hash(Engine::Libvirt, &format!("{} {node}", vm.id));
            (position.unwrap_or(usize::MAX), weight)
        });
        plan.choose(*guest, &mut nodes);
        let order = nodes.iter().take(PREFERRED_NODES_MAX).map(ToString::to_string);
        orders.insert(vm.id.clone(), order.collect());
    }

    // A VM that keeps failing here must not keep the node from another.
    orphans.sort_by_key(|(_, _, vm)| jobs.progress(&vm.id));
    for (guest, _, vm) in orphans {
        if jobs.progress(&vm.id) != Progress::Begun {
            if vm.due != Some(DueWork::TakeOver) {
                continue;
            }
            if let Some(rule) = map.placement.forbidding_rule(guest, membership.me) {
                vm.due = None;
                vm.problem = Some(forbidden_node_error(&rule, &vms.0.node.name()).message);
                continue;
            }
        }
        map.placement.place(guest, Some(membership.me));
    }
    orders
}

fn is_orphan(vm: &LeaseReport, alive: &BTreeSet<NodeId>) -> bool {
    let is_overdue = matches!(vm.lease, LeaseState::Expiring | LeaseState::Expired);
    let is_owner_alive = vm.node_id.parse().is_ok_and(|owner: NodeId| alive.contains(&owner));
    let is_armed = vm.lease != LeaseState::Disarmed;
    !vm.is_own && is_armed && (is_overdue || vm.due.is_some() || !is_owner_alive)
}

impl Vms {
    /// Returns why a rule would keep this node from taking a VM over, if its owner failed now.
    pub fn affinity_obstacle(&self, map: &mut GuestMap, vm: &LeaseReport) -> Option<String> {
        let guest = map.locate(&self.traits_of(&vm.id, &vm.name, &vm.node_id));
        let owner = vm.node_id.parse().ok().filter(|_| map.placement.has_rules(guest))?;
        let rule = map.vacated(owner, |_| true).forbidding_rule(guest, self.0.node.id())?;
        Some(forbidden_node_error(&rule, &self.0.node.name()).message)
    }
}
