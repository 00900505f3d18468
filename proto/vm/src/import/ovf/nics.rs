//! Translates the network cards. VirtualBox describes them fully only in its own section.

use peerage_guest::vm::import::SourceNic;
use peerage_guest::vm::mac::is_usable_prefix;
use roxmltree::Node;

use super::document::{attribute, child_text, find_all, find_first};
use super::{NIC, Translation, subtype};
use crate::import::ForeignNic;
use crate::models::NicModel;

/// The PCI slots of VirtualBox's cards. On q35 they give the same names, from `enp0s3` on.
const VIRTUALBOX_SLOTS: [u8; 8] = [3, 8, 9, 10, 16, 17, 18, 19];

impl Translation<'_, '_> {
    pub(super) fn read_nics(&mut self) {
        let machine = find_first(self.system, "Machine");
        let adapters = machine.into_iter().flat_map(|machine| find_all(machine, "Adapter"));
        let mut adapters =
            adapters.filter(|adapter| attribute(*adapter, "enabled") == Some("true"));

        for (number, item) in (0..=u8::MAX).zip(self.items_of(&[NIC])) {
            let adapter = adapters.next();
            let name = format!("net{number}");
            if self.register_device(&name) {
                self.boot_devices.push((item, name.clone()));
                self.vm.add_nic(parse_nic(name, number, item, adapter));
            }
        }
    }
}

/// Reads a card. VirtualBox's `adapter` takes precedence over the standard `item`.
fn parse_nic(
    name: String,
    number: u8,
    item: Node<'_, '_>,
    adapter: Option<Node<'_, '_>>,
) -> ForeignNic {
    let [mac, cable, model, slot_index] =
        ["MACAddress", "cable", "type", "slot"].map(|key| attribute(adapter?, key));
    let network = adapter.and_then(named_network).or(child_text(item, "Connection"));
    let source = SourceNic {
        name,
        network: network.unwrap_or_default().to_owned(),
        tag: None,
        mac: mac.or(child_text(item, "Address")).and_then(parse_mac),
        disconnected: cable.or(child_text(item, "AutomaticAllocation")) == Some("false"),
        firewall: false,
    };
    let model = match model {
        Some(model) => to_model(&model.to_ascii_lowercase()),
        None => to_model(&subtype(item)),
    };
    let slot = slot_index.and_then(|index| VIRTUALBOX_SLOTS.get(index.parse::<usize>().ok()?));
    let address = slot.map(|slot| [0, *slot, 0]);
    ForeignNic { source, number, model, address, queues: None, mtu: None }
}

/// The standard section has only the kind of a network, such as `Internal`.
fn named_network<'a>(adapter: Node<'a, '_>) -> Option<&'a str> {
    adapter.children().find_map(|child| attribute(child, "name")).filter(|name| !name.is_empty())
}

fn parse_mac(text: &str) -> Option<String> {
    let digits = text.replace([':', '-'], "");
    let bits = u64::from_str_radix(&digits, 16).ok()?;
    if digits.len() != 12 || bits == 0 {
        return None;
    }
    let bytes = bits.to_be_bytes();
    let octets: Vec<String> = bytes[2..].iter().map(|byte| format!("{byte:02x}")).collect();
    Some(octets.join(":")).filter(|mac| is_usable_prefix(mac))
}

/// An appliance can list several models, of which the first is its best.
fn to_model(names: &str) -> NicModel {
    match names.split(' ').next().unwrap_or_default() {
        same @ ("e1000e" | "vmxnet3" | "virtio") => same,
        "pcnet32" | "am79c970a" | "am79c973" => "pcnet",
        _ => "e1000",
    }
    .into()
}
