//! Translates the network cards.

use peerage_guest::vm::Difference;
use peerage_guest::vm::import::SourceNic;
use peerage_guest::vm::import::pve_config::Properties;
use peerage_guest::vm::mac::is_usable_prefix;
use peerage_inventory::mac as parse_mac;

use super::{Translation, parse_number};
use crate::Result;
use crate::import::ForeignNic;
use crate::models::NicModel;

/// The models of Proxmox VE on the PCI bus. libvirt passes their names on to QEMU.
const MODELS: &[&str] = &[
    "virtio",
    "e1000",
    "e1000e",
    "rtl8139",
    "vmxnet3",
    "e1000-82544gc",
    "e1000-82545em",
    "i82551",
    "i82557b",
    "i82559er",
    "ne2k_pci",
    "pcnet",
];

/// Takes the model and the MAC address of a card. `virtio=MAC` is short for `model=virtio,macaddr=MAC`.
pub fn take_model_and_mac(card: &mut Properties) -> (Option<&'static str>, Option<String>) {
    let mut model =
        card.take_with("model", |name| MODELS.iter().copied().find(|known| *known == name));
    let mut mac = card.take("macaddr");
    for name in MODELS {
        if let Some(value) = card.take(name) {
            model = Some(name);
            mac = Some(value);
        }
    }
    // This is another name of the default model.
    (model, mac.or_else(|| card.take("e1000-82540em")))
}

impl Translation {
    pub(super) fn take_nics(&mut self) -> Result<()> {
        for (number, key) in self.config.numbered("net") {
            let mut card = self.take_properties(&key, "model");
            let (model, mac_text) = take_model_and_mac(&mut card);
            let model = NicModel::from(model.unwrap_or("e1000"));

            let mac = mac_text.as_deref().and_then(parse_mac).filter(|mac| is_usable_prefix(mac));
            if let (Some(unusable), None) = (&mac_text, &mac) {
                let effect = "libvirt cannot use this MAC address, so the card gets a new one";
                self.vm.note(Difference::visible(&key, unusable, effect));
            }
            let source = SourceNic {
                name: key.clone(),
                network: card.take("bridge").unwrap_or_else(|| "NAT".to_owned()),
                tag: card.take("tag").map(|tag| parse_number(&key, &tag)).transpose()?,
                mac,
                disconnected: card.take_flag("link_down") == Some(true),
                firewall: card.take_flag("firewall") == Some(true),
            };

            // Both apply only to VirtIO. The MTU 1 stands for that of the bridge.
            let is_virtio = model == NicModel::Virtio;
            let queues = card.take_with("queues", |text| text.parse().ok());
            let queues = queues.filter(|count| is_virtio && *count > 1);
            let mtu = card.take_with("mtu", |text| text.parse().ok());
            let mtu = mtu.filter(|mtu| is_virtio && *mtu > 1);
            let address = Some(self.chipset.nic(number));
            self.vm.add_nic(ForeignNic { source, number, model, address, queues, mtu });
            self.list_properties(&key, card);
        }
        Ok(())
    }
}
