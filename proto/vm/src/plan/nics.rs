//! The steps of a plan that add a network card to a VM, or connect one to a bridge.

use peerage_guest::vm::NicOptions;
use peerage_guest::vm::mac::random_mac;

use super::draft::Draft;
use super::host::Bridge;
use crate::hardware::nic::check_tag;
use crate::models::NicModel;
use crate::spec::{DEFAULT_MTU, NICS_MAX, Nic};
use crate::{Result, fail};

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

    /// Adds the card of another VM or of a backup, on the network that it had there.
    pub(super) fn add_inherited_nic(&mut self, mut nic: Nic) -> Result<()> {
        let connection =
            NicOptions { network: nic.network.clone(), tag: nic.tag, ..NicOptions::default() };
        if !nic.is_libvirt_network {
            return self.connect_and_add_nic(nic, &connection);
        }

        let bridge = self.host.libvirt_network(&nic.network)?;
        check_tag(&connection, bridge.is_vlan_aware)?;
        nic.change(&connection)?;
        // libvirt gives the card the MTU of its network.
        self.spec.nics.push(Nic { is_libvirt_network: true, mtu: None, ..nic });
        Ok(())
    }

    /// Connects a card to the bridge that `options` names, and adds it to the planned VM, which
    /// must not have the card yet.
    pub(super) fn connect_and_add_nic(&mut self, mut nic: Nic, options: &NicOptions) -> Result<()> {
        let Bridge { mtu, is_vlan_aware, .. } = self.host.bridge(&options.network)?;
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

    /// Turns the check of source addresses on for a VM that comes onto a vnet. `earlier` are the cards that
    /// it had before.
    pub(super) fn protect_vnets(&mut self, earlier: &[Nic]) {
        let has_vnet = |nics: &[Nic]| {
            let mut bridged = nics.iter().filter(|nic| !nic.is_libvirt_network);
            bridged.any(|nic| self.host.bridge(&nic.network).is_ok_and(|bridge| bridge.is_vnet))
        };
        self.spec.firewall.anti_spoofing |=
            self.spec.nics != earlier && has_vnet(&self.spec.nics) && !has_vnet(earlier);
    }

    /// Returns the next of the host's unused MAC addresses, or else a random one.
    pub(super) fn random_mac(&self) -> String {
        for mac in self.host.unused_macs() {
            if self.spec.nics.iter().all(|nic| nic.mac != *mac) {
                return mac.clone();
            }
        }
        random_mac(self.host.mac_prefix(), self.host.random())
    }

    pub(super) fn has_nic(&self, index: u8) -> bool {
        self.spec.nics.iter().any(|nic| nic.index == index)
    }
}
