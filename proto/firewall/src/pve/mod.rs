//! Translates the `.fw` files of Proxmox VE (`PVE/Firewall.pm` of pve-firewall 6.0).
//!
//! What has no equivalent is listed, and never opens anything: a rule that allows is left out, and one
//! that drops matches more. Proxmox VE itself skips a line that it cannot read.

mod rules;
mod syntax;

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;

use self::rules::Names;
use self::syntax::File;
use crate::limits::RULES_MAX;
use crate::name::Name;
use crate::rule::{Action, Direction, Peer, Rule};

/// The set whose addresses reach no filtered guest.
const BLACKLIST: &str = "blacklist";

/// A line that is not imported as it is, and what happens instead.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loss {
    /// The line.
    pub line: String,
    /// What happens instead.
    pub effect: &'static str,
}

fn loss(line: &str, effect: &'static str) -> Loss {
    Loss { line: line.to_owned(), effect }
}

/// Returns the set that stands for an alias of the cluster. An IP set can have the alias's own name.
fn alias_set(alias: &Name) -> Option<Name> {
    format!("alias-{alias}").parse().ok()
}

/// What `cluster.fw` has for guests.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterFirewall {
    /// Its IP sets, and its aliases as the sets `alias-NAME`.
    pub sets: BTreeMap<Name, Vec<IpNet>>,
    /// Its security groups.
    pub groups: BTreeMap<Name, Vec<Rule>>,
    /// What is not imported.
    pub losses: Vec<Loss>,
}

impl ClusterFirewall {
    /// Translates the file.
    pub fn parse(text: &str) -> Self {
        let mut losses = Vec::new();
        let file = File::parse(text, &mut losses);
        let names = Names::of(&file, &mut losses);
        let mut sets = BTreeMap::from_iter(
            names.aliases.iter().filter_map(|(name, net)| Some((alias_set(name)?, vec![*net]))),
        );
        sets.extend(names.sets.iter().filter_map(|(name, set)| Some((name.clone(), set.clone()?))));

        // A group refers to the imported sets by their names, but takes the values of aliases.
        let aliases = Names { aliases: names.aliases, is_cluster: true, ..Names::default() };
        let groups = file.groups.iter().map(|(name, lines)| {
            let mut ids = BTreeSet::new();
            let rules = lines.iter().filter_map(|line| aliases.translate(line, &mut losses));
            (name.clone(), rules.filter(|rule| ids.insert(rule.id())).collect())
        });
        let groups = groups.collect();
        let effect = "it filters the hosts, and peerage filters only guests";
        losses.extend(file.rules.iter().map(|line| loss(line, effect)));
        Self { sets, groups, losses }
    }
}

/// A network card of an imported guest.
#[derive(Debug, Clone, Copy)]
pub struct ImportedCard {
    /// Its number in Proxmox VE.
    pub number: u8,
    /// Its number here.
    pub index: u8,
    /// Whether it has `firewall=1`.
    pub is_filtered: bool,
}

/// The firewall of an imported guest.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GuestFirewall {
    /// Whether it was filtered, provided that the cluster's firewall was on.
    pub is_enabled: bool,
    /// Its rules.
    pub rules: Vec<Rule>,
    /// What is not imported.
    pub losses: Vec<Loss>,
}

impl GuestFirewall {
    /// Translates `VMID.fw`.
    pub fn parse(text: &str, cards: &[ImportedCard]) -> Self {
        let mut losses = Vec::new();
        let file = File::parse(text, &mut losses);
        let names = Names::of(&file, &mut losses);
        let is_enabled =
            file.option("enable") == Some("1") && cards.iter().any(|card| card.is_filtered);

        // A card without `firewall=1` passes everything.
        let mut rules = Vec::new();
        for card in cards.iter().filter(|card| is_enabled && !card.is_filtered) {
            for direction in [Direction::In, Direction::Out] {
                rules.push(Rule { net: Some(card.index), ..Rule::new(Action::Allow, direction) });
            }
        }
        for line in &file.rules {
            let Some(mut rule) = names.translate(line, &mut losses) else { continue };
            if let Some(number) = rule.net {
                let Some(card) = cards.iter().find(|card| card.number == number) else { continue };
                rule.net = Some(card.index);
            }
            if rules.iter().all(|other| other.id() != rule.id()) {
                rules.push(rule);
            }
        }

        if file.option("policy_in") == Some("accept") {
            rules.push(Rule::new(Action::Allow, Direction::In));
        }
        if file.option("policy_out").is_some_and(|policy| policy != "accept") {
            rules.push(Rule::new(Action::Drop, Direction::Out));
        }
        if rules.len() >= RULES_MAX {
            rules.truncate(RULES_MAX - 2);
            rules.push(Rule::new(Action::Drop, Direction::Out));
            losses.push(loss(
                "[RULES]",
                "there are too many rules, so the last ones give way to dropping everything",
            ));
        }
        if is_enabled {
            losses.extend(lost_options(&file));
        }
        Self { is_enabled, rules, losses }
    }

    /// Returns the rule with which a guest obeys the cluster's set `blacklist`, and that set's name.
    pub fn blacklist_rule() -> Option<(Name, Rule)> {
        let name: Name = BLACKLIST.parse().ok()?;
        let peers = vec![Peer::Set(name.clone())];
        Some((name, Rule { peers, ..Rule::new(Action::Drop, Direction::In) }))
    }
}

fn lost_options(file: &File<'_>) -> Vec<Loss> {
    const ONLY_TAKEN: &str = "the guest can use any address that no other guest or gateway has";
    const NEEDS_ROUTER: &str =
        "the guest loses this, unless you run `peerage guest set --router true`";

    let mut losses = Vec::new();
    for (key, value) in &file.options {
        let effect = match (key.as_str(), value.as_str()) {
            ("ipfilter", "1") => ONLY_TAKEN,
            ("macfilter", "0") | ("radv", "1") => NEEDS_ROUTER,
            ("dhcp" | "ndp", "0") => {
                "the guest can always ask for an address, and find its neighbours"
            }
            ("ips", "1") | ("layer2_protocols", _) => "peerage has no such option",
            _ => continue,
        };
        losses.push(loss(&format!("{key}: {value}"), effect));
    }
    let filters = file.sets.keys().filter(|name| name.as_str().starts_with("ipfilter-net"));
    losses.extend(filters.map(|name| loss(&format!("[IPSET {name}]"), ONLY_TAKEN)));
    losses
}
