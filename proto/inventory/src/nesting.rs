//! Detects nested nodes: members that run as guests of other members.

use std::collections::BTreeMap;

use peerage_types::id::NodeId;

use super::guest::GuestKey;
use super::inventory::Inventory;

/// An identifier visible both to the hypervisor and to the system inside the guest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum HardwareId<'i> {
    Machine(u64),
    Mac(&'i str),
}

/// Maps each member that runs as a guest to its host node and guest key. Members are matched by
/// machine id or MAC address. A member that matches several guests is omitted, and the result has
/// no cycles.
pub fn hosts(inventories: &[(NodeId, &Inventory)]) -> BTreeMap<NodeId, (NodeId, GuestKey)> {
    let mut members: BTreeMap<HardwareId<'_>, Vec<NodeId>> = BTreeMap::new();
    for (node, inventory) in inventories {
        for hardware_id in hardware_ids(inventory.machine, &inventory.macs) {
            members.entry(hardware_id).or_default().push(*node);
        }
    }

    let mut candidates: BTreeMap<NodeId, Vec<(NodeId, GuestKey)>> = BTreeMap::new();
    for (host, inventory) in inventories {
        for guest in &inventory.guests {
            // Ignore identifiers shared by several members: Docker assigns the same MAC address on
            // every host.
            let owners = hardware_ids(guest.machine, &guest.macs).filter_map(|id| members.get(&id));
            let mut sole_owners = owners.filter(|nodes| nodes.len() == 1).map(|nodes| nodes[0]);
            if let Some(member) = sole_owners.find(|node| node != host) {
                candidates.entry(member).or_default().push((*host, guest.full_key()));
            }
        }
    }

    let mut hosts: BTreeMap<NodeId, (NodeId, GuestKey)> = BTreeMap::new();
    for (member, guests) in candidates {
        let Ok([(host, guest)]) = <[_; 1]>::try_from(guests) else { continue };
        let mut ancestors = std::iter::successors(Some(host), |node| Some(hosts.get(node)?.0));
        let would_form_cycle = ancestors.any(|node| node == member);
        if !would_form_cycle {
            hosts.insert(member, (host, guest));
        }
    }
    hosts
}

fn hardware_ids(machine: Option<u64>, macs: &[String]) -> impl Iterator<Item = HardwareId<'_>> {
    machine.map(HardwareId::Machine).into_iter().chain(macs.iter().map(|mac| HardwareId::Mac(mac)))
}
