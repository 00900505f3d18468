//! Reads the host's network state from the JSON output of iproute2.

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;

use peerage_network::{Cidr, Element, HOST_GROUP, Link, LinkName, Plan, VNET_GROUP};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::error::NetworkError;
use crate::program::run;

/// The directory of the kernel's network parameters.
pub(super) const SYSCTLS: &str = "/proc/sys/net";

/// The host's devices and routes.
#[derive(Debug)]
pub(super) struct Host {
    pub(super) devices: BTreeMap<String, Device>,
    /// The unicast routes of all tables, with one entry for each next hop.
    pub(super) routes: Vec<Route>,
}

impl Host {
    pub(super) fn observe() -> Result<Self, NetworkError> {
        let devices: Vec<Device> = query("ip -json -details address show")?;
        let devices = devices.into_iter().map(|device| (device.ifname.clone(), device)).collect();
        let mut routes = routes("-4", Ipv4Addr::UNSPECIFIED.into())?;
        // This fails on a host without IPv6.
        routes.extend(self::routes("-6", Ipv6Addr::UNSPECIFIED.into()).unwrap_or_default());
        Ok(Self { devices, routes })
    }

    pub(super) fn get(&self, name: &LinkName) -> Result<&Device, NetworkError> {
        self.devices.get(name.as_str()).ok_or_else(|| NetworkError::NoDevice { name: name.clone() })
    }

    /// Returns the device of this name if peerage created it.
    pub(super) fn owned(&self, name: &LinkName) -> Option<&Device> {
        self.devices.get(name.as_str()).filter(|device| device.is_owned())
    }

    pub(super) fn is_owned(&self, name: &str) -> bool {
        self.devices.get(name).is_some_and(Device::is_owned)
    }

    pub(super) fn is_of_vnet(&self, name: &str) -> bool {
        self.devices.get(name).is_some_and(Device::is_of_vnet)
    }

    /// Returns whether peerage's device of this name has the address.
    pub(super) fn has_address(&self, name: &LinkName, address: &Cidr) -> bool {
        self.owned(name).is_some_and(|device| device.has_address(address))
    }

    /// Returns whether an element of `link` is in effect.
    pub(super) fn has(&self, element: &Element, link: &Link) -> bool {
        let Some(device) = self.owned(&link.name) else { return false };
        let mut routes = self.routes_on(&device.ifname);
        match element {
            Element::Port(_, port) => {
                self.get(port).is_ok_and(|port| port.master.as_ref() == Some(&device.ifname))
            }
            Element::Network(_, network) => {
                device.cidrs().any(|cidr| cidr.network() == *network)
                    || routes.any(|route| route.network == *network)
            }
            Element::DefaultRoute(_, gateway) => {
                routes.any(|route| route.gateway == Some(*gateway))
            }
        }
    }

    /// Returns the devices that peerage did not create.
    pub(super) fn foreign(&self) -> impl Iterator<Item = &Device> {
        self.devices.values().filter(|device| !device.is_owned())
    }

    /// Returns the device that has this address.
    pub(super) fn holder_of(&self, address: IpAddr) -> Option<&Device> {
        self.devices
            .values()
            .find(|device| device.configured_addresses().any(|(ip, _)| ip == address))
    }

    /// Returns the route of the main table that packets to `address` take.
    pub(super) fn route_to(&self, address: IpAddr) -> Option<&Route> {
        let matching = self
            .routes
            .iter()
            .filter(|route| route.is_in_main_table && route.network.contains(address));
        // The longest prefix wins, and then the lowest metric.
        matching.min_by_key(|route| (u8::MAX - route.network.prefix_len(), route.metric))
    }

    pub(super) fn routes_on(&self, device: &str) -> impl Iterator<Item = &Route> {
        self.routes.iter().filter(move |route| route.dev == device)
    }

    /// Returns whether it is a default route of the main table that no lower metric overrides.
    pub(super) fn is_best_default(&self, route: &Route) -> bool {
        let is_overridden = self.routes.iter().any(|other| {
            other.is_in_main_table && other.network == route.network && other.metric < route.metric
        });
        route.is_default() && route.is_in_main_table && !is_overridden
    }

    /// Returns the plan without the devices and gateways that the host does not have.
    pub(super) fn part_in_effect(&self, plan: &Plan) -> Plan {
        let mut plan = plan.clone();
        plan.links.retain_mut(|link| {
            let device = self.owned(&link.name);
            link.subnets
                .retain(|subnet| device.is_some_and(|device| device.has_address(&subnet.gateway)));
            device.is_some()
        });
        plan
    }
}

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
    addr_info: Vec<Address>,
    flags: Vec<String>,
    group: String,
    linkinfo: Value,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Address {
    local: Option<IpAddr>,
    #[serde(default)]
    pub(super) prefixlen: u8,
}

impl Device {
    pub(super) fn is_owned(&self) -> bool {
        self.group.parse().is_ok_and(|group| [HOST_GROUP, VNET_GROUP].contains(&group))
    }

    pub(super) fn is_of_vnet(&self) -> bool {
        self.group.parse() == Ok(VNET_GROUP)
    }

    /// Returns the plan's entry with its name.
    pub(super) fn link_in<'p>(&self, plan: &'p Plan) -> Option<&'p Link> {
        plan.links.iter().find(|link| link.name.as_str() == self.ifname)
    }

    pub(super) fn has_flag(&self, flag: &str) -> bool {
        self.flags.iter().any(|name| name == flag)
    }

    pub(super) fn is_up(&self) -> bool {
        self.has_flag("UP")
    }

    pub(super) fn kind(&self) -> &str {
        self.linkinfo["info_kind"].as_str().unwrap_or_default()
    }

    /// Returns a parameter of its type.
    pub(super) fn parameter(&self, name: &str) -> &Value {
        &self.linkinfo["info_data"][name]
    }

    /// Returns a flag that it has as the port of a bridge.
    pub(super) fn port_flag(&self, name: &str) -> Option<bool> {
        self.linkinfo["info_slave_data"][name].as_bool()
    }

    pub(super) fn filters_vlans(&self) -> bool {
        self.parameter("vlan_filtering") == 1
    }

    /// Returns its addresses, except for the link-local IPv6 ones that the kernel assigns.
    pub(super) fn configured_addresses(&self) -> impl Iterator<Item = (IpAddr, &Address)> {
        self.addr_info
            .iter()
            .filter_map(|info| Some((info.local.filter(|ip| !is_link_local(*ip))?, info)))
    }

    /// Returns its configured addresses with their prefixes.
    pub(super) fn cidrs(&self) -> impl Iterator<Item = Cidr> {
        self.configured_addresses().filter_map(|(ip, info)| Cidr::new(ip, info.prefixlen))
    }

    pub(super) fn has_address(&self, address: &Cidr) -> bool {
        self.addr_info.iter().any(|info| {
            info.local == Some(address.address()) && info.prefixlen == address.prefix_len()
        })
    }
}

#[derive(Debug, Clone)]
pub(super) struct Route {
    pub(super) network: Cidr,
    pub(super) dev: String,
    pub(super) gateway: Option<IpAddr>,
    pub(super) source: Option<IpAddr>,
    pub(super) metric: u32,
    pub(super) is_in_main_table: bool,
}

impl Route {
    /// Returns whether it is the route to `fe80::/64`, which every device has.
    pub(super) fn is_link_local(&self) -> bool {
        is_link_local(self.network.address())
    }

    /// Returns whether it leads to everything else. VPNs cover the address space with two halves, or
    /// IPv6 with a few prefixes, to override the host's default route.
    pub(super) fn is_default(&self) -> bool {
        let prefix_len_max = if self.network.address().is_ipv6() { 4 } else { 1 };
        self.network.prefix_len() <= prefix_len_max
    }
}

fn is_link_local(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(ip) if ip.is_unicast_link_local())
}

/// A route or one of its next hops, as `ip route show` prints it.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ListedRoute {
    dst: String,
    dev: Option<String>,
    gateway: Option<IpAddr>,
    prefsrc: Option<IpAddr>,
    metric: u32,
    table: Option<String>,
    nexthops: Vec<Self>,
}

/// Lists the routes of `family`, which is `-4` or `-6`. `unspecified` is that family's zero address.
fn routes(family: &str, unspecified: IpAddr) -> Result<Vec<Route>, NetworkError> {
    let listed: Vec<ListedRoute> =
        query(&format!("ip -json {family} route show table all type unicast"))?;
    let mut routes = Vec::new();
    for route in &listed {
        let network = match route.dst.parse() {
            Ok(address) => Some(Cidr::host(address)),
            Err(_) if route.dst == "default" => Cidr::new(unspecified, 0),
            Err(_) => Cidr::try_from(route.dst.clone()).ok(),
        };
        routes.extend(route.nexthops.iter().chain([route]).filter_map(|hop| {
            Some(Route {
                network: network?,
                dev: hop.dev.clone()?,
                gateway: hop.gateway,
                source: route.prefsrc,
                metric: route.metric,
                is_in_main_table: route.table.as_ref().is_none_or(|table| table == "main"),
            })
        }));
    }
    Ok(routes)
}

/// A forwarding entry of a bridge or a VXLAN device.
#[derive(Debug, Deserialize)]
pub(super) struct FdbEntry {
    pub(super) mac: String,
    pub(super) dst: Option<IpAddr>,
    pub(super) master: Option<String>,
}

pub(super) fn device(name: &LinkName) -> Result<Device, NetworkError> {
    let mut found = query(&format!("ip -json -details address show dev {name}"))?;
    found.pop().ok_or_else(|| NetworkError::Disappeared { name: name.clone() })
}

pub(super) fn fdb(name: &LinkName) -> Result<Vec<FdbEntry>, NetworkError> {
    query(&format!("bridge -json fdb show dev {name}"))
}

/// Returns the ranges of VLANs that a bridge or one of its ports carries.
pub(super) fn vlans(name: &LinkName) -> Result<Vec<(u64, u64)>, NetworkError> {
    let ports: Vec<Value> = query(&format!("bridge -json -compressvlans vlan show dev {name}"))?;
    let listed = ports.iter().filter_map(|port| port["vlans"].as_array()).flatten();
    let ranges = listed.filter_map(|entry| {
        let first = entry["vlan"].as_u64()?;
        Some((first, entry["vlanEnd"].as_u64().unwrap_or(first)))
    });
    Ok(ranges.collect())
}

/// Returns the VLAN of a port's untagged frames, unless that is the default one.
pub(super) fn access_vlan(port: &str) -> Option<u64> {
    let ports: Vec<Value> =
        query(&format!("bridge -json -compressvlans vlan show dev {port}")).ok()?;
    let mut listed = ports.iter().filter_map(|port| port["vlans"].as_array()).flatten();
    listed.find(|entry| entry["flags"][0] == "PVID")?["vlan"].as_u64().filter(|vlan| *vlan != 1)
}

/// Returns a kernel parameter below [`SYSCTLS`].
pub(super) fn sysctl(key: &str) -> Option<String> {
    Some(fs::read_to_string(Path::new(SYSCTLS).join(key)).ok()?.trim().to_owned())
}

fn query<T: DeserializeOwned>(line: &str) -> Result<Vec<T>, NetworkError> {
    let output = run(line)?;
    let output = if output.trim().is_empty() { "[]" } else { &output };
    serde_json::from_str(output)
        .map_err(|error| NetworkError::Json { line: line.to_owned(), error })
}
