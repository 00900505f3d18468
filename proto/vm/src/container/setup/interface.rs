//! The addresses that each card of a container gets.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::container::spec::ContainerSpec;

/// The program that configures the cards.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Manager {
    Networkd,
    Ifupdown,
}

/// The settings of one card. Without addresses it uses DHCP.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Interface {
    pub(super) name: String,
    pub(super) addresses: Vec<IpNet>,
    pub(super) gateways: Vec<IpAddr>,
    pub(super) dns: Vec<IpAddr>,
}

impl Interface {
    pub(super) fn has_address(&self, address: IpAddr) -> bool {
        self.addresses.iter().any(|net| net.addr() == address)
    }
}

/// As in a VM, the first card has the fixed addresses, and all others use DHCP.
pub(super) fn interfaces(spec: &ContainerSpec) -> Vec<Interface> {
    let mut interfaces = Vec::new();
    for card in &spec.cards {
        interfaces.push(Interface { name: card.interface.clone(), ..Interface::default() });
    }
    if let Some(first) = interfaces.first_mut() {
        let settings = spec.settings.to_details();
        first.addresses = settings.addresses.iter().flat_map(|address| address.parse()).collect();
        first.gateways = settings.gateways;
        first.dns = settings.dns;
    }
    interfaces
}

/// Returns whether a card of `spec` has settings that it did not have in `old`.
pub(in crate::container) fn adds_addresses(old: &ContainerSpec, spec: &ContainerSpec) -> bool {
    let former = interfaces(old);
    interfaces(spec).iter().any(|interface| !former.contains(interface))
}

/// Describes the settings of all cards, such as `eth0 10.0.0.5/24 gateway=10.0.0.1, eth1 dhcp`.
pub(in crate::container) fn describe_addresses(spec: &ContainerSpec) -> String {
    interfaces(spec).into_iter().map(describe_interface).collect::<Vec<_>>().join(", ")
}

fn describe_interface(interface: Interface) -> String {
    let mut words = vec![interface.name];
    words.extend(interface.addresses.iter().map(IpNet::to_string));
    if interface.addresses.is_empty() {
        words.push("dhcp".to_owned());
    }
    words.extend(interface.gateways.iter().map(|gateway| format!("gateway={gateway}")));
    words.extend(interface.dns.iter().map(|server| format!("dns={server}")));
    words.join(" ")
}
