//! Finds network documents that cannot take effect, alone or beside another.

use std::collections::BTreeMap;
use std::fmt;

use peerage_settings::field_problem::FieldProblem;

use super::documents::{Document, Documents, Kind, Parsed, SECTION, parse};
use super::plan::LinkName;

/// A reason why a document cannot take effect.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Conflict {
    /// The document's ID.
    pub document: String,
    /// The ID of the document that it conflicts with.
    pub other: Option<String>,
    /// What is wrong. If there is another document, that is the subject of this text.
    pub reason: String,
    /// The field of `document` to correct, if it is a single one.
    pub field: Option<String>,
}

/// A document that uses a name, a port, a tag or a subnet, and the field that says so.
#[derive(Clone, Copy)]
struct Claimant<'d> {
    id: &'d str,
    document: &'d Document,
    field: &'static str,
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.other {
            Some(other) => write!(f, "{SECTION}{other} {}", self.reason),
            None => f.write_str(&self.reason),
        }
    }
}

/// Returns the conflicts of the enabled documents. One between two documents is listed for both.
pub fn find_conflicts(documents: &Documents) -> Vec<Conflict> {
    conflicts_of(&parse(documents))
}

pub(super) fn conflicts_of(parsed: &Parsed<'_>) -> Vec<Conflict> {
    let mut conflicts = Vec::new();
    let mut claims: BTreeMap<String, Vec<Claimant<'_>>> = BTreeMap::new();
    let mut subnets = Vec::new();
    for (id, document) in parsed {
        let checked = match document {
            Ok(document) => check(id, document, parsed),
            Err(problem) => Err(problem.clone()),
        };
        if let Err(FieldProblem { message: reason, field, .. }) = checked {
            conflicts.push(Conflict { document: (*id).to_owned(), other: None, reason, field });
        }
        let Ok(document) = document else { continue };
        for (field, claim) in exclusive_claims(id, document, parsed) {
            claims.entry(claim).or_default().push(Claimant { id, document, field });
        }
        if let Kind::Subnet(subnet) = &document.kind {
            subnets.push((subnet.cidr.0, Claimant { id, document, field: "cidr" }));
        }
    }

    let mut report = |one: Claimant<'_>, other: Claimant<'_>, reason: &str| {
        if share_a_node(one.document, other.document, parsed) {
            conflicts.extend([(one, other), (other, one)].map(|(claimant, other)| Conflict {
                document: claimant.id.to_owned(),
                other: Some(other.id.to_owned()),
                reason: reason.to_owned(),
                field: Some(claimant.field.to_owned()),
            }));
        }
    };
    for (claim, claimants) in &claims {
        for (index, one) in claimants.iter().enumerate() {
            for other in claimants[index + 1..].iter().filter(|other| other.id != one.id) {
                let reason = format!("also uses {claim}: choose another, or other nodes");
                report(*one, *other, &reason);
            }
        }
    }

    // In sorted order, the subnets inside a subnet follow it directly.
    subnets.sort_by_key(|(cidr, ..)| *cidr);
    for (index, (cidr, claimant)) in subnets.iter().enumerate() {
        for (_, other) in subnets[index + 1..].iter().take_while(|(inner, _)| cidr.contains(inner))
        {
            let reason = "has an overlapping subnet: choose another cidr, or other nodes";
            report(*claimant, *other, reason);
        }
    }
    conflicts
}

fn check(id: &str, document: &Document, parsed: &Parsed<'_>) -> Result<(), FieldProblem> {
    let name = document.device_name(id).map(|name| LinkName::try_from(name.to_owned()));
    let name = name.transpose().map_err(|why| match document.interface() {
        Some(_) => FieldProblem::at("iface", format!("{why}; `iface` sets the name")),
        None => {
            FieldProblem::at("name", format!("{why}; a vnet's bridge has the name of the vnet"))
        }
    })?;
    if name.is_some_and(|name| document.ports().contains(&name)) {
        return Err(FieldProblem::general("a device cannot be its own port"));
    }
    if let Some(interface) = document.interface() {
        if interface.cidr.or(interface.cidr6).is_some() && document.single_node().is_none() {
            let message = "it has an IP address, so `nodes` must list exactly one node";
            return Err(FieldProblem::at("nodes", message));
        }
        for (field, gateway, cidr) in [
            ("gateway", interface.gateway, interface.cidr),
            ("gateway6", interface.gateway6, interface.cidr6),
        ] {
            let Some(gateway) = gateway else { continue };
            let is_link_local =
                matches!(gateway, std::net::IpAddr::V6(ip) if ip.is_unicast_link_local());
            if !is_link_local && !cidr.is_some_and(|cidr| cidr.0.contains(&gateway)) {
                let message =
                    format!("the gateway {gateway} is outside the network of its address");
                return Err(FieldProblem::at(field, message));
            }
        }
    }

    match (&document.kind, document.parent(parsed).map(|parent| &parent.kind)) {
        (Kind::Bond { primary: Some(primary), slaves, .. }, _) if !slaves.contains(primary) => {
            let message = format!("bond-primary {primary} is not one of its slaves");
            Err(FieldProblem::at("bond-primary", message))
        }
        (Kind::Bond { primary: Some(_), bond_mode, .. }, _)
            if !["active-backup", "balance-tlb", "balance-alb"].contains(&&*bond_mode.0) =>
        {
            Err(FieldProblem::at(
                "bond-primary",
                format!(
                    "the mode {bond_mode} has no primary: unset bond-primary, or use active-backup"
                ),
            ))
        }
        (Kind::Vnet(vnet), Some(Kind::Vlan { .. } | Kind::Vxlan { .. })) if vnet.tag.is_none() => {
            Err(FieldProblem::at("tag", "tag is missing: a vnet in a vlan or vxlan zone needs one"))
        }
        (Kind::Vnet(vnet), Some(Kind::Vlan { .. } | Kind::Qinq { .. }))
            if vnet.tag > Some(4094) =>
        {
            Err(FieldProblem::at("tag", "tag must be a VLAN from 1 to 4094 in a vlan or qinq zone"))
        }
        _ => Ok(()),
    }
}

/// Describes what no other document may use on the same node, each after the field that claims it.
fn exclusive_claims(
    id: &str,
    document: &Document,
    parsed: &Parsed<'_>,
) -> Vec<(&'static str, String)> {
    let tagged = match (&document.kind, document.parent(parsed).map(|parent| &parent.kind)) {
        (Kind::VlanInterface { vlan_raw_device, vlan_id, .. }, _) => {
            Some(vlan_claim(vlan_raw_device, *vlan_id))
        }
        (Kind::Qinq { bridge, tag, .. }, _) => Some(vlan_claim(bridge, *tag)),
        (Kind::Vnet(vnet), Some(Kind::Vlan { bridge })) => {
            vnet.tag.map(|tag| vlan_claim(bridge, tag))
        }
        (Kind::Vnet(vnet), Some(Kind::Vxlan { .. })) => {
            vnet.tag.map(|tag| format!("the VXLAN tag {tag}"))
        }
        (Kind::Vnet(vnet), Some(Kind::Qinq { .. })) => Some(match vnet.tag {
            Some(tag) => format!("the tag {tag} in its zone {}", vnet.zone),
            None => format!("the untagged network of its zone {}", vnet.zone),
        }),
        _ => None,
    };
    let name_field = if document.interface().is_some() { "iface" } else { "name" };
    let port_field =
        if matches!(document.kind, Kind::Bond { .. }) { "slaves" } else { "bridge_ports" };
    let tag_field =
        if matches!(document.kind, Kind::VlanInterface { .. }) { "vlan-id" } else { "tag" };

    let name = document.device_name(id).map(|name| (name_field, format!("the device name {name}")));
    let ports = document.ports().iter().map(|port| (port_field, format!("the port {port}")));
    let tagged = tagged.map(|claim| (tag_field, claim));
    name.into_iter().chain(ports).chain(tagged).collect()
}

fn vlan_claim(parent: &LinkName, tag: u32) -> String {
    format!("VLAN {tag} on {parent}")
}

/// Returns whether both take effect on some node. Effective nodes of `None` mean all nodes.
fn share_a_node(one: &Document, other: &Document, parsed: &Parsed<'_>) -> bool {
    match (one.effective_nodes(parsed), other.effective_nodes(parsed)) {
        (Some(one), Some(other)) => one.iter().any(|node| other.contains(node)),
        (Some(nodes), None) | (None, Some(nodes)) => !nodes.is_empty(),
        (None, None) => true,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_side_of_a_conflict_names_its_own_field() {
        let vnet = json!({"type": "vnet", "zone": "z", "tag": 7});
        let vlan = json!({"type": "vlan-interface", "vlan-raw-device": "br0", "vlan-id": 7});
        let bridge = json!({"type": "bridge", "bridge_ports": ["eth1"]});
        let bond = json!({"type": "bond", "slaves": ["eth1"]});
        let renamed = json!({"type": "bridge", "iface": "one"});
        for (one, other, expected) in [
            (&vnet, &vlan, ["tag", "vlan-id"]),
            (&bridge, &bond, ["bridge_ports", "slaves"]),
            (&vnet, &renamed, ["name", "iface"]),
        ] {
            let all = json!({"one": one, "other": other, "z": {"type": "vlan", "bridge": "br0"}});
            let documents: Documents = serde_json::from_value(all).unwrap();
            let conflicts = find_conflicts(&documents);
            let fields = conflicts.iter().map(|conflict| conflict.field.as_deref());
            assert_eq!(Vec::from_iter(fields), expected.map(Some));
        }
    }
}
