//! The chains with a guest's rules.

use std::collections::BTreeMap;

use ipnet::IpNet;

use super::{Builder, TRACKED_MARK, Tracking, quoted};
use crate::evaluation::ESSENTIAL_ICMPV6;
use crate::local_guest::LocalGuest;
use crate::policy::{EffectiveRule, Origin};
use crate::rule::{Direction, Peer, Rule, join};
use crate::service::{ICMPV6, Ports};
use crate::short_hash;

/// The name and the number of each version of IP.
pub(super) const FAMILIES: [(&str, u8); 2] = [("ip", 4), ("ip6", 6)];

/// Set on a connection that a guest's rules have let in. A packet that the host routes is tracked before
/// the rules see it, so being tracked does not show that a connection was allowed.
const ADMITTED_MARK: u32 = 0x0010_0000;

/// The first packet of a TCP connection, which the rules always decide.
const IS_SYN: &str = "tcp flags & (syn | ack) == syn";

/// A segment of a connection that the guest has opened, on the ports that Linux, Windows and macOS
/// choose. It cannot open one. After a migration, the new host has yet to learn of such connections.
const IS_LATE_REPLY: &str = "tcp dport >= 32768 tcp flags & (syn | ack) == ack";

pub(super) fn chain_name(direction: Direction, uuid: &str) -> String {
    format!("{}_{}", direction.as_str(), short_hash(uuid))
}

impl Builder<'_> {
    pub(super) fn add_rules(&mut self, guest: &LocalGuest, rules: &[EffectiveRule]) {
        self.ruleset.tracked_bridges.extend(guest.cards.iter().map(|card| card.bridge.clone()));
        for (direction, map) in [(Direction::In, "inbound"), (Direction::Out, "outbound")] {
            let mut lines = Vec::new();
            for (index, effective) in rules.iter().enumerate() {
                if effective.rule.direction != direction {
                    continue;
                }
                if effective.origin == Origin::Default {
                    lines.push(format!("{IS_LATE_REPLY} goto allow_in"));
                }
                for matches in self.render_matches(guest, &effective.rule) {
                    let action = effective.rule.action.as_str();
                    let way = direction.as_str();
                    lines.push(format!("{matches}counter goto {action}_{way} comment \"{index}\""));
                }
            }

            let name = chain_name(direction, &guest.uuid);
            let way = direction.as_str();
            self.add_shared_chains(direction);
            let chain = self.chain(&name);
            chain.push(format!("jump known_{way}"));
            chain.extend(lines);
            chain.push(format!("goto allow_{way}"));
            self.dispatch(map)
                .extend(guest.ports().map(|port| format!("{} : goto {name}", quoted(port))));
        }
    }

    /// Adds the chains that accept what no rule is asked about, and what a rule allows.
    fn add_shared_chains(&mut self, direction: Direction) {
        let way = direction.as_str();
        if !self.chain(&format!("known_{way}")).is_empty() {
            return;
        }
        let admitted = format!("ct mark & {ADMITTED_MARK:#x} != 0");
        let mut known = vec![format!("{IS_SYN} return")];
        let mut allow = vec!["accept".to_owned()];
        match (self.host.tracking, direction) {
            (Tracking::BrNetfilter, _) => {
                known.push(format!("meta mark & {TRACKED_MARK:#x} != 0 accept"))
            }
            (Tracking::Bridge, Direction::In) => {
                known.push("ct direction reply accept".to_owned());
                known.push(format!("ct state established {admitted} accept"));
                allow.insert(
                    0,
                    format!("ct direction original ct mark set ct mark | {ADMITTED_MARK:#x}"),
                );
            }
            (Tracking::Bridge, Direction::Out) => {
                known.push(format!("ct direction reply {admitted} accept"));
                known.push("ct direction original ct state established accept".to_owned());
            }
        }
        if self.host.tracking == Tracking::Bridge {
            known.push("ct state related accept".to_owned());
        }

        known.push("meta protocol { arp, 0x8035 } accept".to_owned());
        let types = join(ESSENTIAL_ICMPV6.map(range_text));
        known.push(format!("meta protocol ip6 meta l4proto {ICMPV6} @th,0,8 {{ {types} }} accept"));
        for (ip, client, server) in [("ip", 68, 67), ("ip6", 546, 547)] {
            let (from, to) =
                if direction == Direction::In { (server, client) } else { (client, server) };
            known.push(format!("meta protocol {ip} udp sport {from} udp dport {to} accept"));
        }
        if direction == Direction::In {
            // The host fragments what it routes before this chain sees it. Only the first part has ports.
            known.push("meta protocol ip ip frag-off & 0x1fff != 0 accept".to_owned());
            known.push("meta protocol ip6 frag frag-off != 0 accept".to_owned());
        }
        *self.chain(&format!("known_{way}")) = known;
        *self.chain(&format!("allow_{way}")) = allow;
    }

    /// Returns the alternatives of which a packet must match one. Each is empty, or ends in a space.
    fn render_matches(&mut self, guest: &LocalGuest, rule: &Rule) -> Vec<String> {
        let mut card = String::new();
        if let Some(index) = rule.net {
            let named = guest.cards.iter().find(|card| card.index == index);
            let Some(port) = named.and_then(|card| card.port.as_deref()) else { return Vec::new() };
            let way = if rule.direction == Direction::In { "o" } else { "i" };
            card = format!("{way}ifname {} ", quoted(port));
        }

        let matches = self.policy.resolve(rule);
        let services = matches.ports.map_or(vec![String::new()], |ports| render_ports(&ports));
        let peers = match matches.peers {
            Some(peers) => self.render_peers(&guest.uuid, rule, &peers),
            None => vec![String::new()],
        };
        let pairs =
            services.iter().flat_map(|service| peers.iter().map(move |peer| (service, peer)));
        pairs.map(|(service, peer)| format!("{card}{service}{peer}")).collect()
    }

    fn render_peers(&mut self, subject: &str, rule: &Rule, peers: &[&Peer]) -> Vec<String> {
        let field = if rule.direction == Direction::In { "saddr" } else { "daddr" };
        if let [Peer::Network(network)] = peers {
            let ip = if network.addr().is_ipv4() { "ip" } else { "ip6" };
            return vec![format!("meta protocol {ip} {ip} {field} {network} ")];
        }

        // The name has all that decides the addresses, but not those. So guests share a set, and a new
        // address leaves their chains and counters alone.
        let policy = self.policy;
        let mut key = join(peers);
        if peers.iter().any(|peer| !matches!(peer, Peer::Network(_) | Peer::Set(_))) {
            key += &format!(" {:?} {:?}", rule.action, policy.networks_of(subject));
        }
        if peers.iter().any(|peer| matches!(peer, Peer::PoolTag(_))) {
            key += &join(policy.pools_of(subject));
        }
        let name = format!("peers_{}", short_hash(&key));
        if !self.ruleset.has_set(&format!("{name}4")) {
            let addresses =
                peers.iter().flat_map(|peer| policy.addresses_of(peer, rule.action, subject));
            self.add_address_sets(&name, &Vec::from_iter(addresses));
        }
        FAMILIES
            .map(|(ip, version)| format!("meta protocol {ip} {ip} {field} @{name}{version} "))
            .into()
    }

    /// Adds the sets `NAME4` and `NAME6`. Their networks must not overlap.
    pub(super) fn add_address_sets(&mut self, name: &str, networks: &Vec<IpNet>) {
        let merged = IpNet::aggregate(networks);
        for (_, version) in FAMILIES {
            let of_family =
                merged.iter().filter(|network| network.addr().is_ipv4() == (version == 4));
            *self.set(
                &format!("{name}{version}"),
                &format!("type ipv{version}_addr; flags interval;"),
            ) = of_family.map(IpNet::to_string).collect();
        }
    }
}

/// Returns one match for each protocol.
fn render_ports(ports: &[Ports]) -> Vec<String> {
    let mut by_protocol = BTreeMap::<u8, Vec<Ports>>::new();
    for entry in ports {
        by_protocol.entry(entry.protocol).or_default().push(*entry);
    }

    let mut matches = Vec::new();
    for (protocol, entries) in by_protocol {
        let field = if entries[0].is_icmp() { "@th,0,8" } else { "th dport" };
        let ranges: Option<Vec<_>> = entries.iter().map(|entry| entry.range).collect();
        let ports = match ranges.map(merge_ranges).as_deref() {
            None => String::new(),
            Some([range]) => format!("{field} {} ", range_text(*range)),
            Some(ranges) => {
                format!("{field} {{ {} }} ", join(ranges.iter().copied().map(range_text)))
            }
        };
        matches.push(format!("meta l4proto {protocol} {ports}"));
    }
    matches
}

fn merge_ranges(mut ranges: Vec<(u16, u16)>) -> Vec<(u16, u16)> {
    ranges.sort_unstable();
    let mut merged: Vec<(u16, u16)> = Vec::new();
    for (first, last) in ranges {
        match merged.last_mut() {
            Some((_, end)) if first <= *end => *end = last.max(*end),
            _ => merged.push((first, last)),
        }
    }
    merged
}

fn range_text((first, last): (u16, u16)) -> String {
    if first == last { first.to_string() } else { format!("{first}-{last}") }
}
