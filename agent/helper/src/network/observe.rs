//! Reads the host's network state from the JSON output of iproute2.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use peerage_model::network::{HOST_GROUP, LinkName, VNET_GROUP};
use rustix::net::sockopt::{ip_mtu, ipv6_mtu};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::program::run;

/// A device, as `ip -details address show` prints it.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct Device {
    pub(super) ifindex: u32,
    pub(super) ifname: String,
    pub(super) ifalias: String,
    pub(super) mtu: u32,
    pub(super) master: Option<String>,
    /// The device that it is built on.
    pub(super) link: Option<String>,
    /// The MAC address.
    pub(super) address: String,
    pub(super) addr_info: Vec<Address>,
    flags: Vec<String>,
    group: String,
    linkinfo: Value,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Address {
    pub(super) local: Option<IpAddr>,
    #[serde(default)]
    pub(super) prefixlen: u8,
    #[serde(default)]
    pub(super) dynamic: bool,
}

impl Device {
    pub(super) fn is_owned(&self) -> bool {
        self.group.parse().is_ok_and(|group| [HOST_GROUP, VNET_GROUP].contains(&group))
    }

    pub(super) fn is_up(&self) -> bool {
        self.flags.iter().any(|flag| flag == "UP")
    }

    pub(super) fn kind(&self) -> &str {
        self.linkinfo["info_kind"].as_str().unwrap_or_default()
    }

    pub(super) fn filters_vlans(&self) -> bool {
        self.linkinfo["info_data"]["vlan_filtering"] == 1
    }

    /// Returns its addresses, except for the link-local IPv6 ones that the kernel assigns.
    pub(super) fn configured_addresses(&self) -> impl Iterator<Item = (IpAddr, &Address)> {
        let is_automatic = |ip: &IpAddr| matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
        self.addr_info
            .iter()
            .filter_map(move |it| Some((it.local.filter(|ip| !is_automatic(ip))?, it)))
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Route {
    pub(super) dev: String,
    pub(super) gateway: Option<IpAddr>,
    pub(super) metric: u32,
    nexthops: Vec<Route>,
}

/// A forwarding entry of a VXLAN device.
#[derive(Debug, Deserialize)]
pub(super) struct FdbEntry {
    pub(super) mac: String,
    pub(super) dst: Option<IpAddr>,
}

pub(super) fn devices() -> Result<Vec<Device>, String> {
    query("ip -json -details address show")
}

pub(super) fn device(name: &LinkName) -> Result<Device, String> {
    let mut found = query(&format!("ip -json -details address show dev {name}"))?;
    found.pop().ok_or_else(|| format!("the device {name} has disappeared"))
}

/// Returns the default routes of all routing tables, with one entry for each next hop.
pub(super) fn default_routes() -> Result<Vec<Route>, String> {
    let mut routes: Vec<Route> = query("ip -json -4 route show default table all")?;
    // This fails on a host without IPv6.
    routes.extend(query("ip -json -6 route show default table all").unwrap_or_default());
    let hops =
        Vec::from_iter(routes.iter_mut().flat_map(|route| std::mem::take(&mut route.nexthops)));
    routes.extend(hops);
    Ok(routes)
}

pub(super) fn fdb(name: &LinkName) -> Result<Vec<FdbEntry>, String> {
    query(&format!("bridge -json fdb show dev {name}"))
}

/// Returns the MTU of the route to `peer`. Sends no packet.
pub(super) fn path_mtu(peer: IpAddr, port: u16) -> Option<u32> {
    let any: IpAddr =
        if peer.is_ipv6() { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((peer, port)).ok()?;
    if peer.is_ipv6() { ipv6_mtu(&socket).ok() } else { ip_mtu(&socket).ok() }
}

fn query<T: DeserializeOwned>(line: &str) -> Result<Vec<T>, String> {
    let output = run(line)?;
    let output = if output.trim().is_empty() { "[]" } else { &output };
    serde_json::from_str(output).map_err(|error| format!("`{line}` printed no valid JSON: {error}"))
}
