//! The source address and the forwarding entries of VXLAN devices.

use std::collections::BTreeSet;
use std::net::IpAddr;

use peerage_base::route::route_to;
use peerage_network::{ETHERNET_MTU, Link, LinkKind, vxlan_overhead};
use tracing::info;

use super::error::NetworkError;
use super::observe::{self, Host};
use super::pass::Pass;
use crate::program::{ProgramError, run_with};

/// The forwarding entry for broadcasts and unknown destinations.
const FLOOD_MAC: &str = "00:00:00:00:00:00";

/// Returns the peers that are not this host.
fn remote_peers(peers: &[IpAddr], host: &Host) -> BTreeSet<IpAddr> {
    peers.iter().copied().filter(|peer| host.holder_of(*peer).is_none()).collect()
}

/// Returns the address to send from. A device has only one, so it is `None` while the routes choose
/// addresses that the peers expect, which may differ from peer to peer.
pub(super) fn local_address(link: &Link, host: &Host) -> Option<IpAddr> {
    let LinkKind::Vxlan { peers, sources, via, .. } = &link.kind else { return None };
    if via.is_some() {
        return sources.first().copied();
    }
    let mut expected = Vec::from_iter(sources.iter().copied());
    expected.retain(|source| host.holder_of(*source).is_some());
    let first = *expected.first()?;
    let routed = BTreeSet::from_iter(peers.iter().filter_map(|peer| Some(route_to(*peer)?.source)));

    // If a route chooses another address of a device, the expected one on that device is used.
    for address in routed.iter().filter(|address| !expected.contains(address)) {
        let Some(device) = host.holder_of(*address) else { continue };
        for source in &expected {
            if host.holder_of(*source).is_some_and(|holder| holder.ifindex == device.ifindex) {
                return Some(*source);
            }
        }
    }
    let uses_expected = routed.iter().any(|address| expected.contains(address));
    if routed.is_empty() || uses_expected { None } else { Some(first) }
}

/// Returns the MTU of a legacy tunnel: what the routes to its peers allow.
pub(super) fn derived_mtu(link: &Link, host: &Host) -> Option<u32> {
    let LinkKind::Vxlan { peers, is_ipv6, .. } = &link.kind else { return None };
    let peers = remote_peers(peers, host);
    let narrowest = peers.iter().filter_map(|peer| Some(route_to(*peer)?.mtu)).min();
    // While the uplink is down there are no routes, which says nothing about their MTU.
    let is_unknown = narrowest.is_none()
        && !peers.is_empty()
        && host.owned(&link.name).is_some_and(|device| device.is_up());
    if is_unknown {
        return None;
    }
    Some(narrowest.unwrap_or(ETHERNET_MTU).saturating_sub(vxlan_overhead(*is_ipv6)))
}

pub(super) fn reconcile_peers(
    link: &Link,
    peers: &[IpAddr],
    pass: &mut Pass<'_>,
) -> Result<(), NetworkError> {
    let name = &link.name;
    let peers = remote_peers(peers, &pass.host);
    let entries = Vec::from_iter(
        observe::fdb(name)?.into_iter().filter_map(|entry| Some((entry.mac, entry.dst?))),
    );
    let flooded = entries.iter().filter(|(mac, _)| mac == FLOOD_MAC).map(|(_, dst)| *dst);
    let flooded = BTreeSet::from_iter(flooded);
    if flooded == peers || !pass.needs(&link.document, &format!("bridge fdb append dev {name}")) {
        return Ok(());
    }
    // Without its device, a link-local address would be looked for on the LAN.
    let via = match &link.kind {
        LinkKind::Vxlan { via: Some(device), .. } => format!(" via {device}"),
        _ => String::new(),
    };
    // This includes learned entries, which would keep pointing to a former address.
    let stale = entries.iter().filter(|(_, dst)| !peers.contains(dst));
    let mut commands = String::from_iter(
        stale.map(|(mac, dst)| format!("fdb delete {mac} dev {name} dst {dst}{via}\n")),
    );
    let missing = peers.difference(&flooded);
    commands
        .extend(missing.map(|peer| format!("fdb append {FLOOD_MAC} dev {name} dst {peer}{via}\n")));
    // A learned entry may have aged out meanwhile. The next comparison shows a real failure.
    let _ = run_with(&["bridge", "-force", "-batch", "-"], &commands, &[]);
    info!("set the peers of the tunnel {name} to {peers:?}");
    Ok(())
}

/// Returns the cause of the kernel's error, if another program has the tunnel's port or tag.
pub(super) fn explain_conflict(
    link: &Link,
    host: &Host,
    error: &ProgramError,
) -> Option<NetworkError> {
    let LinkKind::Vxlan { vni, port, via: None, .. } = &link.kind else { return None };
    let mut others = host
        .foreign()
        .filter(|device| device.kind() == "vxlan" && device.parameter("port") == *port);
    if let Some(other) = others.find(|device| device.parameter("id") == *vni) {
        let other = &other.ifname;
        Some(NetworkError::Conflict(format!(
            "this host's {other} already uses the VXLAN tag {vni}: choose another `tag`"
        )))
    } else if matches!(error, ProgramError::AddressInUse(_)) {
        Some(NetworkError::Conflict(format!(
            "another program on this host uses UDP port {port}: set another `vxlan-port` in the zone"
        )))
    } else {
        None
    }
}
