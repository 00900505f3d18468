//! Notes dropped packets in sets whose elements expire, and reads those and the counters back.
//!
//! Unlike a log, that needs no reader, and a flood cannot fill a disk.

use serde_json::Value;

use super::rules::{FAMILIES, chain_name};
use super::{Builder, TABLE};
use crate::local_guest::LocalGuest;
use crate::protocol::{DropReason, GuestCounters, RecentDrop};
use crate::rule::Direction;
use crate::service::{Ports, TCP, UDP};

/// How long a drop is remembered, in seconds.
const DROP_TIMEOUT_S: u64 = 600;

/// Maximum number of drops that are returned for one guest.
const DROPS_MAX: usize = 50;

const REASONS: [DropReason; 3] = [DropReason::In, DropReason::Out, DropReason::Spoofed];

fn expiring(key: &str) -> String {
    format!("type {key}; flags dynamic,timeout; timeout {DROP_TIMEOUT_S}s; size 65535;")
}

impl Builder<'_> {
    pub(super) fn add_drop_logs(&mut self) {
        self.set("drops_spoofed_arp", &expiring("ifname . ipv4_addr . ipv4_addr"));
        self.set("drops_spoofed_frame", &expiring("ifname . ether_addr"));
        *self.chain("drop_spoofed_frame") = vec![
            "update @rate_spoofed { iifname limit rate over 1/second burst 50 packets } drop"
                .to_owned(),
            "update @drops_spoofed_frame { iifname . ether saddr counter }".to_owned(),
            "drop".to_owned(),
        ];

        for reason in REASONS {
            let name = reason.as_str();
            let port = if reason == DropReason::In { "oifname" } else { "iifname" };
            // Each port has its own limit, so that a scan of one guest hides nothing about the others.
            self.set(&format!("rate_{name}"), &expiring("ifname"));
            let mut rules = vec![format!(
                "update @rate_{name} {{ {port} limit rate over 1/second burst 50 packets }} drop"
            )];
            if reason == DropReason::In {
                // A LAN is full of broadcasts that no guest misses.
                rules.insert(
                    0,
                    "ether daddr & 01:00:00:00:00:00 != 00:00:00:00:00:00 drop".to_owned(),
                );
            }
            for (ip, version) in FAMILIES {
                let address = format!("ipv{version}_addr");
                let set = format!("drops_{name}_{version}");
                self.set(
                    &set,
                    &expiring(&format!(
                        "ifname . {address} . {address} . inet_proto . inet_service"
                    )),
                );
                let update = format!(
                    "update @{set} {{ {port} . {ip} saddr . {ip} daddr . meta l4proto . th dport"
                );
                rules.push(format!(
                    "meta protocol {ip} meta l4proto {{ tcp, udp }} {update} counter }} drop"
                ));
                rules.push(format!("meta protocol {ip} {update} & 0 counter }} drop"));
            }
            if reason == DropReason::Spoofed {
                let key = "iifname . arp saddr ip . arp daddr ip";
                rules.push(format!(
                    "meta protocol arp update @drops_spoofed_arp {{ {key} counter }}"
                ));
            }
            rules.push("drop".to_owned());
            *self.chain(&format!("drop_{name}")) = rules;
        }
    }
}

/// Returns the commands for `nft --json --numeric` whose output [`parse_counters`] reads.
pub fn counters_query(uuid: &str, has_rules: bool) -> Vec<String> {
    let mut sets = vec!["spoofed_arp".to_owned(), "spoofed_frame".to_owned()];
    for reason in REASONS {
        sets.extend(FAMILIES.map(|(_, version)| format!("{}_{version}", reason.as_str())));
    }
    let mut commands =
        Vec::from_iter(sets.iter().map(|set| format!("list set {TABLE} drops_{set}")));
    if has_rules {
        let chains = [Direction::In, Direction::Out].map(|direction| chain_name(direction, uuid));
        commands.extend(chains.map(|chain| format!("list chain {TABLE} {chain}")));
    }
    commands
}

/// Parses the output of all commands (libnftables-json(5)).
pub fn parse_counters(output: &str, guest: &LocalGuest) -> GuestCounters {
    let mut counters = GuestCounters::default();
    let documents = Vec::from_iter(
        serde_json::Deserializer::from_str(output).into_iter::<Value>().map_while(Result::ok),
    );
    for object in documents.iter().flat_map(|document| items(&document["nftables"])) {
        let rule = &object["rule"];
        if let Some(Ok(index)) = rule["comment"].as_str().map(str::parse) {
            let packets =
                items(&rule["expr"]).filter_map(|part| part["counter"]["packets"].as_u64());
            *counters.rules.entry(index).or_default() += packets.sum::<u64>();
        }
        let set = object["set"]["name"].as_str().unwrap_or_default();
        let elements = items(&object["set"]["elem"]);
        counters
            .drops
            .extend(elements.filter_map(|element| parse_drop(set, &element["elem"], guest)));
    }
    counters.drops.sort_by_key(|drop| drop.age_s);
    counters.drops.truncate(DROPS_MAX);
    counters
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn parse_drop(set: &str, element: &Value, guest: &LocalGuest) -> Option<RecentDrop> {
    let key = &element["val"]["concat"];
    guest.ports().find(|port| key[0] == *port)?;
    let service = match (key[3].as_u64(), key[4].as_u64()) {
        (Some(protocol), Some(port)) => {
            let (protocol, port) = (protocol as u8, port as u16);
            let range = matches!(protocol, TCP | UDP).then_some((port, port));
            Some(Ports { protocol, range }.to_string())
        }
        _ => set.ends_with("arp").then(|| "arp".to_owned()),
    };
    Some(RecentDrop {
        reason: REASONS
            .into_iter()
            .find(|reason| set.split('_').nth(1) == Some(reason.as_str()))?,
        source: key[1].as_str()?.to_owned(),
        destination: key[2].as_str().map(str::to_owned),
        service,
        packets: element["counter"]["packets"].as_u64()?,
        age_s: DROP_TIMEOUT_S.saturating_sub(element["expires"].as_u64()?),
    })
}
