//! Gives an adopted VM the host devices of its domain, under the names that root has given them.

use std::cmp::Reverse;

use peerage_guest::vm::passthrough::{DeviceKind, DeviceMapping, DeviceName, UsbSelector};

use super::assignment::NamedInventory;
use super::domain::{DeclaredDevice, DomainDevices, PciHostdev, UsbHostdev};
use crate::spec::{HostDevice, VmSpec};
use crate::{Result, fail};

impl NamedInventory<'_> {
    /// Adds the devices of `domain` to `spec`, and declares them in `domain`, from which the boot
    /// order is read. `old` is the spec of a VM that is already managed.
    ///
    /// # Errors
    /// A device has no name.
    pub fn adopt(
        self,
        domain: &mut DomainDevices,
        spec: &mut VmSpec,
        old: Option<&VmSpec>,
    ) -> Result<()> {
        let mut declared = Vec::new();
        let mut remaining: Vec<&PciHostdev> = domain.pci.iter().collect();
        while let Some(first) = remaining.first().copied() {
            let name = self.take_pci_name(first, &mut remaining)?;
            let address = match first.address {
                Some(address) => address,
                None => spec.place_on_root_bus()?,
            };
            let PciHostdev { rombar, boot_order, .. } = *first;
            // The definition of a VM with UEFI does not show this option.
            let old_device = old.and_then(|old| old.device(&name));
            let x_vga = first.x_vga || old_device.is_some_and(|device| device.x_vga);
            let kind = DeviceKind::Pci;
            let summary = String::new();
            declared.push(DeclaredDevice { name: name.clone(), kind, summary, boot_order });
            spec.devices.push(HostDevice { name, kind, address, rombar, x_vga });
        }

        // A definition only declares the USB devices that peerage attaches.
        for device in old.iter().flat_map(|old| &old.devices) {
            if !device.is_pci() && domain.declares(&device.name) {
                spec.devices.push(device.clone());
            }
        }
        for hostdev in &domain.usb {
            let name = self.find_usb_name(hostdev)?;
            if spec.device(&name).is_none() {
                let address = spec.place_usb_device()?;
                let kind = DeviceKind::Usb;
                spec.devices.push(HostDevice { name, kind, address, rombar: true, x_vga: false });
            }
        }
        domain.declared = declared;
        Ok(())
    }

    /// Finds a name whose functions include `first` and are all among `remaining`, and takes
    /// them out. The name in the alias is preferred, and then the one with the most functions.
    fn take_pci_name(
        self,
        first: &PciHostdev,
        remaining: &mut Vec<&PciHostdev>,
    ) -> Result<DeviceName> {
        let mut candidates = Vec::new();
        for (name, mapping) in self.mappings {
            let DeviceMapping::Pci { rom, .. } = mapping else { continue };
            let functions = self.inventory.mapped(mapping);
            let addresses: Vec<_> = functions.iter().map(|function| function.address).collect();
            let are_all_unclaimed = addresses
                .iter()
                .all(|address| remaining.iter().any(|other| other.source == *address));
            let has_same_rom = first.rom.is_none() || first.rom == *rom;
            if addresses.contains(&first.source) && are_all_unclaimed && has_same_rom {
                candidates.push((name, addresses));
            }
        }
        candidates.sort_by_key(|(name, addresses)| {
            let differs_from_alias = first.name.as_ref() != Some(*name);
            (differs_from_alias, Reverse(addresses.len()))
        });

        let Some((name, addresses)) = candidates.first() else {
            let rom = first.rom.as_ref().map(|path| format!(" --rom {path}")).unwrap_or_default();
            return refuse_unnamed(&format!("{}{rom}", first.source));
        };
        remaining.retain(|hostdev| !addresses.contains(&hostdev.source));
        Ok((*name).clone())
    }

    fn find_usb_name(self, hostdev: &UsbHostdev) -> Result<DeviceName> {
        let plugged = self.inventory.usb.iter().find(|device| match hostdev.bus {
            Some(_) => hostdev.is(device),
            None => hostdev.id == Some(device.id),
        });
        let by_port = plugged.map(|device| UsbSelector::Port(device.port.clone()));
        let by_id = hostdev.id.or(plugged.map(|device| device.id)).map(UsbSelector::Id);

        for selector in by_port.iter().chain(&by_id) {
            let wanted = DeviceMapping::Usb(selector.clone());
            if let Some((name, _)) = self.mappings.iter().find(|(_, mapping)| **mapping == wanted) {
                return Ok(name.clone());
            }
        }
        match by_id {
            Some(selector) => refuse_unnamed(&selector.to_string()),
            None => fail!(Refused, "one of its USB devices is not plugged in: plug it in"),
        }
    }
}

fn refuse_unnamed<T>(arguments: &str) -> Result<T> {
    fail!(Refused, "one of its devices has no name: run `peerage device add NAME {arguments}`")
}
