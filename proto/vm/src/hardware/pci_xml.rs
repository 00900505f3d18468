//! Reads the PCI controllers and the addresses of devices from libvirt's XML.

use peerage_guest::vm::hardware::{
    BuiltInDevice, PciAddresses, PciController, PciControllers, PciLocation,
};
use roxmltree::Node;

use crate::render::SEED_ALIAS;
use crate::xml::{parse_at, parse_pci_address, select, value};

/// The slot of q35's own SATA controller, which cannot move.
pub(super) const Q35_CHIPSET_SLOT: u8 = 0x1f;

/// Reads the controllers of bus 1, 2 and so on, up to the first that a spec cannot express.
pub(super) fn parse_controllers(root: Node<'_, '_>) -> PciControllers {
    let mut nodes = select(root, "devices/controller");
    nodes.retain(|node| node.attribute("type") == Some("pci"));

    let mut controllers = Vec::new();
    for index in 1..=u8::MAX {
        let node = nodes.iter().find(|node| parse_at(**node, "@index") == Some(index));
        let Some(controller) = node.copied().and_then(parse_controller) else { break };
        controllers.push(controller);
    }
    PciControllers(controllers)
}

fn parse_controller(node: Node<'_, '_>) -> Option<PciController> {
    let address = PciLocation(parse_pci_address(node)?);
    Some(PciController { model: parse_at(node, "@model")?, address })
}

pub(super) fn parse_built_in_addresses(root: Node<'_, '_>) -> PciAddresses {
    let mut addresses = PciAddresses::default();
    let devices = select(root, "devices");
    for node in devices.iter().flat_map(Node::children) {
        let Some(device) = identify_device(node) else { continue };
        let Some(address) = parse_pci_address(node) else { continue };
        let is_of_chipset = address == [0, Q35_CHIPSET_SLOT, 2];
        if !is_of_chipset {
            addresses.0.entry(device).or_insert(PciLocation(address));
        }
    }
    addresses
}

/// Returns which built-in device an element is. Of the four functions of ICH9's USB controller, the
/// first stands for all. That of PIIX3 is part of the chipset, and any other model is replaced.
fn identify_device(node: Node<'_, '_>) -> Option<BuiltInDevice> {
    let index = parse_at(node, "@index").unwrap_or(0);
    let is_movable_usb =
        matches!(node.attribute("model"), Some("qemu-xhci" | "nec-xhci" | "ich9-uhci1"));
    Some(match (node.tag_name().name(), node.attribute("type")) {
        ("video", _) => BuiltInDevice::Display,
        ("memballoon", _) => BuiltInDevice::Balloon,
        ("rng", _) => BuiltInDevice::Rng,
        ("watchdog", _) => BuiltInDevice::Watchdog,
        ("sound", _) => BuiltInDevice::Sound,
        ("disk", _) if value(node, "alias@name") == Some(SEED_ALIAS) => BuiltInDevice::CloudInit,
        ("controller", Some("usb")) if index == 0 && is_movable_usb => BuiltInDevice::Usb,
        ("controller", Some("virtio-serial")) => BuiltInDevice::Serial,
        ("controller", Some("scsi")) => BuiltInDevice::Scsi(index),
        ("controller", Some("sata")) => BuiltInDevice::Sata(index),
        _ => return None,
    })
}
