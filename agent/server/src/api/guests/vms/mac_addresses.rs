//! Checks the MAC addresses of new cards against the inventories of all nodes.

use std::collections::{BTreeMap, BTreeSet};

use peerage_access_proto::Caller;
use peerage_guest::vm::mac::unused_macs;
use peerage_guest::vm::{NicOptions, VmId};
use peerage_guests::NodeGuests;
use peerage_inventory::{Guest, mac as parse_mac};
use peerage_types::id::NodeId;

use crate::api::Agent;

impl Agent {
    /// Returns random addresses that no guest or host has. For a node that does not answer, its
    /// last known inventory counts.
    pub(super) async fn unused_mac_addresses(&self, prefix: Option<&str>) -> Vec<String> {
        let guests_by_node = self.fetch_guests_of(&self.all_nodes()).await;
        let mut known = BTreeSet::new();
        for NodeGuests { inventory, .. } in guests_by_node.values() {
            let of_guests = inventory.guests.iter().flat_map(|guest| &guest.macs);
            known.extend(of_guests.chain(&inventory.macs).map(String::as_str));
        }
        unused_macs(prefix, &known, rand::random)
    }

    /// Returns a warning for each chosen address that a guest other than `changed_vm` has. It is no
    /// error, because that guest may be on another network, or about to be replaced.
    pub(super) async fn duplicate_mac_warnings(
        &self,
        caller: &Caller,
        nics: Vec<&NicOptions>,
        changed_vm: Option<&VmId>,
    ) -> Vec<String> {
        let addresses: Vec<String> =
            nics.iter().filter_map(|nic| nic.mac.as_deref()).filter_map(parse_mac).collect();
        if addresses.is_empty() {
            return Vec::new();
        }

        let nodes = self.all_nodes();
        let guests_by_node = self.fetch_guests_of(&nodes).await;

        let mut warnings = Vec::new();
        for address in &addresses {
            let Some((node_id, guest)) = find_owner(&guests_by_node, address, changed_vm) else {
                continue;
            };
            let visibility = self.visibility_filter(caller);
            let is_visible =
                visibility.may_audit_guest(&node_id.to_string(), guest.engine, guest.key());
            // The warning names the other guest only if the caller may see it.
            let warning = match nodes.iter().find(|node| node.id == node_id) {
                Some(node) if is_visible => format!(
                    "{}/{} also has the MAC address {address}: do not run both on one network",
                    node.name, guest.name
                ),
                _ => format!(
                    "the MAC address {address} is already in use: do not run both guests on one \
                     network"
                ),
            };
            warnings.push(warning);
        }
        warnings
    }
}

/// Returns the first guest other than `ignored_vm` that has a MAC address, with the guest's node.
fn find_owner<'a>(
    guests_by_node: &'a BTreeMap<NodeId, NodeGuests>,
    address: &str,
    ignored_vm: Option<&VmId>,
) -> Option<(NodeId, &'a Guest)> {
    let ignored_id = ignored_vm.map(VmId::to_string);
    for (node_id, node_guests) in guests_by_node {
        for guest in &node_guests.inventory.guests {
            let is_ignored = ignored_id.as_ref() == Some(&guest.id);
            if !is_ignored && guest.macs.iter().any(|guest_mac| guest_mac == address) {
                return Some((*node_id, guest));
            }
        }
    }
    None
}
