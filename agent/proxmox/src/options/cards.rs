//! Translates the network cards.

use peerage_api::guests::Kind;
use peerage_api::guests::vms::hardware::CardModel;
use peerage_api::guests::vms::{NicChange, NicOptions};
use peerage_guest::vm::import::pve_config::Properties;
use peerage_vm::import::pve::take_model_and_mac;

use super::keys::number_of;
use super::translation::{Translation, refuse_rest};
use crate::error::{Error, Result};
use crate::params::parse;

impl Translation<'_> {
    pub(super) fn take_cards(&mut self) -> Result<()> {
        for (key, value) in
            self.take_all(|key| number_of(key, "net").is_some_and(|number| number < 32))
        {
            let Some(value) = value else {
                self.changes.remove_nets.extend(self.names.remove(&key));
                continue;
            };
            let to = self.read_card(&key, &value)?;
            if let Some(net) = self.names.get(&key) {
                self.changes.set_nets.push(NicChange { net: net.clone(), to });
            } else {
                self.changes.add_nets.push(to);
                self.added.nets.push(key);
            }
        }
        Ok(())
    }

    fn read_card(&mut self, key: &str, value: &str) -> Result<NicOptions> {
        let mut card = Properties::parse(value, "model");
        let network =
            card.take("bridge").ok_or_else(|| Error::at(key, "peerage needs a bridge"))?;
        let tag =
            card.take("tag").filter(|tag| tag != "0").map(|tag| parse(key, &tag)).transpose()?;
        let mut options = NicOptions { network, tag, ..NicOptions::default() };
        // In Proxmox VE, it filters nothing until the guest's firewall is turned on by another route.
        card.take_flag("firewall");
        // A card gets the MTU of its bridge, which 1 stands for.
        card.take_with("mtu", |mtu| ["1", "1500"].contains(&mtu).then_some(()));

        if self.current.kind == Kind::Container {
            options.mac = card.take("hwaddr");
            card.take_with("name", |name| (name == key.replace("net", "eth")).then_some(()));
            card.take_with("type", |kind| (kind == "veth").then_some(()));
            let addresses = card
                .0
                .extract_if(.., |name, _| ["ip", "ip6", "gw", "gw6"].contains(&name.as_str()));
            self.set_addresses(key, key, Properties(addresses.collect()))?;
        } else {
            let (model, mac) = take_model_and_mac(&mut card);
            options.mac = mac.filter(|mac| !mac.is_empty());
            options.model = model.map(|model| parse(key, model)).transpose()?;
            let queues = card.take_with("queues", |count| count.parse::<u8>().ok());
            if options.model == Some(CardModel::Virtio)
                && (queues > Some(1) || self.names.contains_key(key))
            {
                options.queues = Some(queues.unwrap_or(1).max(1));
            }
        }
        refuse_rest(key, &card)?;
        Ok(options)
    }
}
