//! The PCI slots into which a device can be plugged while its VM runs (QEMU's `docs/pcie.txt`).
//!
//! The root bus of i440fx allows that, and that of q35 does not. So a q35 machine gets one
//! conventional PCI bridge for its disks and cards, as in Proxmox VE. A root port for each would
//! exhaust the I/O address space, which has room for about ten of them.

use peerage_guest::vm::hardware::PciControllerModel::{
    PciBridge, PcieRootPort, PcieSwitchDownstreamPort, PcieToPciBridge,
};
use peerage_guest::vm::hardware::{FIRST_REVISION, PciController, PciLocation};

use super::pci::{CONTROLLER_SLOTS, SLOTS, SPARE_SLOTS};
use crate::spec::{FIRST_FURTHER_DISK, NICS_MAX, PciAddress, Platform, SEED_ADDRESS, VmSpec};

impl Platform {
    /// Returns the listed controller that provides a bus. The list starts at bus 1, as the root bus
    /// has none.
    pub(crate) fn controller_of_bus(&self, bus: u8) -> Option<&PciController> {
        self.settings.pci_controllers.0.get(usize::from(bus).checked_sub(1)?)
    }

    /// Returns whether a device at this address can be plugged and unplugged by itself.
    pub(crate) fn allows_hotplug_at(&self, [bus, _, function]: PciAddress) -> bool {
        if function != 0 {
            return false;
        }
        if bus == 0 {
            return !self.is_q35();
        }
        self.controller_of_bus(bus).is_some_and(|controller| {
            matches!(
                controller.model,
                PciBridge | PcieToPciBridge | PcieRootPort | PcieSwitchDownstreamPort
            )
        })
    }
}

impl VmSpec {
    /// Gives a q35 machine a PCI bridge, unless it has one. Returns whether it has added one.
    pub(crate) fn add_hotplug_bridge(&mut self) -> bool {
        let platform = &self.platform;
        let controllers = &platform.settings.pci_controllers.0;
        let has_bridge = controllers.iter().any(|controller| controller.model == PciBridge);
        let needs_bridge = platform.is_q35() && platform.revision != FIRST_REVISION && !has_bridge;
        needs_bridge && self.add_bridge(&[]).is_some()
    }

    /// Adds a PCI bridge, and returns its bus. It goes behind the last one, so the guest finds it last.
    fn add_bridge(&mut self, reserved: &[PciAddress]) -> Option<u8> {
        let count = self.platform.settings.pci_controllers.0.len();
        // libvirt provides the buses that the list lacks, and the bridge would take the first one.
        let uses_unlisted_bus = self.used_buses().iter().any(|bus| usize::from(*bus) > count);
        if uses_unlisted_bus || (count == 0 && self.platform.revision == FIRST_REVISION) {
            return None;
        }

        let address = match self.last_bridge() {
            Some(bus) => self.free_slot_on(bus, CONTROLLER_SLOTS.into_iter().rev(), reserved),
            None => {
                self.free_slot_on(0, SPARE_SLOTS.into_iter().rev().chain(SLOTS.rev()), reserved)
            }
        }?;
        let bridge = PciController { model: PciBridge, address: PciLocation(address) };
        self.platform.settings.pci_controllers.0.push(bridge);
        self.last_bridge()
    }

    /// Returns an address for a further disk or its controller, on a bridge without any of the first
    /// disks, which is added if necessary. In a slot before theirs, it would rename them in the guest.
    pub(crate) fn place_on_further_bridge(
        &mut self,
        reserved: &[PciAddress],
    ) -> Option<PciAddress> {
        let first_disks = self.disks.iter().filter(|disk| disk.index < FIRST_FURTHER_DISK);
        let their_buses: Vec<u8> = first_disks.filter_map(|disk| Some(disk.address?[0])).collect();
        let bus = match self.last_bridge() {
            Some(bus) if !their_buses.contains(&bus) => bus,
            _ => self.add_bridge(reserved)?,
        };
        self.free_slot_on(bus, SLOTS.skip(NICS_MAX.into()).chain(CONTROLLER_SLOTS), reserved)
    }

    /// Returns the bus of the last PCI bridge.
    fn last_bridge(&self) -> Option<u8> {
        let controllers = &self.platform.settings.pci_controllers.0;
        let position = controllers.iter().rposition(|controller| controller.model == PciBridge)?;
        u8::try_from(position + 1).ok()
    }

    fn free_slot_on(
        &self,
        bus: u8,
        slots: impl Iterator<Item = u8>,
        reserved: &[PciAddress],
    ) -> Option<PciAddress> {
        let mut addresses = slots.map(|slot| [bus, slot, 0]);
        addresses.find(|address| !reserved.contains(address) && self.is_slot_free(*address))
    }

    /// Returns the address of the cloud-init seed in a q35 machine with a bridge. Linux names the disks
    /// of the root bus first, so there the seed would become `vda`.
    pub(super) fn seed_address_on_bridge(&self) -> Option<PciAddress> {
        let bus = self.last_bridge()?;
        let [_, slot, _] = SEED_ADDRESS;
        let address = [bus, slot, 0];
        (self.platform.is_q35() && self.is_slot_free(address)).then_some(address)
    }

    /// Returns the first free one of `slots` on a bridge of a q35 machine, or else a free root port.
    pub(super) fn free_hotplug_address(
        &self,
        slots: impl Iterator<Item = u8> + Clone,
        reserved: &[PciAddress],
    ) -> Option<PciAddress> {
        if !self.platform.is_q35() {
            return None;
        }
        let mut on_bridges = Vec::new();
        let mut on_ports = Vec::new();
        let controllers = &self.platform.settings.pci_controllers.0;
        for (controller, bus) in controllers.iter().zip(1..=u8::MAX) {
            match controller.model {
                PciBridge | PcieToPciBridge => {
                    on_bridges.extend(slots.clone().map(|slot| [bus, slot, 0]));
                }
                PcieRootPort | PcieSwitchDownstreamPort => on_ports.push([bus, 0, 0]),
                _ => {}
            }
        }
        let mut addresses = on_bridges.into_iter().chain(on_ports);
        addresses.find(|address| !reserved.contains(address) && self.is_slot_free(*address))
    }
}
