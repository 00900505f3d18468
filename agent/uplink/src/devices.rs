//! The kernel's network devices and routes, as `ip -json` lists them.

use std::net::IpAddr;

use serde::Deserialize;
use serde_json::Value;

use crate::UplinkError;
use crate::command::query_ip;

/// The kernel's limit on the name of a device.
const NAME_BYTES_MAX: usize = 15;

/// Returns whether the name of a device needs no quoting in any file or command.
pub(crate) fn is_plain_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Device {
    #[serde(rename = "ifname")]
    pub(crate) name: String,
    #[serde(rename = "ifindex")]
    pub(crate) index: u32,
    #[serde(rename = "address")]
    pub(crate) mac: String,
    pub(crate) mtu: u32,
    pub(crate) master: Option<String>,
    /// The device on top of which this one is stacked.
    #[serde(rename = "link")]
    pub(crate) parent: Option<String>,
    pub(crate) link_type: String,
    /// `DOWN` for a card without a carrier.
    pub(crate) operstate: String,
    #[serde(rename = "ifalias")]
    pub(crate) alias: String,
    pub(crate) linkinfo: Value,
    #[serde(rename = "addr_info")]
    pub(crate) addresses: Vec<DeviceAddress>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct DeviceAddress {
    pub(crate) local: Option<IpAddr>,
    pub(crate) prefixlen: u8,
    pub(crate) scope: String,
    pub(crate) dynamic: bool,
    pub(crate) temporary: bool,
    pub(crate) deprecated: bool,
    pub(crate) tentative: bool,
    pub(crate) valid_life_time: u32,
}

impl Device {
    /// Returns the type of a virtual device, or `None` for a physical one.
    pub(crate) fn kind(&self) -> Option<&str> {
        self.linkinfo["info_kind"].as_str()
    }

    pub(crate) fn is_bridge(&self) -> bool {
        self.kind() == Some("bridge")
    }

    pub(crate) fn is_port_of(&self, master: &str) -> bool {
        self.master.as_deref() == Some(master)
    }

    pub(crate) fn is_stacked_on(&self, parent: &str) -> bool {
        self.parent.as_deref() == Some(parent) || self.linkinfo["info_data"]["link"] == parent
    }

    pub(crate) fn has_address(&self, ip: IpAddr) -> bool {
        self.addresses.iter().any(|address| address.local == Some(ip))
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct KernelRoute {
    pub(crate) dst: String,
    pub(crate) dev: String,
    pub(crate) gateway: Option<IpAddr>,
    pub(crate) table: Option<String>,
    pub(crate) protocol: String,
    pub(crate) metric: u32,
    /// Absent for a unicast route.
    #[serde(rename = "type")]
    kind: Option<String>,
    nexthops: Vec<KernelRoute>,
    #[serde(skip)]
    pub(crate) is_ipv6: bool,
}

/// The devices and unicast routes of the host at one moment.
#[derive(Debug, Clone, Default)]
pub(crate) struct Network {
    pub(crate) devices: Vec<Device>,
    pub(crate) routes: Vec<KernelRoute>,
}

impl Network {
    pub(crate) fn read() -> Result<Self, UplinkError> {
        let devices = query_ip(&["-details", "address", "show"])?;
        let ipv4 = query_ip(&["-4", "route", "show", "table", "all"])?;
        // This fails on a kernel without IPv6.
        let ipv6 = query_ip(&["-6", "route", "show", "table", "all"]).unwrap_or_default();
        Ok(Self::new(devices, ipv4, ipv6))
    }

    pub(crate) fn new(
        devices: Vec<Device>,
        ipv4: Vec<KernelRoute>,
        ipv6: Vec<KernelRoute>,
    ) -> Self {
        let mut routes = Vec::new();
        for (listed, is_ipv6) in [(ipv4, false), (ipv6, true)] {
            for route in listed.into_iter().filter(|route| route.kind.is_none()) {
                let route = KernelRoute { is_ipv6, ..route };
                for hop in &route.nexthops {
                    let dev = hop.dev.clone();
                    routes.push(KernelRoute { dev, gateway: hop.gateway, ..route.clone() });
                }
                if route.nexthops.is_empty() {
                    routes.push(route);
                }
            }
        }
        Self { devices, routes }
    }

    pub(crate) fn device(&self, name: &str) -> Option<&Device> {
        self.devices.iter().find(|device| device.name == name)
    }

    pub(crate) fn ports<'n>(&'n self, master: &'n str) -> impl Iterator<Item = &'n Device> {
        self.devices.iter().filter(move |device| device.is_port_of(master))
    }

    pub(crate) fn stacked_on<'n>(&'n self, parent: &'n str) -> impl Iterator<Item = &'n Device> {
        self.devices.iter().filter(move |device| device.is_stacked_on(parent))
    }

    /// Returns the default routes of the main table, best first, with IPv4 before IPv6.
    pub(crate) fn default_routes(&self) -> Vec<&KernelRoute> {
        let mut routes = Vec::from_iter(&self.routes);
        routes.retain(|route| route.dst == "default" && route.table.is_none());
        routes.sort_by_key(|route| (route.is_ipv6, route.metric));
        routes
    }
}

/// Returns the device through which packets to `ip` leave.
pub(crate) fn device_towards(ip: IpAddr) -> Option<String> {
    let routes: Vec<KernelRoute> = query_ip(&["route", "get", &ip.to_string()]).ok()?;
    routes.into_iter().find(|route| route.kind.is_none()).map(|route| route.dev)
}

/// Returns whether `text` names `device`, as opposed to a longer name such as that of its VLAN.
pub(crate) fn mentions(text: &str, device: &str) -> bool {
    text.split(|c: char| !c.is_alphanumeric() && !"-_.".contains(c)).any(|word| word == device)
}
