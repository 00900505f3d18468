//! A host device in a spec, and its place among the guest's PCI devices.

use peerage_guest::vm::hardware::{PciController, PciControllerModel, PciLocation};
use peerage_guest::vm::passthrough::{DeviceDetails, DeviceKind, DeviceName};

use crate::spec::{HostDevice, PciAddress, USB_PORTS_MAX, VmSpec};
use crate::{Result, fail_at};

/// Maximum number of PCI devices of a VM, and of its USB devices.
const DEVICES_MAX: usize = USB_PORTS_MAX as usize;

/// The field of a request that errors about a device refer to.
pub(crate) const DEVICE_FIELD: &str = "device";

impl HostDevice {
    /// Returns whether it is a PCI device.
    pub fn is_pci(&self) -> bool {
        self.kind == DeviceKind::Pci
    }
}

impl VmSpec {
    /// Returns its host device with this name.
    pub fn device(&self, name: &DeviceName) -> Option<&HostDevice> {
        self.devices.iter().find(|device| device.name == *name)
    }

    /// Returns whether it has a device of the same name and kind.
    pub(crate) fn has_device_like(&self, other: &HostDevice) -> bool {
        self.device(&other.name).is_some_and(|device| device.kind == other.kind)
    }

    /// Returns its PCI devices of the host.
    pub fn pci_devices(&self) -> impl Iterator<Item = &HostDevice> {
        self.devices.iter().filter(|device| device.is_pci())
    }

    /// Returns the address of the controller for the host's USB devices, if it has any.
    pub(crate) fn usb_device_controller(&self) -> Option<PciAddress> {
        self.devices.iter().find(|device| !device.is_pci()).map(|device| device.address)
    }

    pub(crate) fn device_details(&self, device: &HostDevice) -> DeviceDetails {
        let HostDevice { name, kind, rombar, x_vga, .. } = device.clone();
        let pcie = device.is_pci() && self.is_behind_port(device.address);
        DeviceDetails { name, kind, pcie, rombar, x_vga, gid: None }
    }

    /// Returns whether an address is on the bus of a PCI Express port.
    pub(crate) fn is_behind_port(&self, [bus, ..]: PciAddress) -> bool {
        use PciControllerModel::{PcieRootPort, PcieSwitchDownstreamPort};
        match self.platform.controller_of_bus(bus) {
            Some(controller) => matches!(controller.model, PcieRootPort | PcieSwitchDownstreamPort),
            // libvirt provides the other unlisted buses of q35 with root ports.
            None => bus != 0 && self.platform.is_q35(),
        }
    }

    /// Returns the address for a new USB device.
    pub(crate) fn place_usb_device(&self) -> Result<PciAddress> {
        match self.usb_device_controller() {
            Some(address) => Ok(address),
            None => self.place_on_root_bus(),
        }
    }

    /// Returns a whole slot of the root bus, since a card can have several functions.
    pub(crate) fn place_on_root_bus(&self) -> Result<PciAddress> {
        match self.last_free_slot() {
            Some(address) => Ok(address),
            None => fail_at!(
                DEVICE_FIELD,
                Refused,
                "the VM has no free PCI slot: remove a disk, a network card or a device"
            ),
        }
    }

    /// Returns the address behind an empty PCI Express port, which is added if there is none.
    pub(crate) fn place_behind_port(&mut self) -> Result<PciAddress> {
        let used = self.used_buses();
        let controller_count = self.platform.settings.pci_controllers.0.len();
        if controller_count == 0 {
            // libvirt adds a port for each bus up to the highest. It gives the first free ones to
            // the devices without an address, which must keep them.
            let unplaced = self.unplaced_device_count();
            let free = (1..=u8::MAX).filter(|bus| !used.contains(bus)).nth(unplaced);
            return Ok([free.unwrap_or(u8::MAX), 0, 0]);
        }

        let buses = (1..=u8::MAX).take(controller_count);
        let mut empty = buses.filter(|bus| !used.contains(bus)).map(|bus| [bus, 0, 0]);
        if let Some(address) = empty.find(|address| self.is_behind_port(*address)) {
            return Ok(address);
        }
        let address = PciLocation(self.place_on_root_bus()?);
        let controllers = &mut self.platform.settings.pci_controllers.0;
        controllers.push(PciController { model: PciControllerModel::PcieRootPort, address });
        Ok([u8::try_from(controllers.len()).unwrap_or(u8::MAX), 0, 0])
    }

    fn unplaced_device_count(&self) -> usize {
        let addresses = &self.platform.settings.pci_addresses.0;
        self.built_in_devices().iter().filter(|device| !addresses.contains_key(device)).count()
    }

    /// Checks the host devices, whatever the host is.
    pub(crate) fn check_devices(&self) -> Result<()> {
        let pci_count = self.pci_devices().count();
        let usb_count = self.devices.len() - pci_count;
        if pci_count.max(usb_count) > DEVICES_MAX {
            fail_at!(
                DEVICE_FIELD,
                Invalid,
                "a VM can have at most {DEVICES_MAX} PCI and {DEVICES_MAX} USB devices of its host"
            );
        }
        for (position, HostDevice { name, .. }) in self.devices.iter().enumerate() {
            if self.devices[..position].iter().any(|other| other.name == *name) {
                fail_at!(DEVICE_FIELD, Invalid, "the VM has the device {name} twice");
            }
        }
        if self.devices.iter().filter(|device| device.x_vga).count() > 1 {
            fail_at!("x_vga", Invalid, "only one device can be the primary GPU, with x-vga=1");
        }
        Ok(())
    }

    /// Removes the host devices that `keep` rejects, also from the boot order.
    pub fn retain_devices(&mut self, keep: impl FnMut(&HostDevice) -> bool) {
        self.devices.retain(keep);
        let items: Vec<String> = self.pci_devices().map(|device| device.name.item()).collect();
        self.boot.retain(|item| DeviceName::from_item(item).is_none() || items.contains(item));
    }
}
