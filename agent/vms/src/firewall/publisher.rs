//! Publishes the addresses of this node's guests, and where their port forwards lead.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use peerage_firewall::{AddressClaims, ClaimKind, FirewallReport, LocalGuest};
use peerage_inventory::{Guest, Inventory};
use peerage_network::ForwardTarget;
use peerage_node::replica::Edits;
use tokio::time::Instant;

use super::FirewallFacts;

/// How long a guest keeps an address that it is no longer seen to use, as during a reboot or a migration.
const GRACE_PERIOD: Duration = Duration::from_secs(120);

/// Since when a guest has not been seen to use an address, or with `None` to be on this node.
#[derive(Default)]
pub(super) struct Publisher(BTreeMap<(String, Option<IpAddr>), Instant>);

impl Publisher {
    /// Returns the edits that bring this node's records up to date.
    pub(super) fn edits(
        &mut self,
        facts: &FirewallFacts,
        report: &FirewallReport,
        inventory: &Inventory,
        now_ms: u64,
    ) -> Edits {
        let me = &facts.policy.node;
        let earlier = std::mem::take(&mut self.0);
        let mut is_in_grace = |uuid: &str, address| {
            let key = (uuid.to_owned(), address);
            let since = earlier.get(&key).copied().unwrap_or_else(Instant::now);
            self.0.insert(key, since);
            since.elapsed() < GRACE_PERIOD
        };

        let mut edits = Vec::new();
        let listed =
            BTreeMap::from_iter(inventory.guests.iter().map(|guest| (guest.id.as_str(), guest)));
        for guest in &report.guests {
            let uuid = &guest.uuid;
            let own = facts.claims.get(uuid).and_then(|records| records.get(me));
            let mut claims = own.cloned().unwrap_or_else(|| {
                // A guest that arrives brings its claims along.
                let former =
                    facts.latest(uuid).map(|(_, claims)| claims.clone()).unwrap_or_default();
                AddressClaims {
                    arrived_ms: now_ms.max(former.arrived_ms.saturating_add(1)),
                    ..former
                }
            });

            let mut seen = Vec::new();
            if let Some(listed) = listed.get(uuid.as_str()) {
                claims.name.clone_from(&listed.name);
                claims.is_running = !listed.state.is_off();
                seen = usable_addresses(facts, report, guest, listed);
            }
            let mut observed = Vec::from_iter(claims.observed());
            observed.retain(|address| seen.contains(address) || is_in_grace(uuid, Some(*address)));
            seen.retain(|address| !observed.contains(address));
            claims.update(guest, me, &[observed, seen].concat(), now_ms);
            if own != Some(&claims) {
                edits.push(AddressClaims::edit(uuid, me, Some(&claims)));
            }
        }

        let local = BTreeSet::from_iter(report.guests.iter().map(|guest| &guest.uuid));
        for (uuid, records) in facts.claims.iter().filter(|(_, records)| records.contains_key(me)) {
            // The node that has the guest now must first take its claims over.
            if !local.contains(uuid) && (records.len() > 1 || !is_in_grace(uuid, None)) {
                edits.push(AddressClaims::edit(uuid, me, None));
            }
        }
        for forward in &facts.forwards {
            if let Some((_, claims)) = facts.latest(&forward.guest).filter(|(node, _)| node == me) {
                let target = find_target(facts, &forward.guest, claims);
                if target != forward.target {
                    edits.push(forward.target_edit(target.as_ref()));
                }
            }
        }
        edits
    }
}

/// Returns the addresses that a guest is seen to use, without those of its host and its host's routers.
fn usable_addresses(
    facts: &FirewallFacts,
    report: &FirewallReport,
    guest: &LocalGuest,
    listed: &Guest,
) -> Vec<IpAddr> {
    let policy = &facts.policy;
    let mut networks = guest.cards.iter().map(|card| card.network_id(&policy.node));
    let is_isolated = !networks.any(|network| policy.ownership.networks.may_reach_hosts(&network));
    let mut addresses = if listed.state.is_off() { Vec::new() } else { listed.addresses.clone() };
    addresses.retain(|address| {
        !address.is_loopback() && (is_isolated || !report.reserved.contains(address))
    });
    addresses
}

/// Returns the guest's IPv4 address in a subnet that has a gateway. A fixed one comes first.
fn find_target(facts: &FirewallFacts, uuid: &str, claims: &AddressClaims) -> Option<ForwardTarget> {
    let policy = &facts.policy;
    let gateways = Vec::from_iter(policy.ownership.networks.gateways.values().flatten());
    let mut held = policy.guests.get(uuid)?.addresses.clone();
    held.sort_by_key(|address| {
        claims.addresses.get(address).map(|claim| (claim.kind != ClaimKind::Fixed, claim.since_ms))
    });
    held.into_iter().find_map(|held| {
        let IpAddr::V4(address) = held else { return None };
        let (_, vnet) = claims.networks.iter().find(|(_, vnet)| {
            let mut subnets = policy.ownership.networks.vnets.get(vnet).into_iter().flatten();
            subnets.any(|subnet| {
                subnet.contains(&held) && gateways.iter().any(|gateway| subnet.contains(*gateway))
            }) && policy.ownership.holder(vnet, held) == Some(uuid)
        })?;
        Some(ForwardTarget {
            guest: uuid.to_owned(),
            node: policy.node.clone(),
            vnet: vnet.clone(),
            address,
        })
    })
}
