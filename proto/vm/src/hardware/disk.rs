//! Creates and checks a [`Disk`], which is peerage's stored description of a disk, and parses a
//! [`Drive`], which is a disk as it appears in libvirt's XML.

use peerage_guest::vm::{DiskOptions, ImageFormat, OsType};
use roxmltree::Node;

use super::address::parse_pci_address;
use crate::models::DiskBus;
use crate::spec::{Chain, Disk, PciAddress, VmSpec};
use crate::xml::{number, text, value};

/// A disk or a CD drive.
#[derive(Debug, Clone)]
pub struct Drive {
    /// Its file or device. Empty if it has none.
    pub path: String,
    /// Its format.
    pub format: ImageFormat,
    /// Its name in libvirt, such as `vda`.
    pub target: String,
    /// Its bus.
    pub bus: DiskBus,
    /// The address of a VirtIO disk.
    pub address: Option<PciAddress>,
    /// Its place in the boot order.
    pub boot_order: Option<u32>,
}

impl Disk {
    /// Returns a new disk for `vm`, with its data in `chain`. The caller assigns its `instance`
    /// number and its PCI address.
    pub(crate) fn new(vm: &VmSpec, index: u8, options: &DiskOptions, chain: Chain) -> Self {
        // `chain` already reflects these options. The pattern makes sure that no new one is missed.
        let DiskOptions { storage: _, size: _ } = options;
        let bus = match vm.disks.first() {
            // The guest has a driver for the bus of its first disk.
            Some(first_disk) => first_disk.bus.clone(),
            None if vm.platform.os == OsType::Windows => DiskBus::Sata,
            None => DiskBus::Virtio,
        };
        Self {
            index,
            instance: None,
            chain,
            bus,
            address: None,
            is_direct: true,
            is_detached: false,
        }
    }

    /// Returns whether the disk's settings are supported. A restore and a migration check this,
    /// because they get the disk from outside, where it could have been forged.
    pub(crate) fn has_valid_settings(&self) -> bool {
        self.bus.is_supported()
    }
}

impl Drive {
    /// Reads a `<disk>`.
    pub(crate) fn parse(node: Node<'_, '_>) -> Self {
        let is_qcow2 = value(node, "driver@type") == Some("qcow2");
        Self {
            path: source(node).unwrap_or_default(),
            format: if is_qcow2 { ImageFormat::Qcow2 } else { ImageFormat::Raw },
            target: text(node, "target@dev").unwrap_or_default(),
            bus: value(node, "target@bus").unwrap_or_default().into(),
            address: parse_pci_address(node),
            boot_order: number(node, "boot@order"),
        }
    }

    /// Returns its settings as text. Comparing the text for libvirt's domain with that for the spec
    /// reveals pending changes, and edits with virsh.
    pub(crate) fn summary(&self) -> String {
        format!("{},bus={}", self.path, self.bus)
    }

    /// Returns the disk for the spec when peerage adopts a VM that was defined outside it.
    pub fn to_disk(&self, index: u8, chain: Chain) -> Disk {
        Disk {
            index,
            instance: None,
            chain,
            bus: self.bus.clone(),
            address: self.address,
            is_direct: false,
            is_detached: false,
        }
    }
}

/// Returns the file or the device of a `<disk>` or a `<backingStore>`.
pub(crate) fn source(node: Node<'_, '_>) -> Option<String> {
    text(node, "source@file").or_else(|| text(node, "source@dev"))
}
