//! Finds the guests that already have a MAC address which a user has chosen.

use peerage_api::target::Target as Selector;
use peerage_guest::vm::{NicOptions, VmId};
use peerage_model::access::{Caller, Resource};
use peerage_model::guests::mac;

use super::AUDIT;
use crate::api::Agent;

impl Agent {
    /// Returns a warning for each chosen address that a guest other than `own` has. It is no error,
    /// because that guest may be on another network, or about to be replaced.
    pub(super) async fn duplicate_mac_warnings(
        &self,
        caller: &Caller,
        nics: Vec<&NicOptions>,
        own: Option<&VmId>,
    ) -> Vec<String> {
        let chosen = Vec::from_iter(nics.iter().filter_map(|it| mac(it.mac.as_deref()?)));
        if chosen.is_empty() {
            return Vec::new();
        }
        let nodes = self.matching_nodes(&Selector::default());
        let ids = Vec::from_iter(nodes.iter().map(|it| it.id));
        let all = self.guests.fetch_guests(&ids).await;
        let own = own.map(VmId::to_string);
        let warning = |address: &String| {
            let (node, guest) = all.iter().find_map(|(node, it)| {
                let mut others =
                    it.inventory.guests.iter().filter(|it| Some(&it.id) != own.as_ref());
                Some((node, others.find(|it| it.macs.contains(address))?))
            })?;
            let id = node.to_string();
            let key = guest.full_key();
            let resource =
                Resource::Guest { node: &id, engine: key.engine.as_str(), key: &key.key };
            let is_visible = self.visibility_filter(caller).authorize(AUDIT.on(resource)).is_ok();
            Some(match nodes.iter().find(|it| is_visible && it.id == *node) {
                Some(node) => format!(
                    "{}/{} also has the MAC address {address}: do not run both on one network",
                    node.name, guest.name
                ),
                None => format!(
                    "the MAC address {address} is already in use: do not run both guests on one network"
                ),
            })
        };
        chosen.iter().filter_map(warning).collect()
    }
}
