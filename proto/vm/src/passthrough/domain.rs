//! Reads the host devices in libvirt's XML of a domain.
//!
//! The metadata *declares* the devices of the spec, by name. The `<hostdev>` elements are what the
//! names have resolved to, and peerage's own have an alias with the name.

use peerage_guest::vm::HardwareItem;
use peerage_guest::vm::passthrough::{DeviceId, DeviceKind, DeviceName, PciSelector};
use roxmltree::Node;

use super::inventory::Peripheral;
use crate::Result;
use crate::spec::PciAddress;
use crate::xml::{hex, parse, parse_at, parse_pci_address, select, text, value};

/// The start of the alias of a `<hostdev>`. The name follows, and then `_` and a function's number.
pub(crate) const ALIAS_PREFIX: &str = "ua-device-";

/// The host devices of a domain.
#[derive(Debug, Clone, Default)]
pub struct DomainDevices {
    /// The devices that its metadata names.
    pub declared: Vec<DeclaredDevice>,
    /// Its PCI functions.
    pub pci: Vec<PciHostdev>,
    /// Its USB devices.
    pub usb: Vec<UsbHostdev>,
}

/// A device in the metadata.
#[derive(Debug, Clone)]
pub struct DeclaredDevice {
    /// Its name.
    pub name: DeviceName,
    /// Its bus.
    pub kind: DeviceKind,
    /// Its options as text, to compare them with those of a spec.
    pub summary: String,
    /// Its place in the boot order.
    pub boot_order: Option<u32>,
}

/// A PCI function of the host in a domain.
#[derive(Debug, Clone)]
pub struct PciHostdev {
    /// The name in its alias, if peerage has added it.
    pub name: Option<DeviceName>,
    /// Its address on the host.
    pub source: PciSelector,
    /// Its address in the guest.
    pub address: Option<PciAddress>,
    /// The file that replaces its option ROM.
    pub rom: Option<String>,
    /// Whether the guest sees its option ROM.
    pub rombar: bool,
    /// Whether QEMU gives it the legacy VGA ranges.
    pub x_vga: bool,
    /// Its place in the boot order.
    pub boot_order: Option<u32>,
}

/// A USB device of the host in a domain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsbHostdev {
    /// The name in its alias, if peerage has added it.
    pub name: Option<DeviceName>,
    /// Its vendor and product.
    pub id: Option<DeviceId>,
    /// Its bus on the host.
    pub bus: Option<u32>,
    /// Its number on that bus.
    pub number: Option<u32>,
}

impl UsbHostdev {
    /// Describes a device that is plugged in, under a name.
    pub fn new(name: &DeviceName, device: &Peripheral) -> Self {
        let Peripheral { id, bus, number, .. } = *device;
        Self { name: Some(name.clone()), id: Some(id), bus: Some(bus), number: Some(number) }
    }

    /// Returns whether it is this device, which has not been plugged in again since.
    pub fn is(&self, device: &Peripheral) -> bool {
        self.bus == Some(device.bus) && self.number == Some(device.number)
    }
}

impl DomainDevices {
    /// Parses a `<domain>`, or libvirt's status file of a running domain, which contains one.
    ///
    /// # Errors
    /// The XML is not well-formed.
    pub fn parse(xml: &str) -> Result<Self> {
        let document = parse(xml)?;
        let root = document.root_element();
        Ok(Self::read(select(root, "domain").first().copied().unwrap_or(root)))
    }

    pub(crate) fn read(domain: Node<'_, '_>) -> Self {
        let declarations = select(domain, "metadata/passthrough/device");
        let declared = declarations.into_iter().filter_map(read_declaration).collect();
        let mut devices = Self { declared, ..Self::default() };
        for node in select(domain, "devices/hostdev") {
            match node.attribute("type") {
                Some("pci") => devices.pci.extend(read_pci(domain, node)),
                Some("usb") => devices.usb.push(read_usb(node)),
                _ => {}
            }
        }
        devices
    }

    /// Returns whether it neither declares nor has a device.
    pub fn is_empty(&self) -> bool {
        self.declared.is_empty() && self.pci.is_empty() && self.usb.is_empty()
    }

    /// Returns whether its metadata names a device.
    pub fn declares(&self, name: &DeviceName) -> bool {
        self.declared.iter().any(|device| device.name == *name)
    }

    /// Returns whether it has a device that peerage has added.
    pub fn has_named_device(&self) -> bool {
        !self.declared.is_empty() || self.pci.iter().any(|hostdev| hostdev.name.is_some())
    }

    /// Returns each device with its options, so that two domains can be compared.
    pub(crate) fn summary(&self) -> Vec<(HardwareItem, String)> {
        let mut items = Vec::new();
        for device in &self.declared {
            items.push((HardwareItem::Named(device.name.item()), device.summary.clone()));
        }

        // No spec has the devices that were added with virsh.
        let pci = self.pci.iter().filter(|hostdev| hostdev.name.is_none());
        let usb = self.usb.iter().filter(|hostdev| hostdev.name.is_none());
        let mut foreign: Vec<String> = pci.map(|hostdev| hostdev.source.to_string()).collect();
        foreign.extend(usb.map(|_| DeviceKind::Usb.label().to_owned()));
        if !foreign.is_empty() {
            items.push((HardwareItem::Named("hostdev".to_owned()), foreign.join(",")));
        }
        items
    }

    /// Returns the name and the place in the boot order of each device.
    pub(crate) fn boot_orders(&self) -> impl Iterator<Item = (String, Option<u32>)> {
        self.declared.iter().map(|device| (device.name.item(), device.boot_order))
    }
}

fn read_declaration(node: Node<'_, '_>) -> Option<DeclaredDevice> {
    let is_usb = node.attribute("kind")? == DeviceKind::Usb.as_str();
    Some(DeclaredDevice {
        name: node.attribute("name")?.parse().ok()?,
        kind: if is_usb { DeviceKind::Usb } else { DeviceKind::Pci },
        summary: text(node, "@options").unwrap_or_default(),
        boot_order: parse_at(node, "@boot"),
    })
}

fn read_pci(domain: Node<'_, '_>, node: Node<'_, '_>) -> Option<PciHostdev> {
    let source = PciSelector {
        domain: hex(node, "source/address@domain").unwrap_or(0),
        bus: hex(node, "source/address@bus")?,
        slot: hex(node, "source/address@slot")?,
        function: Some(hex(node, "source/address@function")?),
    };
    Some(PciHostdev {
        name: name_in_alias(node),
        source,
        address: parse_pci_address(node),
        rom: text(node, "rom@file"),
        rombar: value(node, "rom@bar") != Some("off"),
        x_vga: select(domain, "override/device").into_iter().any(|device| {
            device.attribute("alias") == value(node, "alias@name")
                && value(device, "frontend/property@value") == Some("true")
        }),
        boot_order: parse_at(node, "boot@order"),
    })
}

fn read_usb(node: Node<'_, '_>) -> UsbHostdev {
    UsbHostdev {
        name: name_in_alias(node),
        id: usb_id(node),
        bus: parse_at(node, "source/address@bus"),
        number: parse_at(node, "source/address@device"),
    }
}

fn usb_id(node: Node<'_, '_>) -> Option<DeviceId> {
    Some(DeviceId {
        vendor: hex(node, "source/vendor@id")?,
        product: hex(node, "source/product@id")?,
    })
}

fn name_in_alias(node: Node<'_, '_>) -> Option<DeviceName> {
    let rest = value(node, "alias@name")?.strip_prefix(ALIAS_PREFIX)?;
    rest.split('_').next()?.parse().ok()
}
