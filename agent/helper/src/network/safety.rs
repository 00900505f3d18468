//! Finds the elements of a plan that would cut the host off.
//!
//! The checks get stricter with the novelty of an element. One that is in effect is withdrawn only
//! if the host's own traffic depends on what it has taken. One that was confirmed, as at a boot, must
//! not collide with the host's interfaces. A new subnet must not shadow anything that the host reaches.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;

use peerage_network::{Cidr, Element, Link, LinkName, Plan};

use super::observe::{Device, Host, Route};
use super::pass::Pass;

/// The files that name the host's DNS servers. The second has those behind systemd-resolved.
const RESOLVER_FILES: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];

/// Returns the elements of the plan that the host does not have, or has on a device that is down.
pub(super) fn missing_elements(plan: &Plan, host: &Host) -> BTreeSet<Element> {
    let missing = plan.links.iter().flat_map(|link| {
        let is_down = link.autostart && !host.owned(&link.name).is_some_and(Device::is_up);
        link.elements().filter(move |element| is_down || !is_present(element, link, host))
    });
    missing.collect()
}

fn is_present(element: &Element, link: &Link, host: &Host) -> bool {
    let Some(device) = host.owned(&link.name) else { return false };
    let mut routes = host.routes.iter().filter(|route| route.dev == device.ifname);
    match element {
        Element::Port(_, port) => host
            .get(port)
            .is_ok_and(|port_device| port_device.master.as_ref() == Some(&device.ifname)),
        Element::Network(_, network) => {
            device.cidrs().any(|cidr| cidr.network() == *network)
                || routes.any(|route| route.network == *network)
        }
        Element::DefaultRoute(_, gateway) => routes.any(|route| route.gateway == Some(*gateway)),
    }
}

/// Returns what the next boot may restore: the part of the plan that is in effect, or was confirmed
/// before and is only out of order now.
pub(super) fn restorable_part(plan: &Plan, pass: &Pass<'_>) -> Plan {
    let mut unconfirmed = &pass.report.missing - &pass.saved.elements();
    unconfirmed.extend(pass.report.refusals.iter().map(|(element, _)| element.clone()));
    let mut plan = plan.without(&unconfirmed);
    plan.links.retain(|link| match pass.host.get(&link.name) {
        Ok(device) => device.is_owned(),
        Err(_) => pass.saved.links.iter().any(|saved| saved.name == link.name),
    });
    plan
}

/// Returns the plan without the elements that must not take effect, and reports them.
pub(super) fn without_hazards(
    plan: &Plan,
    members: &BTreeSet<IpAddr>,
    pass: &mut Pass<'_>,
) -> Plan {
    let confirmed = pass.saved.elements();
    let mut withheld = BTreeSet::new();
    let mut elements = Vec::from_iter(plan.links.iter().flat_map(|link| {
        let host = &pass.host;
        link.elements().map(move |element| (is_present(&element, link, host), link, element))
    }));
    // Of two networks that overlap each other, the one that is in effect stays.
    elements.sort_by_key(|(is_present, _, element)| (!is_present, !confirmed.contains(element)));
    let mut networks: Vec<(Cidr, &Link)> = Vec::new();
    for (is_present, link, element) in elements {
        let host = &pass.host;
        let is_new = !is_present && !confirmed.contains(&element);
        let (refusal, problem) = match &element {
            Element::Port(_, port) if is_present => {
                (port_carries_traffic(port, members, host), None)
            }
            Element::Port(_, port) => {
                let unverifiable = || port_without_network(port, members, host).filter(|_| is_new);
                (port_in_use(port, host), port_with_address(port, plan).or_else(unverifiable))
            }
            Element::Network(_, network) if is_present => {
                (network_hides_traffic(network, members, host), overlap(network, host))
            }
            Element::Network(_, network) => {
                let shadowed =
                    || shadowed(network, members, host).filter(|_| is_new && link.is_of_vnet);
                (overlap(network, host).or_else(shadowed), own_overlap(network, link, &networks))
            }
            Element::DefaultRoute(..) => (None, None),
        };
        if refusal.is_some() || problem.is_some() && !is_present {
            withheld.insert(element.clone());
        } else if let Element::Network(_, network) = &element {
            networks.push((*network, link));
        }
        if let Element::Network(id, network) = &element
            && let Some(member) = members
                .iter()
                .find(|member| is_present && link.is_of_vnet && network.contains(**member))
        {
            pass.warn(id, format!(
                "{network} contains {member}, a member's address: unless that member is a guest in \
                 it, choose another network"
            ));
        }
        match refusal {
            Some(why) => pass.report.refusals.push((element, why)),
            None => pass.report(element.document(), problem.map_or(Ok(()), Err)),
        }
    }
    plan.without(&withheld)
}

/// Refuses a device through which the host communicates, directly or through a VLAN on it. A port
/// cannot use its addresses.
fn port_in_use(port: &LinkName, host: &Host) -> Option<String> {
    let is_upper =
        |device: &Device| device.link.as_deref() == Some(port.as_str()) && device.kind() != "veth";
    let mut devices =
        host.foreign().filter(|device| device.ifname == port.as_str() || is_upper(device));
    devices.find_map(|device| {
        let is_owned = |name: &&String| host.devices.get(*name).is_some_and(Device::is_owned);
        let is_released = device.ifname == port.as_str()
            && device.master.as_ref().is_some_and(|master| is_owned(&master));
        let is_uplink =
            host.routes.iter().any(|route| route.is_default() && route.dev == device.ifname);
        let reason = if is_uplink {
            "carries this host's default route".to_owned()
        } else if let Some((address, _)) = device.configured_addresses().next() {
            format!("has the address {address}, which may be its cluster link")
        } else if let Some(route) =
            host.routes.iter().find(|route| route.dev == device.ifname && !route.is_link_local())
        {
            format!("has a route to {}", route.network)
        } else {
            let master = device.master.as_ref().filter(|_| !is_released)?;
            format!("is a port of {master}")
        };
        let device = &device.ifname;
        if is_uplink {
            return Some(format!(
                "{port} was not added as a port, because {device} {reason}: use another interface, \
                 or run `peerage setup` as root, which moves the host's address to a bridge"
            ));
        }
        Some(format!(
            "{port} was not added as a port, because {device} {reason}: use another interface, or \
             remove that from the host's network configuration"
        ))
    })
}

fn port_with_address(port: &LinkName, plan: &Plan) -> Option<String> {
    let link = plan.links.iter().find(|link| link.name == *port && !link.addresses.is_empty())?;
    let document = &link.document;
    Some(format!("{port} was not added as a port, because network/{document} gives it an address"))
}

/// Delays a new port while the host has no network, as before DHCP answers. It may be the uplink.
fn port_without_network(
    port: &LinkName,
    members: &BTreeSet<IpAddr>,
    host: &Host,
) -> Option<String> {
    let is_offline =
        !members.is_empty() && members.iter().all(|member| host.route_to(*member).is_none());
    (is_offline && host.owned(port).is_none()).then(|| {
        format!(
            "{port} was not added as a port, because it may be the uplink and this host has \
             no route to any member"
        )
    })
}

/// Refuses a port that the host has begun to use, as when a DHCP client answers after the boot.
fn port_carries_traffic(
    port: &LinkName,
    members: &BTreeSet<IpAddr>,
    host: &Host,
) -> Option<String> {
    (host.owned(port).is_none() && carries_traffic(port.as_str(), members, host)).then(|| {
        format!(
            "{port} was released, because the host now routes its own traffic through it: use \
             another interface, or remove it from the host's network configuration"
        )
    })
}

/// Returns whether the host's best default route, or its route to a member, is on this device.
fn carries_traffic(name: &str, members: &BTreeSet<IpAddr>, host: &Host) -> bool {
    let defaults = host.routes.iter().filter(|route| route.is_default() && route.is_in_main_table);
    let has_default = defaults.clone().any(|own| {
        let is_better = |route: &Route| route.network == own.network && route.metric < own.metric;
        own.dev == name && !defaults.clone().any(is_better)
    });
    let has_routes = host.routes.iter().any(|route| route.dev == name && !route.is_link_local());
    has_default
        || has_routes
            && members
                .iter()
                .any(|member| host.route_to(*member).is_some_and(|route| route.dev == name))
}

/// Keeps a removed device through which the host communicates with an address that another program
/// added. A rollback could not restore that address.
pub(super) fn keep_devices_in_use(plan: &Plan, members: &BTreeSet<IpAddr>, pass: &mut Pass<'_>) {
    let removed = pass.host.devices.values().filter(|device| {
        device.is_owned()
            && !device.is_of_vnet()
            && plan.links.iter().all(|link| link.name.as_str() != device.ifname)
    });
    let in_use = removed
        .filter(|device| carries_traffic(&device.ifname, members, &pass.host))
        .filter_map(|device| {
            let is_ours = |address| {
                pass.state
                    .addresses
                    .iter()
                    .any(|(name, added)| name.as_str() == device.ifname && *added == address)
            };
            Some((device.ifname.clone(), device.cidrs().find(|cidr| !is_ours(*cidr))?))
        });
    for (name, address) in Vec::from_iter(in_use) {
        let why = format!(
            "{name} is not deleted, because the host uses it with the address {address}, which peerage \
             did not add: move that address to another interface"
        );
        pass.add_problem(&name, why);
        // It needs the devices below it too.
        let mut needed = vec![name];
        while let Some(name) = needed.pop() {
            let ports =
                pass.host.devices.values().filter(|device| device.master.as_ref() == Some(&name));
            let parent = pass
                .host
                .devices
                .get(&name)
                .filter(|device| device.is_owned())
                .and_then(|device| device.link.clone());
            let lower = Vec::from_iter(ports.map(|port| port.ifname.clone()).chain(parent));
            if pass.kept.insert(name) {
                needed.extend(lower);
            }
        }
    }
}

/// Refuses a network that hides a router or a member on one of the host's own networks.
fn network_hides_traffic(
    network: &Cidr,
    members: &BTreeSet<IpAddr>,
    host: &Host,
) -> Option<String> {
    let routers = host.routes.iter().filter_map(|route| route.gateway);
    let mut hidden =
        routers.chain(members.iter().copied()).filter(|address| network.contains(*address));
    let is_on_link =
        |address| host.foreign().flat_map(Device::cidrs).any(|cidr| cidr.contains(address));
    overlap(network, host).filter(|_| hidden.any(is_on_link))
}

/// Describes an address or a router of the host's own interfaces that the network would take over.
fn overlap(network: &Cidr, host: &Host) -> Option<String> {
    host.foreign().find_map(|device| {
        let routes = host.routes.iter().filter(|route| route.dev == device.ifname);
        let routers = routes.filter_map(|route| route.gateway).map(Cidr::host);
        let taken = device.cidrs().chain(routers).find(|cidr| network.overlaps(cidr))?;
        let name = &device.ifname;
        Some(format!("{network} overlaps {taken} on this host's {name}: choose another network"))
    })
}

/// Describes a member, a route or a DNS server that the network would shadow.
fn shadowed(network: &Cidr, members: &BTreeSet<IpAddr>, host: &Host) -> Option<String> {
    if let Some(address) = members.iter().find(|address| network.contains(**address)) {
        return Some(format!(
            "{network} contains {address}, a member's address: choose another network"
        ));
    }
    let is_of_vnet = |name: &String| host.devices.get(name).is_some_and(Device::is_of_vnet);
    let mut routes =
        host.routes.iter().filter(|route| !route.is_default() && !is_of_vnet(&route.dev));
    let is_own_network = |route: &Route| {
        route.gateway.is_none() && host.devices.get(&route.dev).is_some_and(Device::is_owned)
    };
    if let Some(route) =
        routes.find(|route| network.overlaps(&route.network) && !is_own_network(route))
    {
        let other = route.network;
        let name = &route.dev;
        return Some(format!(
            "{network} overlaps this host's route to {other} on {name}: choose another network"
        ));
    }
    let files = String::from_iter(
        RESOLVER_FILES.map(|path| fs::read_to_string(path).unwrap_or_default() + "\n"),
    );
    let mut servers =
        files.lines().filter_map(|line| line.strip_prefix("nameserver")?.trim().parse().ok());
    let is_reached =
        |server: &IpAddr| host.route_to(*server).is_some_and(|route| !is_of_vnet(&route.dev));
    let server = servers.find(|server| network.contains(*server) && is_reached(server))?;
    Some(format!("{network} contains {server}, this host's DNS server: choose another network"))
}

/// Describes an overlap between a subnet and an interface that peerage also defines.
fn own_overlap(network: &Cidr, link: &Link, accepted: &[(Cidr, &Link)]) -> Option<String> {
    let mut others = accepted.iter().filter(|(_, other)| other.is_of_vnet != link.is_of_vnet);
    let (taken, other) = others.find(|(other, _)| network.overlaps(other))?;
    let name = other.guest_bridge();
    Some(format!("{network} overlaps {taken} on this host's {name}: choose another network"))
}
