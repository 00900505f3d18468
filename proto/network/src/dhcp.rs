//! The dnsmasq(8) configuration of a vnet.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::cluster::Host;
use super::documents::{Document, Documents, Kind, parse};
use super::plan::{DhcpRange, Link};

/// Returns the lines of the configuration for a bridge, or `None` if it has no DHCP ranges.
pub fn dnsmasq_options(link: &Link) -> Option<Vec<String>> {
    let served = Vec::from_iter(link.subnets.iter().filter(|subnet| subnet.serves_dhcp()));
    if served.is_empty() {
        return None;
    }
    let fixed =
        ["except-interface=lo", "bind-dynamic", "dhcp-authoritative", "dhcp-lease-max=65536"];
    let mut options = Vec::from(fixed.map(str::to_owned));
    options.push(format!("interface={}", link.name));
    // The host's own names, such as one for 127.0.1.1, are wrong for guests.
    if link.is_guest_only {
        options.push("no-hosts".to_owned());
    }
    options.extend(link.mtu.map(|mtu| format!("dhcp-option=option:mtu,{mtu}")));
    if served.iter().all(|subnet| subnet.dns_server.is_some()) {
        // Turns off the DNS server of dnsmasq, which no subnet needs.
        options.push("port=0".to_owned());
    }
    if served.iter().any(|subnet| subnet.gateway.address().is_ipv6()) {
        options.push("enable-ra".to_owned());
    }
    for (nth, subnet) in served.iter().enumerate() {
        let tag = format!("s{nth}");
        let gateway = subnet.gateway;
        let mask = match gateway.address() {
            IpAddr::V4(_) => gateway.0.netmask().to_string(),
            IpAddr::V6(_) => gateway.prefix_len().to_string(),
        };
        for DhcpRange { start, end } in &subnet.dhcp_ranges {
            options.push(format!("dhcp-range=set:{tag},{start},{end},{mask},12h"));
        }
        if !subnet.reservations.is_empty() {
            let network = gateway.network().address();
            options.push(format!("dhcp-range=set:{tag},{network},static,{mask},12h"));
        }
        for (address, client) in &subnet.reservations {
            options.push(match address {
                IpAddr::V4(_) => format!("dhcp-host={client},{address}"),
                IpAddr::V6(_) => format!("dhcp-host=id:{client},[{address}]"),
            });
        }
        options.extend(subnet.dns_server.map(|server| match server {
            IpAddr::V4(_) => format!("dhcp-option=tag:{tag},option:dns-server,{server}"),
            IpAddr::V6(_) => format!("dhcp-option=tag:{tag},option6:dns-server,[{server}]"),
        }));
    }
    Some(options)
}

/// Who serves DHCP on a vnet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VnetDhcp {
    /// A node does, for one of the vnet's subnets.
    Own,
    /// The vnet reaches beyond the nodes, so a router may.
    External,
    /// Nobody does, unless a guest runs a server.
    Absent,
}

/// Returns who serves DHCP to the guests of `host` on each enabled vnet, by ID.
pub fn vnet_dhcp<'d>(documents: &'d Documents, host: &Host) -> BTreeMap<&'d str, VnetDhcp> {
    let parsed = parse(documents);
    let mut servers = BTreeMap::new();
    for (&id, vnet) in &parsed {
        let Ok(vnet @ Document { kind: Kind::Vnet(_), .. }) = vnet else { continue };
        let Some(zone) = vnet.parent(&parsed) else { continue };

        let is_served = parsed.values().flatten().any(|document| {
            let Kind::Subnet(subnet) = &document.kind else { return false };
            let has_server = match zone.kind {
                Kind::Simple { dhcp } => dhcp && host.is_among(document.nodes.as_deref()),
                _ => document.single_node().is_some(),
            };
            let has_range = subnet.gateway.is_some() && !subnet.dhcp_range.is_empty();
            subnet.vnet == id && has_range && has_server
        });
        let server = match zone.kind {
            _ if is_served => VnetDhcp::Own,
            Kind::Simple { .. } | Kind::Vxlan { peers: None, .. } => VnetDhcp::Absent,
            _ => VnetDhcp::External,
        };
        servers.insert(id, server);
    }
    servers
}
