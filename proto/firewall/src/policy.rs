//! All that a host needs to filter any guest of the cluster, and what a rule matches.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::name::Name;
use crate::ownership::Ownership;
use crate::rule::{Action, Direction, Peer, Rule};
use crate::service::Ports;
use crate::settings::Settings;
use crate::switches::Switches;

/// The rules, with what they need to know of the guests. Its JSON is a stored format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The ID of the node that it is for.
    pub node: String,
    /// The rules and the definitions.
    pub settings: Settings,
    /// The guests of all nodes, by UUID.
    pub guests: BTreeMap<String, Member>,
    /// Who has each address.
    pub ownership: Ownership,
}

/// A guest, as rules select it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its tags.
    pub tags: Vec<String>,
    /// The ID of its pool.
    pub pool: Option<String>,
    /// The pools that it may be in after concurrent moves. The rules that drop apply to all of them.
    pub possible_pools: BTreeSet<String>,
    /// The network of each card, by the card's number.
    pub networks: Vec<(u8, String)>,
    /// The addresses that it holds.
    pub addresses: Vec<IpAddr>,
    /// Its options, which are newer than those in a backup or a replica.
    #[serde(default)]
    pub switches: Switches,
}

/// Where a rule of a guest comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "FirewallRuleOrigin")]
pub enum Origin {
    /// The Data Center's rules.
    DataCenter,
    /// The guest's own rules.
    Guest,
    /// It is the last one, which drops what no rule lets in.
    Default,
}

/// A rule that applies to a guest. It allows or drops, and includes no group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EffectiveRule {
    /// Its list.
    pub origin: Origin,
    /// Its number there, from 1, or that of the rule that includes its group.
    pub number: usize,
    /// That group.
    pub group: Option<Name>,
    /// The rule.
    pub rule: Rule,
}

/// What a rule matches. `None` matches everything, and an empty list nothing.
pub(crate) struct Matches<'r> {
    pub(crate) ports: Option<Vec<Ports>>,
    pub(crate) peers: Option<Vec<&'r Peer>>,
}

impl Policy {
    /// Returns the rules of a guest, in order.
    pub fn effective_rules(&self, uuid: &str, switches: Switches) -> Vec<EffectiveRule> {
        let own = self.settings.guests.get(uuid).filter(|_| switches.enabled);
        let mut effective = Vec::new();
        for (origin, list) in
            [(Origin::DataCenter, Some(&self.settings.rules)), (Origin::Guest, own)]
        {
            for (number, entry) in (1..).zip(list.into_iter().flat_map(|list| &list.entries)) {
                for rule in self.expand(entry) {
                    let selector = entry.guests.as_ref();
                    if selector.is_none_or(|guests| self.selects(guests, rule.action, uuid, uuid)) {
                        let group = entry.group.clone();
                        effective.push(EffectiveRule { origin, number, group, rule });
                    }
                }
            }
        }
        if switches.enabled {
            let rule = Rule::new(Action::Drop, Direction::In);
            effective.push(EffectiveRule { origin: Origin::Default, number: 0, group: None, rule });
        }
        effective
    }

    /// Returns the rules that an entry of a list stands for. A missing group may have had rules that
    /// drop, so it drops everything.
    fn expand(&self, entry: &Rule) -> Vec<Rule> {
        if entry.action != Action::Include {
            return vec![entry.clone()];
        }
        let group = entry.group.as_ref().and_then(|name| self.settings.groups.get(name));
        let group =
            group.filter(|list| list.entries.iter().all(|rule| rule.action != Action::Include));
        let rules = match group {
            Some(list) => list.entries.clone(),
            None => [Direction::In, Direction::Out].map(|way| Rule::new(Action::Drop, way)).into(),
        };
        let in_place = rules.into_iter().map(|rule| Rule {
            net: entry.net,
            guests: entry.guests.clone(),
            ..rule
        });
        in_place.collect()
    }

    /// Returns whether anything is filtered for a guest.
    pub fn is_filtered(&self, uuid: &str, switches: Switches) -> bool {
        switches.checks_sources() || !self.effective_rules(uuid, switches).is_empty()
    }

    /// Returns what a rule matches. A missing set or service makes a rule allow less, or drop more.
    pub(crate) fn resolve<'r>(&self, rule: &'r Rule) -> Matches<'r> {
        let is_drop = rule.action == Action::Drop;
        let services =
            Vec::from_iter(rule.services.iter().map(|name| self.settings.ports_of(name)));
        let matches_all_ports = services.is_empty() || (is_drop && services.contains(&None));
        let ports = services.into_iter().flatten().flatten().collect();

        let (peers, missing): (Vec<_>, Vec<_>) = rule.peers.iter().partition(|peer| match peer {
            Peer::Set(name) => self.settings.sets.contains_key(name),
            _ => true,
        });
        let matches_all_peers = rule.peers.is_empty() || (is_drop && !missing.is_empty());
        Matches {
            ports: (!matches_all_ports).then_some(ports),
            peers: (!matches_all_peers).then_some(peers),
        }
    }

    /// Returns whether a peer in a rule of the guest `subject` stands for the guest `uuid`.
    pub(crate) fn selects(&self, peer: &Peer, action: Action, subject: &str, uuid: &str) -> bool {
        let Some(guest) = self.guests.get(uuid) else { return false };
        match peer {
            Peer::Network(_) | Peer::Set(_) => false,
            Peer::Guest(named) => named == uuid,
            Peer::Pool(pool) if action == Action::Drop => guest.possible_pools.contains(pool),
            Peer::Pool(pool) => guest.pool.as_ref() == Some(pool),
            Peer::Tag(tag) => guest.tags.contains(tag),
            Peer::PoolTag(tag) => {
                guest.tags.contains(tag) && guest.possible_pools == self.pools_of(subject)
            }
        }
    }

    /// Returns the guests, tags and pools from which rules drop connections.
    pub(crate) fn dropped_sources(&self) -> BTreeSet<&Peer> {
        let rules = self.settings.lists().flat_map(|(_, list)| &list.entries);
        let drops =
            rules.filter(|rule| (rule.action, rule.direction) == (Action::Drop, Direction::In));
        let peers = drops.flat_map(|rule| &rule.peers);
        peers.filter(|peer| matches!(peer, Peer::Guest(_) | Peer::Tag(_) | Peer::Pool(_))).collect()
    }

    /// Returns the tags of a guest by which the Data Center's rules drop its traffic.
    pub fn restricting_tags(&self, uuid: &str) -> Vec<String> {
        let entries = self.settings.rules.entries.iter().flat_map(|entry| self.expand(entry));
        let drops = Vec::from_iter(entries.filter(|rule| rule.action == Action::Drop));
        let mut tags = self.guests.get(uuid).map(|guest| guest.tags.clone()).unwrap_or_default();
        tags.retain(|tag| {
            drops.iter().flat_map(Rule::references).any(|peer| *peer == Peer::Tag(tag.clone()))
        });
        tags
    }

    pub(crate) fn pools_of(&self, uuid: &str) -> BTreeSet<String> {
        self.guests.get(uuid).map(|guest| guest.possible_pools.clone()).unwrap_or_default()
    }

    pub(crate) fn networks_of(&self, uuid: &str) -> BTreeSet<&str> {
        let cards = self.guests.get(uuid).into_iter().flat_map(|guest| &guest.networks);
        cards.map(|(_, network)| network.as_str()).collect()
    }

    /// Returns the addresses of a peer in a rule of the guest `subject`. An address that a guest has on
    /// another network is left out if another guest has it beside the subject.
    pub(crate) fn addresses_of(&self, peer: &Peer, action: Action, subject: &str) -> Vec<IpNet> {
        match peer {
            Peer::Network(network) => return vec![*network],
            Peer::Set(name) => {
                return self
                    .settings
                    .sets
                    .get(name)
                    .map(|set| set.entries.clone())
                    .unwrap_or_default();
            }
            _ => {}
        }
        let networks = self.networks_of(subject);
        let mut addresses = Vec::new();
        for (uuid, guest) in
            self.guests.iter().filter(|(id, _)| self.selects(peer, action, subject, id))
        {
            for address in &guest.addresses {
                let mut beside = networks.iter();
                if !beside
                    .any(|network| self.ownership.is_claimed_by_other(network, *address, uuid))
                {
                    addresses.push(IpNet::from(*address));
                }
            }
        }
        addresses
    }
}
