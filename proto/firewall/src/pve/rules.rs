//! Translates the rules, aliases and IP sets of a `.fw` file.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Subnets, Ipv6Subnets};

use super::syntax::{File, UNREADABLE, without_comment};
use super::{Loss, alias_set, loss};
use crate::limits::{COMMENT_BYTES_MAX, ENTRIES_MAX};
use crate::name::Name;
use crate::rule::{Action, Direction, Peer, Rule, parse_network};
use crate::service::{ICMP, Ports, Service, built_in_ports};

/// The types that rules commonly name, with their numbers in ICMP and in ICMPv6.
const ICMP_TYPES: [(&str, u16, u16); 4] = [
    ("echo-request", 8, 128),
    ("echo-reply", 0, 129),
    ("destination-unreachable", 3, 1),
    ("time-exceeded", 11, 3),
];

/// The aliases and sets of one file.
#[derive(Default)]
pub(super) struct Names {
    pub(super) aliases: BTreeMap<Name, IpNet>,
    /// `None` for a set with an entry that cannot be resolved.
    pub(super) sets: BTreeMap<Name, Option<Vec<IpNet>>>,
    /// Whether the file is the cluster's, to which the scope `dc/` refers.
    pub(super) is_cluster: bool,
}

impl Names {
    pub(super) fn of(file: &File<'_>, losses: &mut Vec<Loss>) -> Self {
        let mut names = Self::default();
        for line in &file.aliases {
            let (name, value) =
                without_comment(line).split_once(char::is_whitespace).unwrap_or_default();
            match (name.parse(), parse_network(value.trim())) {
                (Ok(name), Ok(network)) => names.aliases.extend([(name, network)]),
                _ => losses.push(loss(line, UNREADABLE)),
            }
        }
        for (name, lines) in &file.sets {
            let set = names.resolve_set(lines);
            if set.is_none() {
                let effect = "one of its entries cannot be resolved, so the set is left out";
                losses.push(loss(&format!("[IPSET {name}]"), effect));
            }
            names.sets.insert(name.clone(), set);
        }
        names
    }

    /// Returns the addresses of a set. Where an entry with `!` overlaps another, the longer prefix wins.
    fn resolve_set(&self, lines: &[&str]) -> Option<Vec<IpNet>> {
        let mut entries = Vec::new();
        for line in lines.iter().map(|line| without_comment(line)) {
            let text = line.trim_start_matches('!').trim();
            let alias =
                text.rsplit('/').next().and_then(|name| self.aliases.get(&name.parse().ok()?));
            entries.push((parse_network(text).ok().or(alias.copied())?, line.starts_with('!')));
        }
        entries.sort_by_key(|(network, _)| network.prefix_len());

        let mut networks = Vec::new();
        for (network, is_excluded) in entries {
            if is_excluded {
                networks = networks.into_iter().flat_map(|from| subtract(from, network)).collect();
            } else {
                networks.push(network);
            }
        }
        Some(IpNet::aggregate(&networks))
    }

    /// Translates one rule, unless it is left out.
    pub(super) fn translate(&self, line: &str, losses: &mut Vec<Loss>) -> Option<Rule> {
        if line.starts_with('|') {
            losses.push(loss(line, "it is disabled, so it is left out"));
            return None;
        }
        let Some((mut rule, is_exact)) = self.parse_rule(without_comment(line)) else {
            losses.push(loss(line, UNREADABLE));
            return None;
        };
        if !is_exact && rule.action != Action::Drop {
            losses.push(loss(
                line,
                "peerage cannot match all of it, so it is left out, and allows nothing",
            ));
            return None;
        }
        if !is_exact {
            losses.push(loss(line, "peerage cannot match all of it, so it drops more"));
        }
        if let Some((_, comment)) = line.split_once('#') {
            let comment = comment.trim().replace(char::is_control, " ");
            rule.comment =
                Some(comment[..comment.floor_char_boundary(COMMENT_BYTES_MAX)].to_owned());
        }
        Some(rule)
    }

    /// Returns a rule with the conditions that it can have, and whether those are all.
    fn parse_rule(&self, text: &str) -> Option<(Rule, bool)> {
        let mut words = text.split_whitespace();
        let kind = words.next()?.to_ascii_lowercase();
        let target = words.next()?;
        let mut options = BTreeMap::new();
        while let Some(key) = words.next() {
            let key = match key.trim_start_matches('-') {
                "p" => "proto",
                key => key,
            };
            options.insert(key, words.next()?);
        }
        options.remove("log");
        let net = options.remove("i").map(|card| card.strip_prefix("net")?.parse().ok());
        let net = if let Some(net) = net { Some(net?) } else { None };

        let (direction, peer_key) = match kind.as_str() {
            "group" => {
                return Some((Rule { net, ..Rule::include(Some(target.parse().ok()?)) }, true));
            }
            "in" => (Direction::In, "source"),
            "out" => (Direction::Out, "dest"),
            _ => return None,
        };
        let (name, action) = target.trim_end_matches(')').split_once('(').unwrap_or(("", target));
        let action = match action {
            "ACCEPT" => Action::Allow,
            "DROP" | "REJECT" => Action::Drop,
            _ => return None,
        };

        let services =
            if name.is_empty() { parse_services(&mut options) } else { parse_macro(name) };
        let peers =
            options.remove(peer_key).map_or(Some(Vec::new()), |text| self.parse_peers(text));
        let is_exact = services.is_some() && peers.is_some() && options.is_empty();
        let services = services.unwrap_or_default();
        let peers = peers.unwrap_or_default();
        Some((Rule { services, peers, net, ..Rule::new(action, direction) }, is_exact))
    }

    /// Parses a set, an alias, a range or a list. A name that this file lacks is one of the cluster's.
    fn parse_peers(&self, text: &str) -> Option<Vec<Peer>> {
        let listed: Result<Vec<IpNet>, _> = text.split(',').map(parse_network).collect();
        let networks = if let Some(networks) = listed.ok().or_else(|| parse_range(text)) {
            networks
        } else {
            let reference = text.trim_start_matches('+');
            let (scope, name) = reference.split_once('/').unwrap_or(("", reference));
            let name: Name = name.parse().ok()?;
            let own = match text.starts_with('+') {
                true => self.sets.get(&name).cloned(),
                false => self.aliases.get(&name).map(|network| Some(vec![*network])),
            };
            match (scope, own) {
                ("dc", Some(own)) if self.is_cluster => own?,
                ("" | "guest", Some(own)) => own?,
                ("" | "dc", _) if text.starts_with('+') => return Some(vec![Peer::Set(name)]),
                ("" | "dc", _) => return Some(vec![Peer::Set(alias_set(&name)?)]),
                _ => return None,
            }
        };
        // A rule without peers would match every address.
        let fits = (1..=ENTRIES_MAX).contains(&networks.len());
        fits.then(|| networks.into_iter().map(Peer::Network).collect())
    }
}

fn parse_macro(name: &str) -> Option<Vec<Service>> {
    let service = name.parse().ok()?;
    let is_known = !matches!(&service, Service::Named(name) if built_in_ports(name).is_none());
    is_known.then(|| vec![service])
}

fn parse_services(options: &mut BTreeMap<&str, &str>) -> Option<Vec<Service>> {
    let protocol = match options.remove("proto") {
        None => return Some(Vec::new()),
        Some("ipv6-icmp") => "icmpv6".parse::<Ports>().ok()?,
        Some(text) => text.parse().or_else(|_| format!("ip/{text}").parse()).ok()?,
    };
    let ports = options.remove("dport").or_else(|| options.remove("icmp-type"));
    let Some(ports) = ports.filter(|ports| *ports != "any") else {
        return Some(vec![Service::Ports(protocol)]);
    };

    let mut services = Vec::new();
    for port in ports.split(',').take(ENTRIES_MAX) {
        if let Some((_, v4, v6)) =
            ICMP_TYPES.iter().find(|(name, ..)| *name == port && protocol.is_icmp())
        {
            let number = if protocol.protocol == ICMP { *v4 } else { *v6 };
            services.push(Ports { range: Some((number, number)), ..protocol });
        } else if let Ok(name) = port.parse::<Name>() {
            // The common names of /etc/services are also those of built-in services with one port.
            let mut known = built_in_ports(&name)?;
            known.retain(|ports| ports.protocol == protocol.protocol);
            let [ports] = known[..] else { return None };
            services.push(ports);
        } else {
            services.push(format!("{protocol}/{port}").parse().ok()?);
        }
    }
    Some(services.into_iter().map(Service::Ports).collect())
}

fn parse_range(text: &str) -> Option<Vec<IpNet>> {
    let (first, last) = text.split_once('-')?;
    match (first.parse().ok()?, last.parse().ok()?) {
        (IpAddr::V4(first), IpAddr::V4(last)) => {
            Some(Ipv4Subnets::new(first, last, 0).map(IpNet::V4).collect())
        }
        (IpAddr::V6(first), IpAddr::V6(last)) => {
            Some(Ipv6Subnets::new(first, last, 0).map(IpNet::V6).collect())
        }
        _ => None,
    }
}

/// Returns the parts of `from` that are outside `excluded`, whose prefix is not shorter.
fn subtract(from: IpNet, excluded: IpNet) -> Vec<IpNet> {
    if !from.contains(&excluded) {
        return vec![from];
    }
    let halves =
        from.subnets(from.prefix_len() + 1).into_iter().flatten().filter(|_| from != excluded);
    halves.flat_map(|half| subtract(half, excluded)).collect()
}
