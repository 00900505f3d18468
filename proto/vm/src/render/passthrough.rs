//! The elements of a domain for the devices of its host.
//!
//! The USB devices are in no definition. libvirt would address them by a number that changes
//! whenever they are plugged in, so they are attached to the running domain instead.

use peerage_guest::vm::Firmware;
use peerage_guest::vm::passthrough::{DeviceName, PciSelector};

use super::common::{boot_order, pci_address_element};
use crate::passthrough::{ALIAS_PREFIX, Assignment, UsbHostdev};
use crate::spec::{USB_PORTS_MAX, VmSpec};
use crate::xml::{Element, element};

/// The index of the controller for the host's USB devices. The tablet and SPICE use controller 0.
const USB_CONTROLLER_INDEX: u8 = 1;

/// Returns the metadata that declares the devices of the spec, if it has any.
pub(super) fn declarations(spec: &VmSpec) -> Option<Element> {
    if spec.devices.is_empty() {
        return None;
    }
    let devices = spec.devices.iter().map(|device| {
        let position = spec.boot.iter().position(|item| *item == device.name.item());
        element("host:device")
            .set("name", &device.name)
            .set("kind", device.kind.as_str())
            .set("options", spec.device_details(device))
            .set_some("boot", position.map(|position| position + 1))
    });
    Some(element("host:passthrough").set("xmlns:host", "urn:peerage:host").children(devices))
}

pub(super) fn usb_device_controller(spec: &VmSpec) -> Option<Element> {
    let controller = element("controller")
        .set("type", "usb")
        .set("index", USB_CONTROLLER_INDEX)
        .set("model", "qemu-xhci")
        .set("ports", USB_PORTS_MAX);
    Some(controller.child(pci_address_element(spec.usb_device_controller()?)))
}

/// Returns a `<hostdev>` for each function. The functions of a card share a slot, because drivers
/// of GPUs and of some network cards look for their siblings there.
pub(super) fn pci_hostdevs(spec: &VmSpec, assignment: &Assignment<'_>) -> Vec<Element> {
    let Assignment { device, functions, rom, .. } = assignment;
    let [bus, slot, first_function] = device.address;
    let mut hostdevs = Vec::new();
    for (function, number) in functions.iter().zip(0_u8..) {
        let is_first = number == 0;
        let address = pci_address_element([bus, slot, first_function.saturating_add(number)])
            .set_some("multifunction", (is_first && functions.len() > 1).then_some("on"));
        let rom_file = if is_first { *rom } else { None };
        let rom_element = element("rom")
            .set("bar", if device.rombar { "on" } else { "off" })
            .set_some("file", rom_file);
        let needs_rom_element = !device.rombar || rom_file.is_some();

        let mut hostdev = element("hostdev")
            .set("mode", "subsystem")
            .set("type", "pci")
            .set("managed", "yes")
            .child(element("source").child(source_address(function.address)))
            .child(element("alias").set("name", pci_alias(&device.name, number)))
            .children(needs_rom_element.then_some(rom_element))
            .child(address);
        if is_first {
            hostdev = hostdev.children(boot_order(spec, &device.name.item()));
        }
        hostdevs.push(hostdev);
    }
    hostdevs
}

/// Returns whether the devices fill the PCI window of a named CPU. The VM's own devices need some too.
pub(super) fn fills_pci_window(assignments: &[Assignment<'_>]) -> bool {
    let functions = assignments.iter().flat_map(|assignment| &assignment.functions);
    let bar_bytes = functions.map(|function| function.bar_bytes).fold(0, u64::saturating_add);
    assignments.first().is_some_and(|first| bar_bytes >= first.default_window.0)
}

/// Returns the element that sets QEMU's `x-vga`, for which libvirt has no attribute. As in Proxmox
/// VE, a VM with UEFI does not get it: that firmware needs no VGA ranges.
pub(super) fn vga_override(spec: &VmSpec, assignments: &[Assignment<'_>]) -> Option<Element> {
    const PROPERTY: &str =
        "<qemu:frontend><qemu:property name='x-vga' type='bool' value='true'/></qemu:frontend>";
    if spec.platform.firmware != Firmware::Bios {
        return None;
    }
    let gpu = assignments.iter().find(|assignment| assignment.device.x_vga)?;
    let (_, number) = gpu.functions.iter().zip(0..).find(|(function, _)| function.is_vga())?;
    let device = element("qemu:device").set("alias", pci_alias(&gpu.device.name, number));
    let overrides =
        element("qemu:override").set("xmlns:qemu", "http://libvirt.org/schemas/domain/qemu/1.0");
    Some(overrides.child(device.markup(PROPERTY)))
}

/// Returns the XML that attaches a USB device to a port of the running domain, or without a port
/// detaches it. libvirt checks that the device with this number still has the ID.
pub fn usb_hostdev_xml(hostdev: &UsbHostdev, port: Option<usize>) -> String {
    // A domain whose memory was saved with the device starts without it if it is gone.
    let mut source = element("source").set("startupPolicy", "optional");
    if let Some(id) = hostdev.id {
        source = source
            .child(element("vendor").set("id", format_args!("{:#06x}", id.vendor)))
            .child(element("product").set("id", format_args!("{:#06x}", id.product)));
    }
    let host_address =
        element("address").set_some("bus", hostdev.bus).set_some("device", hostdev.number);
    let alias = hostdev.name.as_ref().map(|name| format!("{ALIAS_PREFIX}{name}"));
    let guest_address = port.map(|port| {
        element("address").set("type", "usb").set("bus", USB_CONTROLLER_INDEX).set("port", port)
    });
    element("hostdev")
        .set("mode", "subsystem")
        .set("type", "usb")
        .child(source.child(host_address))
        .children(alias.map(|alias| element("alias").set("name", alias)))
        .children(guest_address)
        .to_string()
}

fn pci_alias(name: &DeviceName, number: u8) -> String {
    format!("{ALIAS_PREFIX}{name}_{number}")
}

fn source_address(address: PciSelector) -> Element {
    element("address")
        .set("domain", format_args!("{:#06x}", address.domain))
        .set("bus", format_args!("{:#04x}", address.bus))
        .set("slot", format_args!("{:#04x}", address.slot))
        .set("function", format_args!("{:#x}", address.function.unwrap_or(0)))
}
