//! The nftables ruleset of one host.
//!
//! One `bridge` table finds a guest's chains by its port, in verdict maps, so the rules of other guests
//! cost a packet nothing, and no packet of the host's own ports is looked at.
//!
//! | Priority | Chain | Job |
//! | --- | --- | --- |
//! | -300 | `sources` | Drops forged addresses, before connection tracking can learn from them. |
//! | -290 | `zones` | Gives each isolated bridge its own conntrack zone. |
//! | 10 | `from_guests`, `to_guests` | The rules. Both also set [`LOADED_MARK`]. |
//! | 11 | the table of [`failsafe_script`] | Drops the guests' frames that lack that mark. |
//! | 12 | `unmark_*` | Clears the marks. |

mod listing;
mod rules;
mod ruleset;
mod sources;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

pub use self::listing::{counters_query, parse_counters};
use self::ruleset::Object;
pub use self::ruleset::{Ruleset, Summary};
use crate::claims::is_link_local;
use crate::local_guest::LocalGuest;
use crate::policy::Policy;
use crate::rule::{Action, join};

/// The name that both tables have in their families.
pub const TABLE_NAME: &str = "peerage_firewall";

/// The table with the guests' rules.
pub const TABLE: &str = "bridge peerage_firewall";

/// The table that tracks connections where the bridge family cannot.
const TRACKING_TABLE: &str = "inet peerage_firewall";

const FAILSAFE_TABLE: &str = "bridge peerage_failsafe";

/// Shows the failsafe that [`TABLE`] has seen a frame.
const LOADED_MARK: u32 = 0x0020_0000;

/// Set by [`TRACKING_TABLE`] on the packets of known connections.
const TRACKED_MARK: u32 = 0x0010_0000;

/// A script that loads only where the bridge family can track connections (`nf_conntrack_bridge`).
pub const TRACKING_PROBE: &str = "table bridge peerage_probe { chain probe { \
    ct state established meta ibrname \"probe\" accept; }; }";

/// How the kernel tracks the connections of bridged packets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Tracking {
    /// In the bridge family itself.
    #[default]
    Bridge,
    /// Through `br_netfilter`, which the caller turns on for [`Ruleset::tracked_bridges`].
    BrNetfilter,
}

/// A bridge of the host.
#[derive(Debug, Clone, Default)]
pub struct Bridge {
    /// Its interface index.
    pub index: u32,
    /// The host's addresses on it and on its macvlan devices.
    pub addresses: Vec<IpAddr>,
    /// The MAC addresses of those devices.
    pub macs: Vec<[u8; 6]>,
    /// Whether `br_netfilter` is on for it.
    pub calls_ip_hooks: bool,
}

/// What root's side knows of its host.
#[derive(Debug, Clone, Default)]
pub struct Host {
    /// Its guests.
    pub guests: Vec<LocalGuest>,
    /// Its bridges, by name.
    pub bridges: BTreeMap<String, Bridge>,
    /// Its default gateways, and the link-local addresses that stand for their MAC addresses.
    pub routers: Vec<IpAddr>,
    /// How it tracks connections.
    pub tracking: Tracking,
    /// The UUIDs of the VMs that are starting, whose ports may not exist yet.
    pub starting: BTreeSet<String>,
    /// The interface indexes of the tap devices that existed before all of those began.
    pub earlier_taps: BTreeSet<u32>,
}

/// Collects the objects of a ruleset.
struct Builder<'b> {
    policy: &'b Policy,
    host: &'b Host,
    ruleset: Ruleset,
}

impl Ruleset {
    /// Builds the ruleset of a host. It is empty if no guest there is filtered.
    pub fn new(policy: &Policy, host: &Host) -> Self {
        let mut builder = Builder { policy, host, ruleset: Self::default() };
        let dropped_sources = policy.dropped_sources();
        let mut holds_new_ports = false;
        for guest in &host.guests {
            let is_starting = host.starting.contains(&guest.uuid);
            if !is_starting && guest.ports().next().is_none() {
                continue;
            }
            let rules = policy.effective_rules(&guest.uuid, guest.switches);
            if rules.is_empty() && !guest.switches.checks_sources() {
                continue;
            }

            holds_new_ports |= is_starting;
            builder.ruleset.summary.ports.extend(guest.ports().map(str::to_owned));
            if guest.switches.checks_sources() {
                let uuid = &guest.uuid;
                let is_confined = dropped_sources
                    .iter()
                    .any(|peer| policy.selects(peer, Action::Drop, uuid, uuid));
                builder.check_sources(guest, is_confined);
            }
            if !rules.is_empty() {
                builder.add_rules(guest, &rules);
            }
        }
        if holds_new_ports || !builder.ruleset.summary.ports.is_empty() {
            builder.add_drop_logs();
            builder.add_tracking();
            builder.add_base_chains(holds_new_ports);
        }
        builder.ruleset.summarized()
    }
}

/// Quotes the name of an interface. nft has no escapes, and the kernel would take `*` for a wildcard.
fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace(['"', '*', '\\'], "?"))
}

impl Builder<'_> {
    /// Returns the rules of a chain in [`TABLE`], which is created if it is new.
    fn chain(&mut self, name: &str) -> &mut Vec<String> {
        self.ruleset.entry(TABLE, Object::Chain, name, "")
    }

    fn base_chain(&mut self, table: &str, name: &str, hook: &str) -> &mut Vec<String> {
        self.ruleset.entry(table, Object::Chain, name, &format!("type filter hook {hook};"))
    }

    /// Returns the elements of a set in [`TABLE`].
    fn set(&mut self, name: &str, declaration: &str) -> &mut Vec<String> {
        self.ruleset.entry(TABLE, Object::Set, name, declaration)
    }

    /// Returns the elements of a map from ports to chains.
    fn dispatch(&mut self, name: &str) -> &mut Vec<String> {
        self.ruleset.entry(TABLE, Object::Map, name, "type ifname : verdict;")
    }

    fn add_base_chains(&mut self, holds_new_ports: bool) {
        for map in ["checked", "outbound", "inbound"] {
            self.dispatch(map);
        }
        let known = Vec::from_iter(self.host.guests.iter().flat_map(LocalGuest::ports).map(quoted));
        *self.set("ports", "type ifname;") = known;

        // libvirt names a tap device only after the last hook that precedes the guest's first packet.
        let earlier = join([&0].into_iter().chain(&self.host.earlier_taps));
        let [hold_sent, hold_received] = ["i", "o"].map(|way| {
            holds_new_ports.then(|| {
                format!(
                    "meta {way}ifkind \"tun\" {way}if != {{ {earlier} }} {way}ifname != @ports drop"
                )
            })
        });
        let mark = format!("meta mark set meta mark | {LOADED_MARK:#x}");
        let unmark = format!("meta mark set meta mark & {:#x}", !(LOADED_MARK | TRACKED_MARK));

        let sources = self.base_chain(TABLE, "sources", "prerouting priority -300");
        sources.extend(hold_sent);
        sources.push("iifname vmap @checked".to_owned());
        *self.base_chain(TABLE, "from_guests", "prerouting priority 10") =
            vec![mark.clone(), "iifname vmap @outbound".to_owned()];
        let to_guests = self.base_chain(TABLE, "to_guests", "postrouting priority 10");
        to_guests.extend(hold_received);
        to_guests.extend([mark, "oifname vmap @inbound".to_owned()]);
        for (name, hook) in [("unmark_local", "input"), ("unmark_sent", "postrouting")] {
            *self.base_chain(TABLE, name, &format!("{hook} priority 12")) = vec![unmark.clone()];
        }
    }

    /// Sets up connection tracking for the bridges whose guests have rules.
    fn add_tracking(&mut self) {
        let bridges = self.ruleset.tracked_bridges.clone();
        if bridges.is_empty() {
            return;
        }
        // What the host routes must be in its own zone, where it tracks the replies.
        let mut zones = Vec::new();
        for (name, bridge) in &self.host.bridges {
            let is_isolated = bridge.addresses.iter().all(is_link_local)
                && self.policy.ownership.networks.vnets.contains_key(name);
            if bridges.contains(name) && is_isolated {
                zones.push(format!("{} : {}", quoted(name), 1024 + bridge.index % 64_000));
            }
        }

        let (table, bridge_name) = match self.host.tracking {
            Tracking::Bridge => (TABLE, "meta ibrname"),
            Tracking::BrNetfilter => (TRACKING_TABLE, "iifname"),
        };
        if !zones.is_empty() {
            *self.base_chain(table, "zones", "prerouting priority -290") =
                vec![format!("ct zone set {bridge_name} map {{ {} }}", join(zones))];
        }
        if self.host.tracking == Tracking::Bridge {
            return;
        }
        let names = join(bridges.iter().map(|name| quoted(name)));
        for (hook, way) in [("prerouting", "i"), ("postrouting", "o")] {
            let of_bridges = format!("{way}ifname {{ {names} }}");
            *self.base_chain(table, hook, &format!("{hook} priority -150")) = vec![
                format!("{of_bridges} meta mark set meta mark & {:#x}", !TRACKED_MARK),
                format!(
                    "{of_bridges} ct state established,related meta mark set meta mark | {TRACKED_MARK:#x}"
                ),
            ];
        }
    }
}

/// Returns the one line that replaces the failsafe: a table that cuts the filtered ports off while
/// [`TABLE`] is gone. It belongs to the process that loads it, so `nft flush ruleset` leaves it alone.
pub fn failsafe_script(ports: &BTreeSet<String>) -> String {
    let create = format!("add table {FAILSAFE_TABLE} {{ flags owner; }}");
    let mut script = format!("{create}; delete table {FAILSAFE_TABLE}");
    if ports.is_empty() {
        return script;
    }
    script += &format!("; {create}");
    let ports = join(ports.iter().map(|port| quoted(port)));
    for (hook, way) in [("prerouting", "i"), ("postrouting", "o")] {
        script += &format!(
            "; add chain {FAILSAFE_TABLE} {hook} {{ type filter hook {hook} priority 11; }}\
             ; add rule {FAILSAFE_TABLE} {hook} meta mark & {LOADED_MARK:#x} == 0 {way}ifname {{ {ports} }} drop"
        );
    }
    script
}
