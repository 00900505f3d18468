//! Finds the documents that the guests on a bridge depend on.

use std::collections::{BTreeMap, BTreeSet};

use super::cluster::Host;
use super::documents::{Document, Documents, Kind, nodes_by_document, parse};

/// A vnet or a bridge on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuestBridge {
    /// The ID of its document.
    pub id: String,
    /// Whether guests can use VLAN tags.
    pub is_vlan_aware: bool,
    /// The IDs of its own document, its zone, its subnets, and the interfaces that carry it.
    pub dependencies: BTreeSet<String>,
}

/// Returns the vnets and bridges that the settings give a host, by the name of their device.
pub fn bridges_of_host(documents: &Documents, host: &Host) -> BTreeMap<String, GuestBridge> {
    let parsed = parse(documents);
    let mut local = BTreeMap::new();
    for (id, nodes) in nodes_by_document(documents) {
        if let Some(Ok(document)) = parsed.get(id)
            && host.is_among(nodes.as_deref())
            && document.parent_id().is_none_or(|parent| documents.contains_key(parent))
        {
            local.insert(id, document);
        }
    }

    let mut bridges = BTreeMap::new();
    for (&id, document) in &local {
        let is_vlan_aware = match &document.kind {
            Kind::Vnet(vnet) => vnet.vlanaware,
            Kind::Bridge { bridge_vlan_aware, .. } => *bridge_vlan_aware,
            _ => continue,
        };
        let dependencies = transitive_dependencies(id, &local);
        let device = document.device_name(id).unwrap_or(id).to_owned();
        bridges.insert(device, GuestBridge { id: id.to_owned(), is_vlan_aware, dependencies });
    }
    bridges
}

fn transitive_dependencies(id: &str, local: &BTreeMap<&str, &Document>) -> BTreeSet<String> {
    let mut dependencies = BTreeSet::from([id.to_owned()]);
    let mut unvisited = vec![id];
    while let Some(id) = unvisited.pop() {
        let document = local[id];
        for (&other_id, other) in local {
            let is_needed = document.parent_id() == Some(other_id)
                || matches!(&other.kind, Kind::Subnet(subnet) if subnet.vnet == id)
                || other.device_name(other_id).is_some_and(|name| is_carried_by(document, name));
            if is_needed && dependencies.insert(other_id.to_owned()) {
                unvisited.push(other_id);
            }
        }
    }
    dependencies
}

fn is_carried_by(document: &Document, device: &str) -> bool {
    match &document.kind {
        Kind::Vlan { bridge: lower }
        | Kind::Qinq { bridge: lower, .. }
        | Kind::VlanInterface { vlan_raw_device: lower, .. } => lower.as_str() == device,
        _ => document.ports().iter().any(|port| port.as_str() == device),
    }
}
