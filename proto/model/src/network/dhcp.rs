//! The dnsmasq(8) configuration of a vnet.

use std::net::IpAddr;

use super::plan::{DhcpRange, Link};

/// Returns the lines of the configuration for a bridge, or `None` if it has no DHCP ranges.
pub fn dnsmasq_options(link: &Link) -> Option<Vec<String>> {
    let served =
        Vec::from_iter(link.subnets.iter().filter(|subnet| !subnet.dhcp_ranges.is_empty()));
    if served.is_empty() {
        return None;
    }
    let fixed =
        ["except-interface=lo", "bind-dynamic", "dhcp-authoritative", "dhcp-lease-max=65536"];
    let mut options = Vec::from(fixed.map(str::to_owned));
    options.push(format!("interface={}", link.name));
    // The host's own names, such as one for 127.0.1.1, are wrong for guests.
    options.extend(link.is_guest_only.then(|| "no-hosts".to_owned()));
    options.extend(link.mtu.map(|mtu| format!("dhcp-option=option:mtu,{mtu}")));
    if served.iter().all(|subnet| subnet.dns_server.is_some()) {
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
        options.extend(subnet.dns_server.map(|server| match server {
            IpAddr::V4(_) => format!("dhcp-option=tag:{tag},option:dns-server,{server}"),
            IpAddr::V6(_) => format!("dhcp-option=tag:{tag},option6:dns-server,[{server}]"),
        }));
    }
    Some(options)
}
