//! Decides what may enter and leave the vnets, and renders that as rules of nftables.
//!
//! A network is closed until its documents open it. Only traffic that a host routes or receives is
//! filtered here, and none between the guests of one vnet.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::documents::Kind;
use super::nft_syntax::{Rule, family, name_set};
use super::plan::{
    Boundaries, Cidr, ClosedSubnet, Forward, Link, LinkName, Plan, Separation, Subnet, TunnelFilter,
};
use super::planner::Planner;
use super::storage_servers::Service;

/// The metadata services that are not link-local: those of Alibaba Cloud, Azure and Oracle Cloud, and over
/// IPv6 those of AWS and Google Cloud. Each gives the host's credentials to whoever has its address.
pub const METADATA_SERVICES: [IpAddr; 5] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V4(Ipv4Addr::new(192, 0, 0, 192)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
];

impl Planner<'_> {
    /// Returns whether two vnets are in one zone, or in zones of which one names the other.
    pub(super) fn are_routed(&self, one: &str, other: &str) -> bool {
        let (Some(one), Some(other)) = (self.zone_of(one), self.zone_of(other)) else {
            return false;
        };
        one == other || self.names_zone(one, other) || self.names_zone(other, one)
    }

    fn zone_of(&self, vnet: &str) -> Option<&str> {
        match &self.parsed.get(vnet)?.as_ref().ok()?.kind {
            Kind::Vnet(vnet) => Some(&vnet.zone),
            _ => None,
        }
    }

    fn names_zone(&self, zone: &str, other: &str) -> bool {
        let Some(Ok(zone)) = self.parsed.get(zone) else { return false };
        zone.routed_zones.iter().any(|named| named == other)
    }

    /// Returns the bridges and gateway devices on this node of the vnets that are selected by their IDs.
    fn devices_of(&self, is_selected: impl Fn(&str) -> bool) -> Vec<LinkName> {
        let links = self.result.plan.links.iter();
        let devices =
            links.filter(|link| link.is_of_vnet && link.guest_bridge().as_str() == link.document);
        devices.filter(|link| is_selected(&link.document)).map(|link| link.name.clone()).collect()
    }

    /// Adds the filters, once all devices and gateways are planned.
    pub(super) fn add_boundaries(&mut self) {
        let mut boundaries = Boundaries { tunnels: self.tunnel_filters(), ..Boundaries::default() };
        let links = &self.result.plan.links;
        if links.iter().any(|link| !link.subnets.is_empty()) {
            boundaries.closed_subnets = self.closed_subnets();
            boundaries.separations = self.separations();
        }
        if links.iter().any(has_nat) {
            boundaries.storage_servers.clone_from(&self.cluster.storage_servers);
        }
        self.result.plan.boundaries = boundaries;
    }

    /// A node can have a route into a subnet whose gateway is on another node, so it closes those too.
    fn closed_subnets(&self) -> Vec<ClosedSubnet> {
        let mut closed = Vec::new();
        for gateway in self.gateways().iter().filter(|gateway| gateway.subnet.snat) {
            let vnet = gateway.subnet.vnet.as_str();
            let mut links = self.result.plan.links.iter();
            let Some(link) = links.find(|link| link.subnet_documents().any(|id| id == gateway.id))
            else {
                continue;
            };
            closed.push(ClosedSubnet {
                document: gateway.id.to_owned(),
                bridge: link.guest_bridge().clone(),
                network: gateway.address.network(),
                neighbours: self.devices_of(|other| self.are_routed(vnet, other)),
                allow_from: gateway.subnet.allow_from.clone(),
            });
        }
        closed
    }

    fn separations(&self) -> Vec<Separation> {
        let mut separations = Vec::new();
        for bridge in self.devices_of(|_| true) {
            let vnet = bridge.as_str();
            let outputs = self.devices_of(|other| !self.are_routed(vnet, other));
            let inputs = self.devices_of(|other| other == vnet);
            if !inputs.is_empty() && !outputs.is_empty() {
                separations.push(Separation { document: vnet.to_owned(), inputs, outputs });
            }
        }
        separations
    }

    fn tunnel_filters(&self) -> Vec<TunnelFilter> {
        let mut filters = Vec::new();
        for tunnel in &self.plain_tunnels {
            let Some(Ok(vnet)) = self.parsed.get(tunnel.vnet.as_str()) else { continue };
            let Kind::Vnet(vnet) = &vnet.kind else { continue };
            let mut peers = BTreeSet::new();
            for peer in &tunnel.peers {
                peers.insert(peer.address);
                // A member's routes can choose any of its addresses as the source.
                for member in self.cluster.others.iter().filter(|host| host.id == peer.id) {
                    peers.extend(member.addresses.iter().chain(&member.mesh_path));
                }
            }
            peers.retain(|address| address.is_ipv6() == tunnel.is_ipv6);
            filters.push(TunnelFilter {
                document: tunnel.zone.clone(),
                port: tunnel.port,
                vni: vnet.tag.unwrap_or_default(),
                is_ipv6: tunnel.is_ipv6,
                peers,
            });
        }
        filters
    }
}

impl TunnelFilter {
    /// Returns the match for its packets. Other programs' tunnels can use the same port, so it includes
    /// the VNI, which follows UDP's header and 32 bits of flags (RFC 7348, 5).
    fn packets(&self) -> String {
        let protocol = if self.is_ipv6 { "ipv6" } else { "ipv4" };
        format!("meta nfproto {protocol} udp dport {} @th,96,24 {}", self.port, self.vni)
    }
}

/// Returns the rules for what the host routes. `vnets` is the set of the vnets' bridges.
pub(super) fn forwarding_rules<'p>(plan: &'p Plan, vnets: &str) -> Vec<Rule<'p>> {
    let Boundaries { closed_subnets, separations, tunnels, storage_servers } = &plan.boundaries;
    let mut rules = Vec::new();
    // A published port is open to the guests of all zones, as it is to the rest of the world.
    for forward in &plan.forwards {
        if let Forward { document, protocol, port: Some(port), .. } = forward {
            let translated =
                format!("meta l4proto {protocol} ct status dnat ct original proto-dst {port}");
            rules.push((document.as_str(), format!("{translated} accept")));
        }
    }
    for Separation { document, inputs, outputs } in separations {
        let inputs = name_set(inputs.iter());
        let rule = format!("iifname {inputs} oifname {} drop", name_set(outputs.iter()));
        rules.push((document.as_str(), rule));
    }

    for ClosedSubnet { document, bridge, network, neighbours, allow_from } in closed_subnets {
        let family = family(network);
        let entering = format!(
            "oifname \"{bridge}\" {family} daddr {network} iifname != {}{}",
            name_set(neighbours.iter()),
            except(&format!("{family} saddr"), allow_from, network.address())
        );
        // A packet that is invalid or untracked has no direction and no status, so nothing accepts it.
        for exception in ["ct direction reply", "ct state related", "ct status dnat"] {
            rules.push((document.as_str(), format!("{entering} {exception} accept")));
        }
        rules.push((document.as_str(), format!("{entering} drop")));
    }

    // Guests must not reach what trusts the host: metadata services, storage servers and tunnels.
    for link in &plan.links {
        let leaving = format!("iifname \"{}\" oifname != {vnets}", link.name);
        for subnet in first_of_each_family(link) {
            for destination in host_only_destinations(link, subnet) {
                rules.push((subnet.document.as_str(), format!("{leaving} {destination} drop")));
            }
        }
        for subnet in link.subnets.iter().filter(|subnet| subnet.snat) {
            let document = subnet.document.as_str();
            let network = subnet.gateway.network();
            let family = family(&network);
            let source = format!("{leaving} {family} saddr {network} ct direction original");
            let allowed = except(&format!("{family} daddr"), &subnet.allow_to, network.address());
            for Service { address, port } in storage_servers {
                let server = match address {
                    Some(address) if address.is_ipv6() != network.address().is_ipv6() => continue,
                    Some(address) => format!(" {family} daddr {address}"),
                    None => String::new(),
                };
                let service = format!("meta l4proto {{ tcp, udp }} th dport {port}");
                rules.push((document, format!("{source}{server}{allowed} {service} drop")));
            }
            // With the host's address, a guest would pass for a peer.
            for tunnel in tunnels {
                rules.push((document, format!("{leaving} {} drop", tunnel.packets())));
            }
        }
    }

    // What is dropped for one reason must not be accepted by the rule of a closed subnet first.
    rules.sort_by_key(|(_, rule)| rule.starts_with("oifname"));
    rules
}

/// Returns the rules for what the host itself receives.
pub(super) fn input_rules(plan: &Plan) -> Vec<Rule<'_>> {
    let mut rules = Vec::new();
    for tunnel in &plan.boundaries.tunnels {
        let document = tunnel.document.as_str();
        let packets = tunnel.packets();
        let family = if tunnel.is_ipv6 { "ip6" } else { "ip" };
        let peers = Vec::from_iter(tunnel.peers.iter().map(IpAddr::to_string)).join(", ");
        if peers.is_empty() {
            rules.push((document, format!("{packets} drop")));
        } else {
            rules.push((document, format!("{packets} {family} saddr != {{ {peers} }} drop")));
        }

        // A guest could forge the address of a peer. A peer can also be a guest, though.
        for link in plan.links.iter().filter(|link| !link.subnets.is_empty()) {
            let has_peer = link
                .subnets
                .iter()
                .any(|subnet| tunnel.peers.iter().any(|peer| subnet.gateway.contains(*peer)));
            if !has_peer {
                let devices = name_set([&link.name, link.guest_bridge()].into_iter());
                rules.push((document, format!("iifname {devices} {packets} drop")));
            }
        }
    }

    for link in &plan.links {
        for subnet in first_of_each_family(link) {
            for destination in host_only_destinations(link, subnet) {
                let rule = format!("iifname \"{}\" {destination} drop", link.name);
                rules.push((subnet.document.as_str(), rule));
            }
        }
    }
    rules
}

fn has_nat(link: &Link) -> bool {
    link.subnets.iter().any(|subnet| subnet.snat)
}

/// A guest chooses its own source address, so some rules apply to all subnets of a device together.
fn first_of_each_family(link: &Link) -> impl Iterator<Item = &Subnet> {
    [false, true].into_iter().filter_map(|is_ipv6| {
        link.subnets.iter().find(|subnet| subnet.gateway.address().is_ipv6() == is_ipv6)
    })
}

/// Returns the matches for the link-local and metadata services that the guests of `link` must not reach
/// in the family of `subnet`. IPv6 link-local addresses are never routed.
fn host_only_destinations(link: &Link, subnet: &Subnet) -> Vec<String> {
    let gateway = subnet.gateway.address();
    let family = family(&subnet.gateway);
    let services = METADATA_SERVICES.iter().filter(|ip| ip.is_ipv6() == gateway.is_ipv6());
    let mut addresses = Vec::from_iter(services.map(IpAddr::to_string));
    if gateway.is_ipv4() {
        addresses.push("169.254.0.0/16".to_owned());
    }

    let field = format!("{family} daddr");
    let mut allowed = Vec::new();
    let mut dns_servers = Vec::new();
    for subnet in &link.subnets {
        allowed.extend(&subnet.allow_to);
        allowed.push(subnet.gateway.network());
        dns_servers.extend(subnet.dns_server.map(Cidr::host));
    }
    let closed =
        format!("{field} {{ {} }}{}", addresses.join(", "), except(&field, &allowed, gateway));
    let except_dns = except(&field, &dns_servers, gateway);
    if except_dns.is_empty() {
        return vec![closed];
    }
    vec![
        format!("{closed}{except_dns}"),
        format!("{closed} meta l4proto {{ tcp, udp }} th dport != 53"),
    ]
}

/// Returns the matches that exempt those of `networks` that have the family of `example`. Each is a match
/// of its own, because a set must not have overlapping networks.
fn except(field: &str, networks: &[Cidr], example: IpAddr) -> String {
    let of_family =
        networks.iter().filter(|network| network.address().is_ipv6() == example.is_ipv6());
    of_family.map(|network| format!(" {field} != {}", network.network())).collect()
}
