//! Finds the duplicates and the running copies of this node's VMs.
//!
//! Only the nodes that the replicated index names are asked, so usually none is.

use std::collections::{BTreeMap, BTreeSet};

use peerage_crdt::Replica;
use peerage_guest::vm::VmId;
use peerage_guest::vm::health::{Outage, Outages, VmProblemKind, is_duplicate, is_running_copy};
use peerage_inventory::{Engine, Guest, Health, Inventory, Source, vm_index};
use peerage_node::membership::Membership;
use peerage_types::id::NodeId;
use tracing::warn;

use crate::Vms;
use crate::identity::commit_edits;

/// Maximum number of nodes whose guests are watched.
pub(super) const WATCHED_NODES_MAX: usize = 64;

pub(super) const STALE_MESSAGE: &str =
    "the guest is stale, because it was restored on another node while its host was off";

/// A VM that conflicts, or may conflict, with a VM of this node.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    vm: VmId,
    /// The UUID of a restored copy, or that of `vm` for a duplicate.
    other: VmId,
    node: NodeId,
}

pub(super) struct Conflict {
    pub(super) vm: VmId,
    pub(super) kind: VmProblemKind,
    pub(super) message: String,
}

#[derive(Default)]
pub(super) struct ConflictReport {
    pub(super) conflicts: Vec<Conflict>,
    /// The VMs that may conflict with a VM of a member whose guests are unknown.
    pub(super) unchecked: BTreeSet<VmId>,
}

/// Makes the index list exactly these VMs for this node. It writes only if they have changed.
pub(super) async fn update_index(vms: &Vms, uuids: BTreeSet<String>) {
    let Some(membership) = vms.0.node.membership() else { return };
    let me = membership.me;
    let written = commit_edits(&membership, move |replica, views| {
        vm_index::listing_edits(replica, me, &uuids, |node| views.roster.is_current(node))
    });
    // The next inspection tries again.
    if let Err(error) = written.await {
        warn!(%error, "cannot update the index of VMs");
    }
}

/// Returns the conflicts with online nodes. A copy matters if its original runs or is due to start.
pub(super) async fn find_conflicts(
    vms: &Vms,
    guests: &BTreeMap<VmId, Guest>,
    outages: &Outages,
) -> ConflictReport {
    let Some(membership) = vms.0.node.membership() else { return ConflictReport::default() };
    let mut candidates = read_candidates(&membership, guests.keys().cloned().collect()).await;
    candidates.retain(|Candidate { vm, other, node }| {
        // A candidate with the VM's own UUID is a duplicate, and any other is a restored copy.
        if vm == other {
            return *node != membership.me;
        }
        !guests[vm].state.is_off() || outages.of(vm) == Some(Outage::NotStarted)
    });
    if candidates.is_empty() {
        return ConflictReport::default();
    }

    let mut nodes = membership.members.alive();
    nodes.retain(|node| candidates.iter().any(|candidate| candidate.node == *node));
    let nodes: Vec<NodeId> = nodes.into_iter().take(WATCHED_NODES_MAX).collect();
    let mut listings = vms.0.guests.fetch_guests(&nodes).await;
    // Only a listing that is out of date has an age.
    listings.retain(|_, listing| listing.age.is_none());

    let mut conflicts = Vec::new();
    let mut unchecked = BTreeSet::new();
    for Candidate { vm, other, node } in candidates {
        let listing = listings.get(&node);
        let has_answered =
            listing.is_some_and(|listing| is_listed(&listing.inventory, vm.engine()));
        if !has_answered && membership.roster().is_current(&node) {
            unchecked.insert(vm.clone());
        }

        let Some(listing) = listing else { continue };
        let node = membership.roster().name_of(&node);
        if vm == other && is_duplicate(&guests[&vm], &listing.inventory) {
            let message = format!("{node} has a VM with the same UUID");
            conflicts.push(Conflict { vm, kind: VmProblemKind::Duplicate, message });
        } else if vm != other && is_running_copy(&other, &listing.inventory) {
            // Whoever may see the original may not be allowed to see the copy's name.
            let message = format!("its restored copy {other} also runs, on {node}");
            conflicts.push(Conflict { vm, kind: VmProblemKind::RestoredCopy, message });
        }
    }
    ConflictReport { conflicts, unchecked }
}

/// Returns whether the inventory has a current list of the engine's guests.
pub(super) fn is_listed(inventory: &Inventory, engine: Engine) -> bool {
    let status = inventory.status(Source { engine, user: None });
    status.is_some_and(|status| status.health == Health::Ok && status.known_ms.is_none())
}

async fn read_candidates(membership: &Membership, ids: Vec<VmId>) -> BTreeSet<Candidate> {
    let mut candidates = BTreeSet::new();

    let read = membership.replica.read(move |replica: &Replica| {
        for vm in ids {
            let copies: Vec<VmId> = vm_index::copies_of(replica, vm.as_str());
            for other in copies.iter().chain([&vm]) {
                // A stale original is reported on its own node.
                let stale = vm_index::stale_nodes_of(replica, other.as_str());
                let nodes = vm_index::nodes_of(replica, other.as_str());
                for node in nodes.into_iter().filter(|node| !stale.contains(node)) {
                    candidates.insert(Candidate { vm: vm.clone(), other: other.clone(), node });
                }
            }
        }
        candidates
    });
    // A read fails only when the membership has ended.
    read.await.unwrap_or_default()
}
