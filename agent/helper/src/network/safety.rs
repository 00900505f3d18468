//! Finds the elements of a plan that would cut the host off.
//!
//! An element is a port, a network or a default route. The checks get stricter with its [`Novelty`].

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;

use peerage_network::{Cidr, Element, Link, LinkName, Plan};

use super::observe::{Device, Host};
use super::pass::Pass;

/// The files that name the host's DNS servers. The second has those behind systemd-resolved.
const RESOLVER_FILES: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];

/// How new an element is to the host.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Novelty {
    /// The host has it. It is withdrawn only if the host's own traffic depends on what it has taken.
    InEffect,
    /// It was confirmed, but is missing, as at a boot. It must not collide with the host's interfaces.
    Confirmed,
    /// It was never confirmed. A subnet must not shadow anything that the host reaches either.
    New,
}

/// Why an element is unsafe.
enum Hazard {
    /// It is withheld, even if it is in effect.
    Refusal(String),
    /// It is a problem of its document, and is withheld unless it is in effect.
    Problem(String),
}

/// Returns the elements of the plan that the host does not have, or has on a device that is down.
pub(super) fn missing_elements(plan: &Plan, host: &Host) -> BTreeSet<Element> {
    let mut missing = BTreeSet::new();
    for link in &plan.links {
        let is_down = link.autostart && !host.owned(&link.name).is_some_and(Device::is_up);
        missing.extend(link.elements().filter(|element| is_down || !host.has(element, link)));
    }
    missing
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
    let mut withheld = BTreeSet::new();
    let mut accepted_networks = Vec::new();
    for (element, link, novelty) in elements_by_precedence(plan, pass) {
        let host = &pass.host;
        let hazard = match &element {
            Element::Port(_, port) => port_hazard(port, novelty, plan, members, host),
            Element::Network(_, network) => {
                network_hazard(network, link, novelty, &accepted_networks, members, host)
            }
            Element::DefaultRoute(..) => None,
        };

        let is_withheld = match hazard {
            None => false,
            Some(Hazard::Refusal(why)) => {
                pass.report.refusals.push((element.clone(), why));
                true
            }
            Some(Hazard::Problem(why)) => {
                pass.add_problem(element.document(), why);
                novelty != Novelty::InEffect
            }
        };

        if let Element::Network(document, network) = &element {
            if !is_withheld {
                accepted_networks.push((*network, link));
            }
            if novelty == Novelty::InEffect && link.is_of_vnet {
                warn_of_member(document, network, members, pass);
            }
        }
        if is_withheld {
            withheld.insert(element);
        }
    }
    plan.without(&withheld)
}

/// Lists the elements that are in effect first, and then the confirmed ones. Of two networks that
/// overlap each other, the earlier one stays.
fn elements_by_precedence<'p>(
    plan: &'p Plan,
    pass: &Pass<'_>,
) -> Vec<(Element, &'p Link, Novelty)> {
    let confirmed = pass.saved.elements();
    let mut elements = Vec::new();
    for link in &plan.links {
        for element in link.elements() {
            let novelty = if pass.host.has(&element, link) {
                Novelty::InEffect
            } else if confirmed.contains(&element) {
                Novelty::Confirmed
            } else {
                Novelty::New
            };
            elements.push((element, link, novelty));
        }
    }
    elements.sort_by_key(|(element, _, novelty)| {
        (*novelty != Novelty::InEffect, !confirmed.contains(element))
    });
    elements
}

fn port_hazard(
    port: &LinkName,
    novelty: Novelty,
    plan: &Plan,
    members: &BTreeSet<IpAddr>,
    host: &Host,
) -> Option<Hazard> {
    let is_foreign = host.owned(port).is_none();
    if novelty == Novelty::InEffect {
        // The host can begin to use a port, as when a DHCP client answers after the boot.
        if is_foreign && carries_traffic(port.as_str(), members, host) {
            return Some(Hazard::Refusal(format!(
                "{port} was released, because the host now routes its own traffic through it: use \
                 another interface, or remove it from the host's network configuration"
            )));
        }
        return None;
    }

    if let Some(why) = port_in_use(port, host) {
        return Some(Hazard::Refusal(why));
    }
    if let Some(Link { document, .. }) =
        plan.links.iter().find(|link| link.name == *port && !link.addresses.is_empty())
    {
        return Some(Hazard::Problem(format!(
            "{port} was not added as a port, because network/{document} gives it an address"
        )));
    }

    // While the host has no network, as before DHCP answers, nothing shows which is its uplink.
    let is_offline =
        !members.is_empty() && members.iter().all(|member| host.route_to(*member).is_none());
    if novelty == Novelty::New && is_foreign && is_offline {
        return Some(Hazard::Problem(format!(
            "{port} was not added as a port, because it may be the uplink and this host has no \
             route to any member"
        )));
    }
    None
}

/// Describes how the host communicates through a device, directly or through a VLAN on it. A port
/// cannot use its addresses.
fn port_in_use(port: &LinkName, host: &Host) -> Option<String> {
    for candidate in host.foreign() {
        let device = &candidate.ifname;
        let is_on_port =
            candidate.link.as_deref() == Some(port.as_str()) && candidate.kind() != "veth";
        if device != port.as_str() && !is_on_port {
            continue;
        }

        if host.routes_on(device).any(|route| route.is_default()) {
            let reason = "carries this host's default route";
            return Some(format!(
                "{port} was not added as a port, because {device} {reason}: use another interface, \
                 or run `peerage setup` as root, which moves the host's address to a bridge"
            ));
        }
        if let Some(reason) = other_use(candidate, port, host) {
            return Some(format!(
                "{port} was not added as a port, because {device} {reason}: use another interface, \
                 or remove that from the host's network configuration"
            ));
        }
    }
    None
}

/// Describes what the host does with `port` or a device on it, other than a default route.
fn other_use(device: &Device, port: &LinkName, host: &Host) -> Option<String> {
    if let Some((address, _)) = device.configured_addresses().next() {
        return Some(format!("has the address {address}, which may be its cluster link"));
    }
    if let Some(route) = host.routes_on(&device.ifname).find(|route| !route.is_link_local()) {
        return Some(format!("has a route to {}", route.network));
    }

    let master = device.master.as_ref()?;
    // A port can move from one of peerage's devices to another.
    if device.ifname == port.as_str() && host.is_owned(master) {
        return None;
    }
    Some(format!("is a port of {master}"))
}

/// Returns whether the host's best default route, or its route to a member, is on this device.
fn carries_traffic(name: &str, members: &BTreeSet<IpAddr>, host: &Host) -> bool {
    if host.routes_on(name).any(|route| host.is_best_default(route)) {
        return true;
    }
    let has_routes = host.routes_on(name).any(|route| !route.is_link_local());
    let mut member_routes = members.iter().filter_map(|member| host.route_to(*member));
    has_routes && member_routes.any(|route| route.dev == name)
}

/// `accepted` has the networks of the plan that take precedence, each with its device.
fn network_hazard(
    network: &Cidr,
    link: &Link,
    novelty: Novelty,
    accepted: &[(Cidr, &Link)],
    members: &BTreeSet<IpAddr>,
    host: &Host,
) -> Option<Hazard> {
    if let Some(why) = overlap_with_host(network, host) {
        if novelty == Novelty::InEffect && !hides_traffic(network, members, host) {
            return Some(Hazard::Problem(why));
        }
        return Some(Hazard::Refusal(why));
    }
    if novelty == Novelty::InEffect {
        return None;
    }

    if novelty == Novelty::New
        && link.is_of_vnet
        && let Some(why) = shadowed(network, members, host)
    {
        return Some(Hazard::Refusal(why));
    }

    // A subnet must not overlap an interface that peerage also defines.
    let mut others = accepted.iter().filter(|(_, other)| other.is_of_vnet != link.is_of_vnet);
    let (taken, other) = others.find(|(taken, _)| network.overlaps(taken))?;
    Some(Hazard::Problem(overlap_message(network, taken, other.guest_bridge().as_str())))
}

/// Describes an address or a router of the host's own interfaces that the network would take over.
fn overlap_with_host(network: &Cidr, host: &Host) -> Option<String> {
    for device in host.foreign() {
        let routers = host.routes_on(&device.ifname).filter_map(|route| route.gateway);
        let mut used = device.cidrs().chain(routers.map(Cidr::host));
        if let Some(taken) = used.find(|cidr| network.overlaps(cidr)) {
            return Some(overlap_message(network, &taken, &device.ifname));
        }
    }
    None
}

fn overlap_message(network: &Cidr, taken: &Cidr, name: &str) -> String {
    format!("{network} overlaps {taken} on this host's {name}: choose another network")
}

/// Returns whether a network hides a router or a member on one of the host's own networks.
fn hides_traffic(network: &Cidr, members: &BTreeSet<IpAddr>, host: &Host) -> bool {
    let routers = host.routes.iter().filter_map(|route| route.gateway);
    routers
        .chain(members.iter().copied())
        .filter(|address| network.contains(*address))
        .any(|address| host.foreign().flat_map(Device::cidrs).any(|cidr| cidr.contains(address)))
}

/// Describes a member, a route or a DNS server that the network would shadow.
fn shadowed(network: &Cidr, members: &BTreeSet<IpAddr>, host: &Host) -> Option<String> {
    if let Some(address) = members.iter().find(|address| network.contains(**address)) {
        return Some(format!(
            "{network} contains {address}, a member's address: choose another network"
        ));
    }

    for route in host.routes.iter().filter(|route| !route.is_default()) {
        let name = &route.dev;
        let other = route.network;
        let is_direct_on_our_device = route.gateway.is_none() && host.is_owned(name);
        let is_ours = host.is_of_vnet(name) || is_direct_on_our_device;
        if !is_ours && network.overlaps(&other) {
            return Some(format!(
                "{network} overlaps this host's route to {other} on {name}: choose another network"
            ));
        }
    }

    let server = dns_servers().into_iter().find(|server| {
        network.contains(*server)
            && host.route_to(*server).is_some_and(|route| !host.is_of_vnet(&route.dev))
    })?;
    Some(format!("{network} contains {server}, this host's DNS server: choose another network"))
}

fn dns_servers() -> Vec<IpAddr> {
    let files = RESOLVER_FILES.map(|path| fs::read_to_string(path).unwrap_or_default());
    let lines = files.iter().flat_map(|file| file.lines());
    lines.filter_map(|line| line.strip_prefix("nameserver")?.trim().parse().ok()).collect()
}

fn warn_of_member(document: &str, network: &Cidr, members: &BTreeSet<IpAddr>, pass: &mut Pass<'_>) {
    if let Some(member) = members.iter().find(|member| network.contains(**member)) {
        let warning = format!(
            "{network} contains {member}, a member's address: unless that member is a guest in it, \
             choose another network"
        );
        pass.warn(document, warning);
    }
}

/// Keeps a removed device through which the host communicates with an address that another program
/// added. A rollback could not restore that address.
pub(super) fn keep_devices_in_use(plan: &Plan, members: &BTreeSet<IpAddr>, pass: &mut Pass<'_>) {
    let mut in_use = Vec::new();
    for (name, device) in &pass.host.devices {
        let is_removed =
            device.is_owned() && !device.is_of_vnet() && device.link_in(plan).is_none();
        if is_removed
            && carries_traffic(name, members, &pass.host)
            && let Some(address) = device.cidrs().find(|cidr| !pass.state.has_added(name, cidr))
        {
            in_use.push((name.clone(), address));
        }
    }

    for (name, address) in in_use {
        let why = format!(
            "{name} is not deleted, because the host uses it with the address {address}, which \
             peerage did not add: move that address to another interface"
        );
        pass.add_problem(&name, why);
        keep_with_lower_devices(name, &pass.host, &mut pass.kept);
    }
}

/// Adds a device to `kept`, with its ports and the device that peerage has built it on.
fn keep_with_lower_devices(name: String, host: &Host, kept: &mut BTreeSet<String>) {
    if !kept.insert(name.clone()) {
        return;
    }
    for port in host.devices.values().filter(|device| device.master.as_ref() == Some(&name)) {
        keep_with_lower_devices(port.ifname.clone(), host, kept);
    }
    if let Some(device) = host.devices.get(&name)
        && device.is_owned()
        && let Some(parent) = &device.link
    {
        keep_with_lower_devices(parent.clone(), host, kept);
    }
}
