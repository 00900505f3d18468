//! Detects guest-only bridges.
//!
//! A bridge with no ports, or with only veth and tun ports, does not lead to other hosts regardless
//! of its name, and many hosts use the same addresses on such bridges. An interface that the kernel
//! does not describe is treated as a non-bridge, so its address keeps the usual rank.

use std::collections::BTreeSet;
use std::io;

use peerage_network::VNET_GROUP;

use super::devices::{Device, query_devices};

/// The indexes of the interfaces that exist for guests.
#[derive(Debug, Default)]
pub(super) struct GuestInterfaces {
    /// The bridges whose only ports lead to local VMs or containers.
    pub(super) guest_only_bridges: BTreeSet<u32>,
    /// The devices of the Data Center's vnets.
    pub(super) of_vnets: BTreeSet<u32>,
}

/// Asks the kernel for the interfaces that exist for guests.
pub(super) fn query_guest_interfaces() -> io::Result<GuestInterfaces> {
    let devices = query_devices()?;
    let of_vnets = devices
        .iter()
        .filter(|device| device.group == VNET_GROUP)
        .map(|device| device.index)
        .collect();
    Ok(GuestInterfaces { guest_only_bridges: guest_only_bridges(&devices), of_vnets })
}

fn guest_only_bridges(devices: &[Device]) -> BTreeSet<u32> {
    let mut bridges = BTreeSet::new();
    for bridge in devices.iter().filter(|device| device.is_bridge()) {
        let mut ports = devices.iter().filter(|port| port.master == Some(bridge.index));
        if ports.all(|port| port.is_guest_port_of(bridge)) {
            bridges.insert(bridge.index);
        }
    }
    bridges
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test_interface(index: u32, master: u32, kind: &str) -> Device {
        let kind = (!kind.is_empty()).then(|| kind.into());
        Device { index, master: (master > 0).then_some(master), kind, ..Device::default() }
    }

    #[test]
    fn bridge_without_an_uplink_is_guest_only() {
        let interfaces = [
            test_interface(2, 10, ""),
            test_interface(3, 11, "veth"),
            test_interface(4, 11, "tun"),
            test_interface(5, 12, "bond"),
            test_interface(6, 12, "veth"),
            test_interface(7, 13, "vlan"),
            test_interface(8, 14, "vxlan"),
            test_interface(10, 0, "bridge"),
            test_interface(11, 0, "bridge"),
            test_interface(12, 0, "bridge"),
            test_interface(13, 0, "bridge"),
            test_interface(14, 0, "bridge"),
            test_interface(15, 0, "bridge"),
            test_interface(16, 0, "veth"),
        ];
        assert_eq!(guest_only_bridges(&interfaces), BTreeSet::from([11, 15]));
    }
}
