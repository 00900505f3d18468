//! The steps of a plan that add a network card to a VM, or connect one to a bridge.

use peerage_guest::vm::NicOptions;

use super::draft::{Draft, NICS_MAX};
use super::host::Bridge;
use crate::hardware::nic::{check_tag, is_usable_prefix};
use crate::models::NicModel;
use crate::spec::{DEFAULT_MTU, Nic};
use crate::{Result, fail};

const MAC_BYTES: usize = 6;
const MAC_PREFIX_BYTES_MAX: usize = 3;
const DEFAULT_MAC_PREFIX: &str = "52:54:00";

impl Draft<'_> {
    pub(super) fn add_nic(&mut self, options: &NicOptions) -> Result<()> {
        let Some(index) = (0..NICS_MAX).find(|&index| !self.has_nic(index)) else {
            fail!(Invalid, "a VM can have at most {NICS_MAX} network cards");
        };
        let mac = self.random_mac();
        let address = self.unused_pci_address(index);
        let nic = Nic::new(index, self.spec.platform.os, mac, address);
        self.connect_and_add_nic(nic, options)
    }

    /// Connects a card to the bridge that `options` names, and adds it to the planned VM, which
    /// must not have the card yet.
    pub(super) fn connect_and_add_nic(&mut self, mut nic: Nic, options: &NicOptions) -> Result<()> {
        let Bridge { mtu, is_vlan_aware } = self.host.bridge(&options.network)?;
        check_tag(options, is_vlan_aware)?;
        nic.change(options)?;

        if mtu < DEFAULT_MTU && nic.model != NicModel::Virtio {
            self.warnings.push(format!(
                "set the MTU of net{} to {mtu} inside the guest, because \
                only a VirtIO card passes it on",
                nic.index
            ));
        }
        self.spec.nics.push(Nic { mtu: Some(mtu), ..nic });
        Ok(())
    }

    /// Returns a random MAC address, with the host's prefix if that is usable.
    pub(super) fn random_mac(&self) -> String {
        let prefix = match self.host.mac_prefix() {
            Some(prefix) if is_usable_prefix(prefix) => prefix,
            _ => DEFAULT_MAC_PREFIX,
        };
        let prefix_bytes = prefix
            .split(':')
            .map_while(|digits| u8::from_str_radix(digits, 16).ok())
            .take(MAC_PREFIX_BYTES_MAX);
        let random_bytes = self.host.random().to_le_bytes();
        let bytes = prefix_bytes.chain(random_bytes).take(MAC_BYTES);
        let octets: Vec<String> = bytes.map(|byte| format!("{byte:02x}")).collect();
        octets.join(":")
    }

    fn has_nic(&self, index: u8) -> bool {
        self.spec.nics.iter().any(|nic| nic.index == index)
    }
}
