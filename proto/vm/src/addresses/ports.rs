//! Finds the tap devices of a running VM in the status file that libvirt keeps for it.

use peerage_guest::vm::VmId;
use roxmltree::Node;

use super::frames::Mac;
use crate::xml::{parse, select, text, value};

/// The host's side of a VM's network card.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TapPort {
    /// The name of the tap device.
    pub device: String,
    /// The bridge that it is a port of.
    pub bridge: Option<String>,
    /// The MAC address of the guest's card.
    pub mac: Mac,
}

/// Returns the UUID and the ports in a `<domstatus>` document, or `None` if it is not one.
pub fn parse_tap_ports(status_xml: &str) -> Option<(VmId, Vec<TapPort>)> {
    let document = parse(status_xml).ok()?;
    let root = document.root_element();
    let id = value(root, "domain/uuid")?.parse().ok()?;
    let interfaces = select(root, "domain/devices/interface");
    Some((id, interfaces.into_iter().filter_map(parse_port).collect()))
}

/// Parses a MAC address with colons.
pub fn parse_mac(text: &str) -> Option<Mac> {
    let bytes = text.split(':').map(|digits| u8::from_str_radix(digits, 16).ok());
    bytes.collect::<Option<Vec<u8>>>()?.try_into().ok()
}

fn parse_port(interface: Node<'_, '_>) -> Option<TapPort> {
    let mac = parse_mac(value(interface, "mac@address")?)?;
    // A card on one of libvirt's networks has its bridge in `<actual>`.
    let bridge =
        text(interface, "source@bridge").or_else(|| text(interface, "actual/source@bridge"));
    Some(TapPort { device: text(interface, "target@dev")?, bridge, mac })
}
