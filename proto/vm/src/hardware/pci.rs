//! Assigns and checks the PCI addresses of a VM's devices.
//!
//! libvirt numbers the devices without an address in the order of the XML, so one more device would
//! move others, and UEFI's boot entries name a disk by its PCI path. A new VM therefore gets an
//! address for each device, which it keeps.

use std::collections::BTreeMap;
use std::ops::Range;

use peerage_guest::vm::hardware::{
    BuiltInDevice, DisplayModel, FIRST_REVISION, PciControllerModel, PciLocation, SoundModel,
    WatchdogAction,
};

use super::pci_xml::Q35_CHIPSET_SLOT;
use crate::models::DiskBus;
use crate::passthrough::DEVICE_FIELD;
use crate::quirks::Quirk;
use crate::spec::{FIRST_FURTHER_DISK, NICS_MAX, PciAddress, SEED_ADDRESS, VmSpec};
use crate::{Result, fail_at};

/// The slots of the root bus for network cards and disks. The first [`NICS_MAX`] are meant for the
/// cards. The chipset uses none of them.
pub(super) const SLOTS: Range<u8> = 0x08..0x08 + NICS_MAX + FIRST_FURTHER_DISK;

/// The slots of the root bus that neither chipset, nor a card or a disk prefers.
pub(super) const SPARE_SLOTS: [u8; 3] = [0x1a, 0x1d, 0x1e];

/// The slots of a PCI bridge that no card, disk or cloud-init seed prefers.
pub(super) const CONTROLLER_SLOTS: [u8; 12] = [1, 2, 3, 4, 5, 6, 7, 0x1a, 0x1b, 0x1d, 0x1e, 0x1f];

/// The slot of i440fx's south bridge.
const I440FX_CHIPSET_SLOT: u8 = 1;

/// A device that has an address.
struct PlacedDevice {
    name: String,
    address: PciAddress,
    /// The field of a form that sets the address.
    field: &'static str,
}

impl VmSpec {
    /// Returns the address at this position in [`SLOTS`], or the next free one, preferably on a bus
    /// that allows hot-plugging. It skips the `reserved` addresses. A VM that was defined outside
    /// peerage can have its devices in any slot.
    pub(crate) fn unused_pci_address(
        &self,
        position: u8,
        reserved: &[PciAddress],
    ) -> Option<PciAddress> {
        // The search wraps around after the last slot.
        let slots = SLOTS.skip(position.into()).chain(SLOTS);
        self.free_hotplug_address(slots.clone(), reserved).or_else(|| {
            self.first_free_slot(slots.filter(|slot| !reserved.contains(&[0, *slot, 0])))
        })
    }

    /// Returns the address on the root bus that disks and cards would take last.
    pub(crate) fn last_free_slot(&self) -> Option<PciAddress> {
        self.first_free_slot(SLOTS.rev().chain(SPARE_SLOTS))
    }

    /// Returns the buses on which a device has an address.
    pub(crate) fn used_buses(&self) -> Vec<u8> {
        self.placed_devices().iter().map(|device| device.address[0]).collect()
    }

    pub(super) fn is_slot_free(&self, [bus, slot, _]: PciAddress) -> bool {
        self.placed_devices().iter().all(|device| device.address[..2] != [bus, slot])
    }

    pub(super) fn first_free_slot(&self, slots: impl Iterator<Item = u8>) -> Option<PciAddress> {
        slots.map(|slot| [0, slot, 0]).find(|address| self.is_slot_free(*address))
    }

    /// Returns the built-in devices, including the controllers of detached disks.
    pub(crate) fn built_in_devices(&self) -> Vec<BuiltInDevice> {
        let settings = &self.platform.settings;
        let optional = [
            (BuiltInDevice::Usb, !settings.has(Quirk::NoUsb) && !settings.has(Quirk::Piix3Usb)),
            (BuiltInDevice::Serial, !settings.has(Quirk::NoSerialController)),
            (BuiltInDevice::Rng, !settings.has(Quirk::NoRng)),
            (BuiltInDevice::Display, settings.display != DisplayModel::None),
            (BuiltInDevice::Balloon, settings.balloon),
            (BuiltInDevice::Watchdog, settings.watchdog != WatchdogAction::None),
            (BuiltInDevice::Sound, settings.sound != SoundModel::None),
            (BuiltInDevice::CloudInit, self.cloud_init.is_some()),
        ];
        let present = optional.into_iter().filter(|(_, is_present)| *is_present);
        let mut devices: Vec<_> = present.map(|(device, _)| device).collect();

        let scsi_count = self.controller_count(&DiskBus::Scsi, &self.disks);
        devices.extend((0..scsi_count).map(BuiltInDevice::Scsi));
        // The first SATA controller of q35 is part of the chipset.
        let first_sata = u8::from(self.platform.is_q35());
        let sata_count = self.controller_count(&DiskBus::Sata, &self.disks);
        devices.extend((first_sata..sata_count).map(BuiltInDevice::Sata));
        devices
    }

    /// Gives an address to each built-in device that is not among the `existing` ones, and forgets
    /// the addresses of removed devices. A VM of revision 1 without any leaves that to libvirt.
    pub(crate) fn place_built_in_devices(&mut self, existing: &[BuiltInDevice]) {
        let devices = self.built_in_devices();
        let addresses = &mut self.platform.settings.pci_addresses.0;
        addresses.retain(|device, _| devices.contains(device));
        if self.platform.revision == FIRST_REVISION && addresses.is_empty() {
            return;
        }

        let has_further_disks = self.disks.iter().any(|disk| disk.index >= FIRST_FURTHER_DISK);
        for device in devices {
            let is_placed = self.platform.settings.pci_addresses.0.contains_key(&device);
            // Without an address, the seed would be on the root bus, ahead of the disks of a bridge.
            let needs_address = device == BuiltInDevice::CloudInit
                && self.disks.iter().any(|disk| disk.address.is_some_and(|[bus, ..]| bus != 0));
            let stays_unplaced = existing.contains(&device) && !needs_address;
            if is_placed || stays_unplaced {
                continue;
            }
            let preferred = self.preferred_slot(device).into_iter();
            let slots = preferred.chain(SPARE_SLOTS).chain(SLOTS.rev());
            let on_bridge = match device {
                BuiltInDevice::Scsi(FIRST_FURTHER_DISK..) if has_further_disks => {
                    self.place_on_further_bridge(&[])
                }
                // A disk may bring its controller while the VM runs.
                BuiltInDevice::Scsi(_) => {
                    self.free_hotplug_address(CONTROLLER_SLOTS.into_iter(), &[])
                }
                BuiltInDevice::CloudInit => self.seed_address_on_bridge(),
                _ => None,
            };
            // If the root bus is full, libvirt adds a bridge.
            if let Some(address) = on_bridge.or_else(|| self.first_free_slot(slots)) {
                self.platform.settings.pci_addresses.0.insert(device, PciLocation(address));
            }
        }
    }

    fn preferred_slot(&self, device: BuiltInDevice) -> Option<u8> {
        Some(match device {
            BuiltInDevice::Display if self.platform.is_q35() => 1,
            BuiltInDevice::Display => 2,
            BuiltInDevice::Usb => 3,
            BuiltInDevice::Serial => 4,
            BuiltInDevice::Balloon => 5,
            BuiltInDevice::Rng => 6,
            BuiltInDevice::Watchdog => 7,
            BuiltInDevice::Sound => 0x1b,
            BuiltInDevice::CloudInit => SEED_ADDRESS[1],
            BuiltInDevice::Scsi(_) | BuiltInDevice::Sata(_) => return None,
        })
    }

    /// Returns whether an address fits every chipset, whatever its controllers are.
    pub(crate) fn is_portable_address([bus, slot, function]: PciAddress) -> bool {
        bus == 0 && function == 0 && SLOTS.contains(&slot)
    }

    fn placed_devices(&self) -> Vec<PlacedDevice> {
        let settings = &self.platform.settings;
        let mut devices = Vec::new();
        let mut add = |name: String, address: Option<PciAddress>, field| {
            devices.extend(address.map(|address| PlacedDevice { name, address, field }));
        };
        for (controller, bus) in settings.pci_controllers.0.iter().zip(1..) {
            add(format!("pci{bus}"), Some(controller.address.0), "pci_controllers");
        }
        for (device, address) in &settings.pci_addresses.0 {
            add(device.to_string(), Some(address.0), "pci_addresses");
        }
        for disk in &self.disks {
            add(disk.name(), disk.address, "disk_address");
        }
        for nic in &self.nics {
            add(nic.name(), nic.address, "net_address");
        }
        for device in self.pci_devices() {
            add(device.name.item(), Some(device.address), DEVICE_FIELD);
        }
        add("usb1".to_owned(), self.usb_device_controller(), DEVICE_FIELD);
        devices
    }

    /// Checks the addresses, if they differ from those of `old`. libvirt has accepted those.
    pub(crate) fn check_pci_addresses(&self, old: Option<&Self>) -> Result<()> {
        if let Some(old) = old
            && old.pci_addresses_by_name() == self.pci_addresses_by_name()
            && old.platform.settings.pci_controllers == self.platform.settings.pci_controllers
        {
            return Ok(());
        }

        let mut devices = self.placed_devices();
        let seed = BuiltInDevice::CloudInit;
        if self.cloud_init.is_some() && !self.platform.settings.pci_addresses.0.contains_key(&seed)
        {
            let name = seed.to_string();
            devices.insert(0, PlacedDevice { name, address: SEED_ADDRESS, field: "pci_addresses" });
        }
        for (position, device) in devices.iter().enumerate() {
            let PlacedDevice { name, address, field } = device;
            let location = PciLocation(*address);
            if let Some(other) = devices[..position].iter().find(|other| other.address == *address)
            {
                fail_at!(
                    *field,
                    Invalid,
                    "{name} and {other} both have the PCI address {location}: give one of them \
                     another",
                    other = other.name
                );
            }
            self.check_slot(device)?;

            // A guest looks for further functions only in a slot that has function 0.
            let [bus, slot, _] = *address;
            let has_first_function = devices.iter().any(|other| other.address == [bus, slot, 0]);
            if !has_first_function && !self.is_chipset_slot(bus, slot) {
                fail_at!(
                    *field,
                    Invalid,
                    "the guest would not find {name} at {location}, because that slot has no \
                     function 0"
                );
            }
        }
        Ok(())
    }

    fn pci_addresses_by_name(&self) -> BTreeMap<String, PciAddress> {
        self.placed_devices().into_iter().map(|device| (device.name, device.address)).collect()
    }

    fn is_chipset_slot(&self, bus: u8, slot: u8) -> bool {
        let south_bridge =
            if self.platform.is_q35() { Q35_CHIPSET_SLOT } else { I440FX_CHIPSET_SLOT };
        bus == 0 && (slot == 0 || slot == south_bridge)
    }

    /// Checks that the bus of a device exists, and has its slot.
    fn check_slot(&self, PlacedDevice { name, address, field }: &PlacedDevice) -> Result<()> {
        use PciControllerModel::{
            PciBridge, PcieRootPort, PcieSwitchDownstreamPort, PcieToPciBridge,
        };
        let [bus, slot, _] = *address;
        let location = PciLocation(*address);
        let controllers = &self.platform.settings.pci_controllers.0;
        let is_valid = if bus == 0 {
            !self.is_chipset_slot(bus, slot)
        } else if let Some(controller) = self.platform.controller_of_bus(bus) {
            match controller.model {
                PcieRootPort | PcieSwitchDownstreamPort => slot == 0,
                PciBridge | PcieToPciBridge => slot != 0,
                _ => true,
            }
        } else {
            // Without a list, libvirt adds root ports to q35, and bridges to i440fx.
            let fits_added_controller = if self.platform.is_q35() { slot == 0 } else { slot != 0 };
            controllers.is_empty() && fits_added_controller
        };
        if !is_valid {
            fail_at!(
                *field,
                Invalid,
                "{name} cannot have the PCI address {location}: the chipset uses that slot, or \
                 the VM's PCI controllers do not provide it"
            );
        }
        Ok(())
    }
}
