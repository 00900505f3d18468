//! Translates between the names in users' rules and the IDs in stored ones, which survive a rename.

use peerage_access_proto::{Caller, Privilege, Resource};
use peerage_api::firewall::{ListedRule, Origin, Peer, Rule};
use peerage_api::guests::Guest;
use peerage_api::guests::vms::{VmId, vm_resource};
use peerage_api::target::Target;
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_firewall::EffectiveRule;
use peerage_vms::FirewallFacts;

use crate::api::failure::bad_request;
use crate::api::guests::vms::AUDIT;
use crate::api::{Agent, VisibilityFilter};

impl VisibilityFilter {
    pub(in crate::api) fn may_modify_data_center(&self) -> bool {
        self.is_allowed(Privilege::DataCenterModify.on(Resource::Root))
    }
}

impl Agent {
    /// Finds the managed guest that `[NODE/]NAME` or a UUID names, among those that the caller may see.
    pub(super) async fn find_managed_guest(&self, caller: &Caller, text: &str) -> ApiResult<Guest> {
        let (node, name) =
            text.split_once('/').map_or((None, text), |(node, name)| (Some(node), name));
        let mut guests = self.visible_guests(caller, &Target::default()).await;
        guests.retain(|guest| {
            guest.is_manageable()
                && (guest.name == name || guest.key == name)
                && node.is_none_or(|node| {
                    guest.node.eq_ignore_ascii_case(node) || guest.node_id == node
                })
        });
        // During a migration, two nodes list the same guest.
        if guests.iter().any(|guest| guest.key != guests[0].key) {
            let names =
                Vec::from_iter(guests.iter().map(|guest| format!("{}/{}", guest.node, guest.key)));
            return Err(bad_request(format!(
                "several guests are named {name}: use {}",
                names.join(" or ")
            )));
        }
        guests.pop().ok_or_else(|| {
            ApiError::new(ErrorCode::NotFound, format!("there is no VM or container {text:.80?}"))
                .hint("`peerage guest list` lists the guests")
        })
    }

    /// Replaces the names of guests and pools with their IDs.
    pub(super) async fn resolve_rules(&self, caller: &Caller, rules: &mut [Rule]) -> ApiResult<()> {
        let visibility = self.visibility_filter(caller);
        for rule in rules {
            rule.validate().map_err(super::firewall_error)?;
            for peer in rule.references_mut() {
                match peer {
                    Peer::Guest(name) => {
                        let guest = self.find_managed_guest(caller, name).await;
                        let hint = "write set:NAME for a set, tag:NAME for a tag, and NODE/NAME if several guests have the name";
                        *name = guest.map_err(|error| error.hint(hint))?.key;
                    }
                    Peer::Pool(name) => {
                        *name = visibility.find_pool(name, AUDIT)?.id.to_string();
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }
}

/// Shows stored rules to one caller.
pub(super) struct Names<'n> {
    pub(super) facts: &'n FirewallFacts,
    pub(super) visibility: &'n VisibilityFilter,
}

impl Names<'_> {
    /// Returns the name of a guest, or its UUID if it is gone, or the caller may not see it.
    pub(super) fn of_guest(&self, uuid: &str) -> String {
        // The name of an adopted VM can be any text, and a rule must still read back.
        let name =
            self.find_guest(uuid).filter(|name| format!("guest:{name}").parse::<Peer>().is_ok());
        name.unwrap_or_else(|| uuid.to_owned())
    }

    /// Returns the name of a guest that the caller may see.
    pub(super) fn find_guest(&self, uuid: &str) -> Option<String> {
        let (node, claims) = self.facts.latest(uuid)?;
        let is_visible =
            self.visibility.is_allowed(AUDIT.on(vm_resource(node, &uuid.parse::<VmId>().ok()?)));
        is_visible.then(|| claims.name.clone())
    }

    fn of_rule(&self, stored: &Rule) -> Rule {
        let pools = self.visibility.policy.access.pools();
        let mut rule = stored.clone();
        for peer in rule.references_mut() {
            match peer {
                Peer::Guest(uuid) => *uuid = self.of_guest(uuid),
                Peer::Pool(id) => {
                    if let Some(pool) = id.parse().ok().and_then(|id| pools.get(&id)) {
                        id.clone_from(&pool.name.shown);
                    }
                }
                _ => {}
            }
        }
        rule
    }

    /// Lists the entries of a list, with their IDs.
    pub(super) fn list(&self, origin: Origin, rules: &[Rule]) -> Vec<ListedRule> {
        let listed = (1..).zip(rules).map(|(number, rule)| ListedRule {
            origin,
            number,
            id: Some(rule.id()),
            from_group: None,
            rule: self.of_rule(rule),
            packets: None,
        });
        listed.collect()
    }

    pub(super) fn of_effective(&self, effective: &EffectiveRule) -> ListedRule {
        ListedRule {
            origin: effective.origin,
            number: effective.number as u32,
            id: None,
            from_group: effective.group.clone(),
            rule: self.of_rule(&effective.rule),
            packets: None,
        }
    }
}
