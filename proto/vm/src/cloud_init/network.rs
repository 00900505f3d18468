//! The gateways and DNS servers of a VM, and its `network-config` in cloud-init's version 2.

use std::net::IpAddr;

use ipnet::IpNet;
use peerage_guest::vm::VmId;
use serde_json::{Value, json};

use super::settings::CloudInit;
use super::validation::{check_gateways, serves_an_address};
use crate::Result;

impl CloudInit {
    /// Sets the gateways for the current addresses. For an IP version that `given` lacks, the
    /// gateway of `old` stays if it can still be reached.
    pub(super) fn set_gateways(&mut self, given: &[IpAddr], old: &Self) -> Result<()> {
        let nets = self.nets();
        check_gateways(given, &nets)?;

        let has_host_prefix = nets.iter().any(|net| net.prefix_len() == net.max_prefix_len());
        let keeps_old_subnet = nets.iter().any(|net| old.is_in_subnets(&net.addr()));
        let mut gateways = given.to_vec();
        for gateway in &old.gateways {
            let is_replaced = given.iter().any(|other| other.is_ipv4() == gateway.is_ipv4());
            // A gateway outside the subnets, as with a hoster's /32, is reached on the link.
            let stays_on_link =
                !old.is_in_subnets(gateway) && (has_host_prefix || keeps_old_subnet);
            let is_reachable = self.is_in_subnets(gateway) || stays_on_link;
            if !is_replaced && is_reachable && serves_an_address(gateway, &nets) {
                gateways.push(*gateway);
            }
        }
        self.gateways = gateways;
        Ok(())
    }

    /// Sets the DNS servers. If none is given, drops those in a subnet of `old` that the VM has
    /// left for another fixed address: the resolver of a NAT network answers nowhere else.
    pub(super) fn set_dns(&mut self, given: &[IpAddr], old: &Self) {
        if !given.is_empty() {
            self.dns = given.to_vec();
            return;
        }
        let nets = self.nets();
        let has_moved = !nets.is_empty() && nets.iter().all(|net| !old.is_in_subnets(&net.addr()));
        if has_moved {
            self.dns.retain(|server| !old.is_in_subnets(server));
        }
    }

    /// Returns the gateways of `old` whose IP version now has a fixed address, but no gateway.
    pub(crate) fn lost_gateways(&self, old: &Self) -> Vec<IpAddr> {
        let nets = self.nets();
        let mut lost = old.gateways.clone();
        lost.retain(|gateway| {
            let has_address = nets.iter().any(|net| net.addr().is_ipv4() == gateway.is_ipv4());
            has_address && self.gateways.iter().all(|other| other.is_ipv4() != gateway.is_ipv4())
        });
        lost
    }

    fn nets(&self) -> Vec<IpNet> {
        self.addresses.iter().filter_map(|address| address.parse().ok()).collect()
    }

    pub(super) fn is_in_subnets(&self, address: &IpAddr) -> bool {
        self.nets().iter().any(|net| net.contains(address))
    }

    /// Returns the network configuration. All cards use DHCP, except that the first card gets the
    /// fixed addresses, if there are any. `macs` has the index and MAC address of each card.
    pub(super) fn network_config(&self, macs: &[(u8, &str)]) -> Value {
        let Some((first_index, _)) = macs.first() else {
            return json!({"config": "disabled"});
        };

        let mut cards = json!({});
        // cloud-init applies the names at every boot, so a card keeps its name when another card is
        // removed.
        for (position, (index, mac)) in macs.iter().enumerate() {
            // DHCP identifies the card by its MAC address. systemd would use the machine ID, which
            // is the same in all clones.
            cards[card_name(*index)] = json!({
                "match": {"macaddress": mac},
                "set-name": card_name(*index),
                "dhcp4": true,
                "dhcp-identifier": "mac",
                "optional": position > 0,
            });
        }

        let first_card = &mut cards[card_name(*first_index)];
        if self.has_fixed_address() {
            first_card["dhcp4"] = json!(false);
            first_card["addresses"] = json!(self.addresses);
            first_card["routes"] = Value::Array(self.routes());
        }
        if !self.dns.is_empty() {
            first_card["nameservers"] = json!({"addresses": self.dns});
        }
        json!({"version": 2, "ethernets": cards})
    }

    /// Returns a fingerprint of the network configuration of the VM `id`. The guest keeps its
    /// network files for as long as this stays the same.
    pub(super) fn network_id(&self, id: &VmId, macs: &[(u8, &str)]) -> String {
        let settings = json!([id, macs, self.addresses, self.gateways, self.dns]);
        format!("{:x}", md5::compute(settings.to_string()))
    }

    fn routes(&self) -> Vec<Value> {
        let mut routes = Vec::new();
        for gateway in &self.gateways {
            let (unspecified, is_link_local) = match gateway {
                IpAddr::V4(_) => ("0.0.0.0", false),
                IpAddr::V6(address) => ("::", address.is_unicast_link_local()),
            };
            // Only netplan knows `on-link`, and cloud-init's own schema refuses it. A direct route
            // to the gateway has the same effect.
            if !self.is_in_subnets(gateway) && !is_link_local {
                routes.push(json!({"to": IpNet::from(*gateway).to_string(), "via": unspecified}));
            }
            // Older versions of cloud-init fail on `to: default`.
            routes.push(json!({"to": format!("{unspecified}/0"), "via": gateway}));
        }
        routes
    }
}

/// Returns the guest's name for the card with this index.
pub(super) fn card_name(index: u8) -> String {
    format!("eth{index}")
}
