//! Creates, changes and checks a network card, and reads one from libvirt's XML.

use peerage_guest::vm::hardware::PciLocation;
use peerage_guest::vm::mac::is_usable_prefix;
use peerage_guest::vm::options::VLAN_TAGS;
use peerage_guest::vm::{NicOptions, OsType};
use peerage_inventory::mac as normalize_mac;
use roxmltree::Node;

use crate::models::NicModel;
use crate::paths::is_plain_path;
use crate::render::VLAN_MARK;
use crate::spec::{Nic, PciAddress};
use crate::xml::{parse_at, parse_pci_address, text, value};
use crate::{Result, fail_at};

impl Nic {
    /// Returns a card with the defaults, which is not connected yet.
    pub(crate) fn new(index: u8, os: OsType, mac: String, address: Option<PciAddress>) -> Self {
        let model = match os {
            OsType::Linux => NicModel::Virtio,
            OsType::Windows => NicModel::E1000e,
        };
        Self {
            index,
            network: String::new(),
            is_libvirt_network: false,
            tag: None,
            mac,
            mtu: None,
            model,
            address,
            queues: None,
        }
    }

    /// Applies the options. A clone and a restore give only the network and the tag, so any other
    /// field must keep its value if it is not given. The caller runs [`check_tag`] first.
    pub(crate) fn change(&mut self, options: &NicOptions) -> Result<()> {
        let NicOptions { network, tag, mac, model, queues, address } = options;
        self.network.clone_from(network);
        self.is_libvirt_network = false;
        self.tag = *tag;
        if let Some(model) = *model {
            self.model = model.into();
            if self.model != NicModel::Virtio {
                self.queues = None;
            }
        }
        if let Some(queues) = *queues {
            // A single queue is the default, which is stored as `None`.
            self.queues = (queues != 1).then_some(queues);
        }
        if let Some(address) = address {
            self.address = Some(address.0);
        }

        self.mac = parse_unicast_mac(mac.as_ref().unwrap_or(&self.mac))?;
        Ok(())
    }

    /// Returns whether the name of the card's model is free of special characters. A restore and a
    /// migration check this, because their cards could be forged. The caller checks the network.
    pub(crate) fn has_valid_settings(&self) -> bool {
        is_plain_path(self.model.as_str())
    }

    /// Parses an `<interface>`. An alias such as `ua-net1-vlan20` gives the index and the VLAN of
    /// the card. A card without such an alias gets `position` as its index.
    pub(crate) fn parse(node: Node<'_, '_>, position: u8) -> Self {
        let alias = value(node, "alias@name").unwrap_or_default();
        let index_and_tag = alias.strip_prefix("ua-net").unwrap_or_default();
        let (index, tag) = match index_and_tag.split_once(VLAN_MARK) {
            Some((index, tag)) => (index, tag.parse::<u16>().ok()),
            None => (index_and_tag, None),
        };

        let libvirt_network = text(node, "source@network");
        let bridge = text(node, "source@bridge");
        Self {
            index: index.parse().unwrap_or(position),
            is_libvirt_network: libvirt_network.is_some(),
            network: libvirt_network.or(bridge).unwrap_or_default(),
            tag,
            mac: text(node, "mac@address").unwrap_or_default(),
            mtu: parse_at(node, "mtu@size"),
            model: value(node, "model@type").unwrap_or_default().into(),
            address: parse_pci_address(node),
            queues: parse_at(node, "driver@queues").filter(|queues| *queues > 1),
        }
    }

    /// Returns its settings as text. Comparing the text for libvirt's domain with that for the spec
    /// reveals pending changes, and edits with virsh. libvirt chooses the address of a card whose
    /// `configured` description has none.
    pub(crate) fn summary(&self, configured: Option<&Self>) -> String {
        let mut parts = vec![self.network.clone()];
        parts.extend(self.tag.map(|tag| format!("tag={tag}")));
        parts.extend(self.mtu.map(|mtu| format!("mtu={mtu}")));
        parts.push(format!("{}={}", self.model, self.mac));
        parts.extend(self.queues.map(|queues| format!("queues={queues}")));
        if let Some(address) = self.address
            && configured.is_some_and(|nic| nic.address.is_some())
        {
            parts.push(format!("address={}", PciLocation(address)));
        }
        parts.join(",")
    }
}

/// Returns the normalized form of a MAC address that a card can have.
pub(crate) fn parse_unicast_mac(text: &str) -> Result<String> {
    match normalize_mac(text) {
        Some(mac) if is_usable_prefix(&mac) => Ok(mac),
        _ => fail_at!(
            "mac",
            Invalid,
            "{text:?} is not a unicast MAC address, such as 52:54:00:12:34:56"
        ),
    }
}

/// Checks that the requested VLAN tag is valid, and that the card's bridge would apply it.
pub(crate) fn check_tag(options: &NicOptions, is_vlan_aware: bool) -> Result<()> {
    let NicOptions { network, tag, .. } = options;
    if tag.is_some_and(|tag| !VLAN_TAGS.contains(&tag)) {
        fail_at!("tag", Invalid, "a VLAN tag must be between 1 and 4094");
    }
    if tag.is_some() && !is_vlan_aware {
        fail_at!(
            "tag",
            Refused,
            "{network} is not VLAN-aware, so it would ignore the tag: make it VLAN-aware, or \
             use a vnet in a VLAN zone"
        );
    }
    Ok(())
}
