//! Proxmox VE's PCI topology (`PCI.pm` and `pve-q35-4.0.cfg` in qemu-server).
//!
//! Its devices have fixed slots on the buses `pci.0` to `pci.3`. The guest numbers a bus by the
//! bridges before it, and names its network interfaces after that, so even empty bridges are kept.

use peerage_guest::vm::hardware::PciControllerModel::{DmiToPciBridge, PciBridge, PcieRootPort};
use peerage_guest::vm::hardware::{BuiltInDevice, PciController, PciLocation, ScsiController};
use peerage_guest::vm::import::pve_config::{Properties, PveConfig};

use super::Translation;
use crate::spec::PciAddress;

/// The number of root ports that q35 always has. The bridge to the other buses follows them.
const ROOT_PORTS: u8 = 4;
/// The number of cards or VirtIO disks on `pci.0`.
const ON_FIRST_BUS: u8 = 6;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Chipset {
    I440fx,
    Q35,
}

impl Chipset {
    /// Returns the address of a slot of `pci.BUS`.
    pub(super) fn slot(self, bus: u8, slot: u8) -> PciAddress {
        match self {
            Self::I440fx => [bus, slot, 0],
            // The root ports have the buses from 1 on, and the bridge has the next one.
            Self::Q35 => [ROOT_PORTS + 2 + bus, slot, 0],
        }
    }

    /// The slot numbers here and below are those of `PCI.pm`.
    pub(super) fn nic(self, number: u8) -> PciAddress {
        if number < ON_FIRST_BUS { self.slot(0, 18 + number) } else { self.slot(1, number - 5) }
    }

    pub(super) fn virtio_disk(self, number: u8) -> PciAddress {
        if number < ON_FIRST_BUS { self.slot(0, 10 + number) } else { self.slot(2, number - 5) }
    }

    pub(super) fn host_device(self, number: u8) -> PciAddress {
        match number {
            0 | 1 => self.slot(0, 16 + number),
            2 | 3 => self.slot(0, 25 + number),
            _ => self.slot(2, 9 + number),
        }
    }
}

impl Translation {
    /// Adds the bridges, and places all built-in devices. The plan forgets those that the VM lacks.
    /// `original` is the configuration with the dropped keys too.
    pub(super) fn lay_out_buses(&mut self, original: &PveConfig) {
        let chipset = self.chipset;
        let settings = &mut self.vm.platform.settings;
        let is_single = settings.scsi_controller == ScsiController::VirtioScsiSingle;
        let mut bridges = Vec::new();
        let mut devices = vec![
            (BuiltInDevice::Balloon, chipset.slot(0, 3)),
            (BuiltInDevice::Watchdog, chipset.slot(0, 4)),
            (BuiltInDevice::Serial, chipset.slot(0, 8)),
            (BuiltInDevice::Rng, chipset.slot(1, 29)),
            (BuiltInDevice::Sound, chipset.slot(2, 12)),
            // It follows all VirtIO disks, which therefore keep their names.
            (BuiltInDevice::CloudInit, chipset.slot(2, 30)),
        ];
        if chipset == Chipset::Q35 {
            bridges.extend((0..ROOT_PORTS).map(|function| (PcieRootPort, [0, 0x1c, function])));
            bridges.push((DmiToPciBridge, [0, 0x1e, 0]));
            bridges.extend((1..=4).map(|slot| (PciBridge, [ROOT_PORTS + 1, slot, 0])));
            devices.push((BuiltInDevice::Display, [0, 1, 0]));
            devices.push((BuiltInDevice::Usb, [0, 0x1d, 0]));
            devices.push((BuiltInDevice::Sata(1), chipset.slot(0, 7)));
        } else {
            bridges.extend([(PciBridge, [0, 0x1e, 0]), (PciBridge, [0, 0x1f, 0])]);
            bridges.extend(is_single.then_some((PciBridge, [0, 5, 0])));
            devices.push((BuiltInDevice::Display, [0, 2, 0]));
            devices.push((BuiltInDevice::Sata(0), chipset.slot(0, 7)));
        }
        if is_single {
            for index in 0..31 {
                devices.push((BuiltInDevice::Scsi(index), chipset.slot(3, index + 1)));
            }
        } else {
            devices.push((BuiltInDevice::Scsi(0), chipset.slot(0, 5)));
        }

        for (model, address) in bridges {
            settings.pci_controllers.0.push(PciController { model, address: PciLocation(address) });
        }
        for (device, address) in devices {
            settings.pci_addresses.0.insert(device, PciLocation(address));
        }
        // Windows 7 gets its devices on the root bus.
        if chipset == Chipset::Q35 && self.windows_version != 7 {
            self.add_root_ports(original);
        }
    }

    /// Puts the host's PCI Express devices behind their ports. From the fifth device on, each adds a
    /// port, which stays even if the device is dropped.
    fn add_root_ports(&mut self, original: &PveConfig) {
        let controllers = &mut self.vm.platform.settings.pci_controllers.0;
        for (number, key) in original.numbered("hostpci") {
            if Properties::parse(&original.settings[&key], "host").take_flag("pcie") != Some(true) {
                continue;
            }
            // The controller at position N of the list provides bus N + 1.
            let mut bus = number + 1;
            if let Some(further) = number.checked_sub(ROOT_PORTS) {
                let slot = 0x10 + further / 8;
                let function = further % 8;
                // The guest has never seen a port in a slot without function 0.
                if function > 0 && controllers.iter().all(|port| port.address.0 != [0, slot, 0]) {
                    continue;
                }
                let address = PciLocation([0, slot, function]);
                controllers.push(PciController { model: PcieRootPort, address });
                bus = controllers.len() as u8;
            }
            if let Some(device) = self.vm.devices.iter_mut().find(|device| device.key == key) {
                device.address = [bus, 0, 0];
            }
        }
    }
}
