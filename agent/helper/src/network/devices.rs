//! Creates, changes and deletes devices.

use std::cmp::Reverse;

use peerage_network::{HOST_GROUP, Link, LinkKind, Plan, VLAN_TAG_BYTES, VNET_GROUP};

use super::error::NetworkError;
use super::observe::{self, Device, Host};
use super::pass::{NO_DOCUMENT, Pass};
use super::{addresses, guest_ports, ports, sysctls, tunnels, wireguard};
use crate::program::change_with;

/// Deletes peerage's devices that the plan lacks, or that cannot be changed to match it.
pub(super) fn delete_stale(plan: &Plan, pass: &mut Pass<'_>) -> Result<(), NetworkError> {
    let mut stale = Vec::new();
    for device in pass.host.devices.values().filter(|device| device.is_owned()) {
        let matches_plan =
            device.link_in(plan).is_some_and(|link| can_keep(device, link, &pass.host));
        if !matches_plan && !pass.kept.contains(&device.ifname) {
            stale.push(device.clone());
        }
    }
    if stale.is_empty() {
        return Ok(());
    }

    // The record comes first, because the kernel forgets the ports with their bridge.
    guest_ports::record(&stale, pass)?;
    // Newest first, because deleting a device also deletes those that are built on it.
    stale.sort_by_key(|device| Reverse(device.ifindex));
    for device in &stale {
        let document = device.link_in(plan).map_or(NO_DOCUMENT, |link| &link.document);
        if pass.needs(document, &format!("ip link delete dev {}", device.ifname)) {
            let deleted = change_with(&["ip", "link", "delete", "dev", &device.ifname], "");
            if document != NO_DOCUMENT {
                pass.report(document, deleted);
            }
        }
    }
    pass.observe_again()
}

/// Returns whether a device can be changed to match `link`. A bridge is never recreated, because that
/// would disconnect its guests.
fn can_keep(device: &Device, link: &Link, host: &Host) -> bool {
    match link.kind {
        LinkKind::Bridge { .. } => device.kind() == "bridge",
        LinkKind::WireGuard { .. } => true,
        _ => device.ifalias == alias(link, host),
    }
}

/// Returns the alias that records with which parameters a device was set up.
fn alias(link: &Link, host: &Host) -> String {
    let parameters = match &link.kind {
        LinkKind::Bridge { vlans } => format!("bridge vlans {vlans:?}"),
        LinkKind::Bond { primary: Some(port), .. } => {
            format!("{} primary {port}", type_arguments(link, host))
        }
        _ => type_arguments(link, host),
    };
    format!("peerage: {parameters:.200}")
}

fn type_arguments(link: &Link, host: &Host) -> String {
    match &link.kind {
        LinkKind::Bond { mode, hash_policy, .. } => {
            format!("type bond mode {mode} miimon 100 xmit_hash_policy {hash_policy}")
        }
        LinkKind::Vlan { parent, id, protocol, .. } => {
            format!("link {parent} type vlan protocol {protocol} id {id}")
        }
        LinkKind::Vxlan { vni, port, is_ipv6, via, .. } => {
            let local = match tunnels::local_address(link, host) {
                Some(address) => format!(" local {address}"),
                None if *is_ipv6 => " local ::".to_owned(),
                None => String::new(),
            };
            let via = via.as_ref().map(|device| format!(" dev {device}")).unwrap_or_default();
            format!("type vxlan id {vni} dstport {port}{local}{via}")
        }
        LinkKind::WireGuard { .. } => "type wireguard".to_owned(),
        LinkKind::Macvlan { parent } => format!("link {parent} type macvlan mode private"),
        _ => "type bridge".to_owned(),
    }
}

/// Creates or changes a device, with its ports and addresses.
pub(super) fn reconcile(link: &Link, pass: &mut Pass<'_>) -> Result<(), NetworkError> {
    let Link { name, document, .. } = link;
    match pass.host.get(name) {
        Ok(device) if device.is_owned() => {}
        _ if matches!(link.kind, LinkKind::WireGuard { .. }) => {
            wireguard::check_available()?;
            wireguard::create(link, pass)?;
        }
        Ok(_) => {
            return Err(NetworkError::Conflict(format!(
                "this node has a device {name} that peerage did not create: choose another name, \
                 or remove it from the host's network configuration"
            )));
        }
        Err(_) => create(link, pass)?,
    }
    let Some(device) = pass.host.owned(name).cloned() else { return Ok(()) };
    prepare_vlan_parent(link, pass)?;
    if let Some(mac) = link.mac_text().filter(|mac| *mac != device.address) {
        pass.set(document, name, &format!("address {mac}"))?;
        pass.unannounced.insert(name.clone());
    }

    // The alias is set after the ports and the MTU, so a pass that is interrupted repeats them.
    let alias = alias(link, &pass.host);
    let has_new_parameters = device.ifalias != alias;
    if let LinkKind::Bridge { vlans } = &link.kind
        && vlans.is_some() != device.filters_vlans()
    {
        let arguments = format!("type bridge vlan_filtering {}", u8::from(vlans.is_some()));
        pass.set(document, name, &arguments)?;
    }

    // A bridge without its uplink still connects the local guests, so carry on after a failure.
    let mut outcome = Ok(());
    for port in &link.ports {
        outcome = outcome.and(ports::enslave(port, link, has_new_parameters, pass));
    }
    outcome = outcome.and(set_mtu(link, has_new_parameters, pass));
    sysctls::reconcile(link, pass);
    if has_new_parameters && pass.needs(document, &format!("ip link set dev {name} alias")) {
        change_with(&["ip", "link", "set", "dev", name.as_str(), "alias", &alias], "")?;
    }
    if link.autostart && !device.is_up() {
        bring_up(link, pass)?;
    }

    match &link.kind {
        // A tunnel that only receives loses its peers later, once its bridge sends through the other.
        LinkKind::Vxlan { peers, .. } if !peers.is_empty() => {
            tunnels::reconcile_peers(link, peers, pass)?
        }
        LinkKind::Macvlan { .. } => keep_gateway_local(link, pass)?,
        LinkKind::WireGuard { .. } => wireguard::configure(link, pass)?,
        _ => {}
    }
    addresses::add_missing(link, pass);
    ports::check_carrier(link, pass);
    outcome
}

fn prepare_vlan_parent(link: &Link, pass: &mut Pass<'_>) -> Result<(), NetworkError> {
    let LinkKind::Vlan { parent, id, .. } = &link.kind else { return Ok(()) };
    // A bridge that filters VLANs passes only its own ones to the devices on top of it.
    if pass.host.get(parent)?.filters_vlans() {
        let id = u64::from(*id);
        ports::add_vlans(&link.document, parent, &[(id, id)], "self", pass)?;
    }
    if link.autostart && !pass.host.get(parent)?.is_up() {
        pass.set(&link.document, parent, "up")?;
    }
    Ok(())
}

fn bring_up(link: &Link, pass: &mut Pass<'_>) -> Result<(), NetworkError> {
    let name = link.name.clone();
    pass.change(&link.document, &format!("ip link set dev {name} up")).map_err(|why| {
        let conflict = tunnels::explain_conflict(link, &pass.host, &why);
        conflict.unwrap_or(NetworkError::Set { name, arguments: "up".to_owned(), why })
    })
}

fn create(link: &Link, pass: &mut Pass<'_>) -> Result<(), NetworkError> {
    let Link { name, document, .. } = link;
    // Fail early if the parent device is missing.
    match &link.kind {
        LinkKind::Vlan { parent, .. } if !pass.would_create(parent) => {
            pass.host.get(parent)?;
        }
        LinkKind::Macvlan { parent } if !pass.would_create(parent) => {
            pass.host.owned(parent).ok_or(NetworkError::VnetNotApplied)?;
        }
        LinkKind::Vxlan { via: Some(via), .. }
            if !pass.would_create(via) && pass.host.owned(via).is_none() =>
        {
            wireguard::check_available()?;
            return Err(NetworkError::Disappeared { name: via.clone() });
        }
        _ => {}
    }
    let group = if link.is_of_vnet { VNET_GROUP } else { HOST_GROUP };
    // udev replaces a random MAC address, but not one that was given.
    let mac = link.mac_text().map(|mac| format!("address {mac} ")).unwrap_or_default();
    let arguments = type_arguments(link, &pass.host);
    pass.created.insert(name.clone());
    let command = format!("ip link add name {name} group {group} {mac}{arguments}");
    if let Err(why) = pass.change(document, &command) {
        let conflict = tunnels::explain_conflict(link, &pass.host, &why);
        return Err(conflict.unwrap_or(NetworkError::Create {
            name: name.clone(),
            arguments,
            why,
        }));
    }
    pass.refresh(name)
}

fn set_mtu(link: &Link, has_new_parameters: bool, pass: &mut Pass<'_>) -> Result<(), NetworkError> {
    let Link { name, document, .. } = link;
    let Some(mtu) = link.mtu.or_else(|| derived_mtu(link, &pass.host)) else { return Ok(()) };
    if let LinkKind::Vlan { parent, .. } = &link.kind
        && let available = pass.host.get(parent)?.mtu
        && available < mtu
    {
        return Err(NetworkError::Conflict(format!(
            "it needs an MTU of {mtu}, but {parent} has {available}: raise that, or set a lower `mtu`"
        )));
    }
    pass.refresh(name)?;
    let was_guest_only = pass.state.guest_only.contains(name);
    // A bridge follows its smallest port, such as a guest's, until its MTU is changed explicitly.
    let is_unpinned =
        link.is_guest_only && link.mtu.is_some() && (has_new_parameters || !was_guest_only);
    let has_wanted_mtu = pass.host.get(name)?.mtu == mtu;
    if has_wanted_mtu && is_unpinned && matches!(link.kind, LinkKind::Bridge { .. }) {
        // Go through another value, so that setting the wanted one is a change, which pins it.
        pass.set(document, name, &format!("mtu {}", mtu + 1))?;
    } else if has_wanted_mtu {
        return Ok(());
    }
    pass.set(document, name, &format!("mtu {mtu}"))?;
    pass.refresh(name)
}

/// Returns the MTU that the devices below allow.
fn derived_mtu(link: &Link, host: &Host) -> Option<u32> {
    match &link.kind {
        LinkKind::Vxlan { .. } => tunnels::derived_mtu(link, host),
        LinkKind::Vlan { parent, is_nested, .. } => {
            Some(host.get(parent).ok()?.mtu.saturating_sub(u32::from(*is_nested) * VLAN_TAG_BYTES))
        }
        LinkKind::Bridge { .. } => {
            link.ports.iter().filter_map(|port| Some(host.get(port).ok()?.mtu)).min()
        }
        _ => None,
    }
}

/// Adds a local forwarding entry for an anycast gateway. Its bridge would flood the guests' frames for
/// it to all nodes.
fn keep_gateway_local(link: &Link, pass: &mut Pass<'_>) -> Result<(), NetworkError> {
    let bridge = link.guest_bridge();
    let mac = link.mac_text().unwrap_or_default();
    if !observe::fdb(bridge)?.iter().any(|entry| entry.mac == mac && entry.master.is_some()) {
        pass.change(&link.document, &format!("bridge fdb replace {mac} dev {bridge} self local"))?;
    }
    Ok(())
}
