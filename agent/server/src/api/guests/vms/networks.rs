//! Judges the networks of this node: whether a guest gets an address there, and whether other hosts
//! can reach it.

use std::fs;
use std::net::IpAddr;

use ipnet::IpNet;
use peerage_base::route::route_to;
use peerage_base::task::spawn_blocking;
use peerage_guest::vm::{BackupRequest, NicDetails, VmDetails, VmRequest};
use peerage_host::links::{Device, list_devices};
use peerage_network::{VNET_GROUP, VnetDhcp};
use peerage_vms::VmSettings;

/// Where a guest on a network gets its address from. The best default for a new VM is first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum AddressSource {
    /// A bridge with an uplink, on which the host has an address too.
    Lan,
    /// A vnet with a DHCP range.
    OwnDhcp,
    /// There may be a DHCP server, such as a router in a VLAN, or libvirt's.
    Unknown,
    /// The network has no DHCP server, unless a guest runs one.
    Nowhere,
}

/// Port 67, as `/proc/net/udp` writes it.
const DHCP_PORT_SUFFIX: &str = ":0043";

/// How an IPv6 link-local address starts.
const LINK_LOCAL_PREFIX: &str = "fe80:";

/// A snapshot of the host's network devices.
#[derive(Default)]
pub(super) struct HostDevices {
    devices: Vec<Device>,
    /// Whether any program on the host listens on the port of DHCP servers.
    has_dhcp_server: bool,
}

impl HostDevices {
    /// Asks the kernel. If that fails, nothing is known about any device.
    pub(super) async fn read() -> Self {
        spawn_blocking(Self::read_blocking).await.unwrap_or_default()
    }

    fn read_blocking() -> Self {
        let sockets = fs::read_to_string("/proc/net/udp").unwrap_or_default();
        let mut local_ends = sockets.lines().filter_map(|line| line.split_whitespace().nth(1));
        let has_dhcp_server = local_ends.any(|end| end.ends_with(DHCP_PORT_SUFFIX));
        Self { devices: list_devices().unwrap_or_default(), has_dhcp_server }
    }

    /// Returns whether `address` is in a subnet in which the host has an address.
    pub(super) fn is_on_link(&self, address: IpAddr) -> bool {
        let addresses = self.devices.iter().flat_map(|device| &device.addresses);
        addresses
            .filter_map(|text| text.parse::<IpNet>().ok())
            .any(|subnet| subnet.contains(&address))
    }

    pub(super) fn has_address(&self, address: IpAddr) -> bool {
        self.holder_of(address).is_some()
    }

    /// Returns whether the host has a bridge of this name that peerage has not created.
    pub(super) fn has_own_bridge(&self, name: &str) -> bool {
        let is_own_bridge =
            |device: &Device| device.kind.as_deref() == Some("bridge") && !device.is_managed();
        self.devices.iter().any(|device| device.name == name && is_own_bridge(device))
    }

    /// Returns whether the host reaches `address` through a vnet, or a bridge without an uplink.
    pub(super) fn is_behind_host(&self, address: IpAddr) -> bool {
        let Some(device) = route_to(address).and_then(|route| self.holder_of(route.source)) else {
            return false;
        };
        let is_bridge = device.kind.as_deref() == Some("bridge");
        device.group == VNET_GROUP || (is_bridge && !self.has_uplink(device))
    }

    pub(super) fn address_source(&self, settings: &VmSettings, bridge: &str) -> AddressSource {
        match settings.network(bridge).and_then(|network| network.dhcp) {
            Some(VnetDhcp::Own) => return AddressSource::OwnDhcp,
            Some(VnetDhcp::External) => return AddressSource::Unknown,
            Some(VnetDhcp::Absent) => return AddressSource::Nowhere,
            None => {}
        }
        let Some(device) = self.devices.iter().find(|device| device.name == bridge) else {
            return AddressSource::Unknown;
        };
        let has_address =
            device.addresses.iter().any(|address| !address.starts_with(LINK_LOCAL_PREFIX));
        match (self.has_uplink(device), has_address) {
            (true, true) => AddressSource::Lan,
            (false, false) => AddressSource::Nowhere,
            (false, true) if !self.has_dhcp_server => AddressSource::Nowhere,
            _ => AddressSource::Unknown,
        }
    }

    fn holder_of(&self, address: IpAddr) -> Option<&Device> {
        let start = format!("{address}/");
        self.devices
            .iter()
            .find(|device| device.addresses.iter().any(|cidr| cidr.starts_with(&start)))
    }

    /// Returns whether a bridge has a port that is not a VM's.
    fn has_uplink(&self, bridge: &Device) -> bool {
        let mut ports = self.devices.iter().filter(|port| port.master == Some(bridge.index));
        ports.any(|port| port.kind.as_deref() != Some("tun"))
    }
}

/// Returns the cards of `plan` that the request connects.
pub(super) fn connected_cards<'p>(request: &VmRequest, plan: &'p VmDetails) -> Vec<&'p NicDetails> {
    match request {
        VmRequest::Create(..) | VmRequest::Clone(..) => plan.nets.iter().collect(),
        VmRequest::Backup(
            BackupRequest::Restore(_, options) | BackupRequest::RestoreFrom(_, options, _),
        ) if !options.in_place && options.disk.is_none() => plan.nets.iter().collect(),
        VmRequest::Change(_, changes) => {
            let is_connected = |nic: &&NicDetails| {
                changes.add_nets.iter().any(|added| added.network == nic.network)
                    || changes.set_nets.iter().any(|change| change.net == nic.name)
            };
            plan.nets.iter().filter(is_connected).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns a warning for each of these cards of `plan` that will get no address.
pub(super) async fn address_warnings(
    cards: &[&NicDetails],
    plan: &VmDetails,
    settings: &VmSettings,
) -> Vec<String> {
    let devices = HostDevices::read().await;
    let has_fixed_address = plan.cloud_init.as_ref().is_some_and(|init| !init.addresses.is_empty());
    let mut warnings = Vec::new();
    for &nic in cards {
        // cloud-init gives the fixed addresses to the first card.
        let is_fixed = has_fixed_address && plan.nets.first() == Some(nic);
        let NicDetails { name, network, .. } = nic;
        if !is_fixed && devices.address_source(settings, network) == AddressSource::Nowhere {
            warnings.push(format!(
                "{name} will get no address by DHCP, because {network} has neither a DHCP range \
                 nor an uplink: choose another network, set a fixed address, or add a subnet with \
                 a `dhcp-range`"
            ));
        }
    }
    warnings
}
