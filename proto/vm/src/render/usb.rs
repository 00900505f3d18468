//! The elements of a domain for its first USB controller, and for the devices on it.

use peerage_guest::vm::hardware::BuiltInDevice;

use super::common::{built_in_address, pci_address_element};
use crate::quirks::Quirk;
use crate::settings::MachineSettings;
use crate::spec::{USB_PORTS_MAX, VmSpec};
use crate::xml::{Element, element};

/// The number of ports that QEMU's USB controller has by default.
const DEFAULT_USB_PORTS: u8 = 4;

/// The USB ports of the tablet and of the first redirection. They are fixed, because libvirt
/// assigns none to a VM that arrives by migration.
const TABLET_PORT: u8 = 1;
const FIRST_REDIRECTION_PORT: u8 = 2;

/// The model of each PCI function of ICH9's controller. Each UHCI function serves two ports.
const ICH9_FUNCTIONS: [(u8, &str); 4] =
    [(ICH9_EHCI_FUNCTION, "ich9-ehci1"), (0, "ich9-uhci1"), (1, "ich9-uhci2"), (2, "ich9-uhci3")];
const ICH9_EHCI_FUNCTION: u8 = 7;

pub(super) fn usb_controllers(spec: &VmSpec) -> Vec<Element> {
    let settings = &spec.platform.settings;
    if settings.has(Quirk::NoUsb) {
        vec![controller("none")]
    } else if settings.has(Quirk::Piix3Usb) {
        vec![controller("piix3-uhci")]
    } else if settings.has(Quirk::Ich9Usb) {
        ich9_controllers(settings)
    } else {
        vec![xhci_controller(settings).children(built_in_address(spec, BuiltInDevice::Usb))]
    }
}

fn controller(model: &str) -> Element {
    element("controller").set("type", "usb").set("model", model)
}

fn ich9_controllers(settings: &MachineSettings) -> Vec<Element> {
    let location = settings.pci_addresses.0.get(&BuiltInDevice::Usb);
    let mut controllers = Vec::new();
    for (function, model) in ICH9_FUNCTIONS {
        let mut part = controller(model).set("index", 0);
        if function != ICH9_EHCI_FUNCTION {
            part = part.child(element("master").set("startport", 2 * function));
        }
        if let Some(location) = location {
            let [bus, slot, _] = location.0;
            part = part.child(pci_address_element([bus, slot, function]));
        }
        controllers.push(part);
    }
    controllers
}

/// Returns a USB 3.0 controller, with more ports than the spec has if its devices need them.
fn xhci_controller(settings: &MachineSettings) -> Element {
    let last_used_port =
        first_redirection_port(settings).saturating_add(settings.usb_redirection) - 1;
    let ports = if last_used_port > settings.usb_ports.unwrap_or(DEFAULT_USB_PORTS) {
        Some(USB_PORTS_MAX)
    } else {
        settings.usb_ports.map(|ports| ports.min(USB_PORTS_MAX))
    };
    let model = if settings.has(Quirk::NecUsb) { "nec-xhci" } else { "qemu-xhci" };
    controller(model).set_some("ports", ports)
}

fn first_redirection_port(settings: &MachineSettings) -> u8 {
    if settings.has(Quirk::RedirectionFirst) { TABLET_PORT } else { FIRST_REDIRECTION_PORT }
}

fn usb_address(port: u8) -> Element {
    element("address").set("type", "usb").set("bus", 0).set("port", port)
}

pub(super) fn tablet() -> Element {
    element("input").set("type", "tablet").set("bus", "usb").child(usb_address(TABLET_PORT))
}

pub(super) fn redirections(settings: &MachineSettings) -> Vec<Element> {
    let mut devices = Vec::new();
    for port in
        (first_redirection_port(settings)..=USB_PORTS_MAX).take(settings.usb_redirection.into())
    {
        let channel = element("redirdev").set("bus", "usb").set("type", "spicevmc");
        devices.push(channel.child(usb_address(port)));
    }
    devices
}
