//! Reads the address of a device from libvirt's XML.

use roxmltree::Node;

use crate::spec::PciAddress;
use crate::xml::value;

pub(super) fn parse_pci_address(node: Node<'_, '_>) -> Option<PciAddress> {
    let hex_byte = |path| {
        let digits = value(node, path)?.strip_prefix("0x")?;
        u8::from_str_radix(digits, 16).ok()
    };
    Some([hex_byte("address@bus")?, hex_byte("address@slot")?, hex_byte("address@function")?])
}
