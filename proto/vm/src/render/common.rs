//! The elements that several kinds of device have.

use peerage_guest::vm::hardware::BuiltInDevice;

use crate::spec::{PciAddress, VmSpec};
use crate::xml::{Element, element};

pub(super) fn pci_address_element(address: PciAddress) -> Element {
    let [bus, slot, function] = address.map(|part| format!("{part:#x}"));
    element("address")
        .set("type", "pci")
        .set("bus", bus)
        .set("slot", slot)
        .set("function", function)
}

/// Returns the `<address>` of a built-in device, unless libvirt is to choose it.
pub(super) fn built_in_address(spec: &VmSpec, device: BuiltInDevice) -> Option<Element> {
    let address = spec.platform.settings.pci_addresses.0.get(&device)?;
    Some(pci_address_element(address.0))
}

/// Returns the `<boot>` element of a device, if the device is in the boot order.
pub(super) fn boot_order(spec: &VmSpec, device: &str) -> Option<Element> {
    let position = spec.boot.iter().position(|name| name == device)?;
    Some(element("boot").set("order", position + 1))
}
