//! The part of the join form that selects the addresses which this node advertises.

use maud::{Markup, html};
use peerage_api::cluster::links::{Links, OwnLink, RequestedLink, SetLinks};
use peerage_types::links::{ADDRESSES_MAX, LinkAddress};

use crate::view::View;

/// The address fields of the join form: the node's own addresses and those typed earlier.
#[derive(Debug, Clone, Default)]
pub(super) struct OwnAddresses {
    /// The addresses that are checked or typed.
    pub(super) chosen: Vec<String>,
    /// All addresses that the form showed, including unchecked ones. Empty before the first
    /// submission.
    shown: Vec<String>,
}

impl OwnAddresses {
    /// Adds an address that the user checked or typed. Stores up to one more than the allowed
    /// number, so that later validation reports the excess instead of silently dropping it.
    pub(super) fn add_chosen_address(&mut self, address: String) {
        if self.chosen.len() <= ADDRESSES_MAX && !self.chosen.contains(&address) {
            self.chosen.push(address);
        }
    }

    /// Records an address that the form showed.
    pub(super) fn record_shown_address(&mut self, address: String) {
        if self.shown.len() < 2 * ADDRESSES_MAX && !self.shown.contains(&address) {
            self.shown.push(address);
        }
    }

    /// Returns whether the user has unchecked all addresses.
    pub(super) fn are_all_unchecked(&self) -> bool {
        self.chosen.is_empty() && !self.shown.is_empty()
    }

    /// Returns the request that sets this node's links to the chosen addresses. Returns `None` if
    /// the node already has those links permanently (not as an unconfirmed trial). Existing links
    /// keep their priority and name.
    pub(super) fn to_set_links_request(
        &self,
        current_links: &[OwnLink],
        is_trial: bool,
    ) -> Option<SetLinks> {
        let is_same =
            !is_trial && self.chosen.iter().eq(current_links.iter().map(|link| &link.address));
        if is_same || self.chosen.is_empty() {
            return None;
        }

        let links = self.chosen.iter().map(|address| {
            let current_link = current_links.iter().find(|link| link.address == *address);
            RequestedLink {
                address: address.clone(),
                priority: current_link.map(|link| link.priority),
                name: current_link.and_then(|link| link.name.clone()),
            }
        });
        Some(SetLinks { links: links.collect(), try_for: None })
    }

    pub(super) fn render_address_fields(&self, view: &View, current_links: &Links) -> Markup {
        let labels = &view.messages().join;
        let current_links = &current_links.links;
        let link_addresses = Vec::from_iter(current_links.iter().map(|link| &link.address));
        let typed = self.chosen.iter().filter(|address| !link_addresses.contains(address));
        // An invalid address stays in the text field, so that the user can correct it.
        let (valid, invalid): (Vec<_>, Vec<_>) =
            typed.partition(|address| address.parse::<LinkAddress>().is_ok());
        // The others get a checkbox: first those that the form already showed, then the new ones.
        let mut extra_addresses = Vec::from_iter(&self.shown);
        extra_addresses
            .retain(|address| !link_addresses.contains(address) && !invalid.contains(address));
        extra_addresses.extend(valid.into_iter().filter(|address| !self.shown.contains(address)));
        html! {
            fieldset.field {
                legend.label { b.small { (labels.reached_at) } }
                @for link in current_links { (self.render_checkbox(&link.address, link.interface.as_deref())) }
                @for address in extra_addresses { (self.render_checkbox(address, None)) }
                input.mono name="link" aria-label=(labels.another_address) placeholder=(labels.another_address)
                    value=[invalid.first()] autocomplete="off" spellcheck="false";
                p.help { (labels.reached_at_help) }
            }
        }
    }

    fn render_checkbox(&self, address: &String, interface: Option<&str>) -> Markup {
        // Before the first submission, every address is checked.
        let is_checked = self.shown.is_empty() || self.chosen.contains(address);
        html! {
            input type="hidden" name="shown" value=(address);
            label.check {
                input type="checkbox" name="link" value=(address) checked[is_checked];
                span { code { (address) } " " span.soft { (interface.unwrap_or_default()) } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_link(address: &str, priority: u64, name: Option<&str>) -> OwnLink {
        OwnLink {
            address: address.into(),
            rank: 1,
            priority,
            name: name.map(str::to_owned),
            interface: None,
            peers_in: 0,
        }
    }

    #[test]
    fn existing_link_keeps_its_priority_and_name() {
        let current_links = [
            sample_link("10.0.0.1:4747", 1, None),
            sample_link("10.0.1.1:4747", 2, Some("storage")),
        ];
        let mut addresses = OwnAddresses::default();
        assert_eq!(
            addresses.to_set_links_request(&current_links, false),
            None,
            "nothing was chosen"
        );
        addresses.record_shown_address("10.0.0.1:4747".into());
        assert!(addresses.are_all_unchecked());
        addresses.add_chosen_address("10.0.1.1:4747".into());
        addresses.add_chosen_address("192.0.2.1".into());
        let links = addresses.to_set_links_request(&current_links, false).unwrap().links;
        assert_eq!((links[0].priority, links[0].name.as_deref()), (Some(2), Some("storage")));
        assert_eq!(
            links[1],
            RequestedLink { address: "192.0.2.1".into(), ..RequestedLink::default() }
        );
        let same = OwnAddresses {
            chosen: current_links.iter().map(|link| link.address.clone()).collect(),
            ..addresses
        };
        assert_eq!(same.to_set_links_request(&current_links, false), None);
    }
}
