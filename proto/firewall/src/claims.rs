//! The addresses that each guest uses, as its node publishes them in `@firewall/claims/UUID/NODE`.
//!
//! Each node writes only its own records, so two nodes that both have a guest never overwrite each other.
//! A MAC address is claimed as the IPv6 link-local address that is derived from it.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use peerage_crdt::{Edit, Path, Replica};
use peerage_settings::system_record;
use serde::{Deserialize, Serialize};

use crate::local_guest::LocalGuest;
use crate::switches::Switches;

const RECORDS: &str = "@firewall/claims/";
const FIELD: &str = "claims";

/// Maximum number of observed addresses of one guest.
const OBSERVED_MAX: usize = 16;

/// How a guest comes to claim an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClaimKind {
    /// It is in the guest's settings, or stands for one of its MAC addresses.
    Fixed,
    /// The guest was seen to use it.
    Observed,
    /// The guest's settings name it as the gateway. That reserves it, but not for this guest.
    Gateway,
}

/// A guest's claim on one address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// Its kind.
    pub kind: ClaimKind,
    /// When it was first made, in milliseconds since the Unix epoch.
    pub since_ms: u64,
}

/// What one node publishes about one guest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AddressClaims {
    /// The guest's name.
    pub name: String,
    /// When the node got the guest. Of several records, the latest counts.
    pub arrived_ms: u64,
    /// The guest's options.
    pub switches: Switches,
    /// Whether it runs.
    pub is_running: bool,
    /// The network of each card, by the card's number.
    pub networks: Vec<(u8, String)>,
    /// The addresses.
    pub addresses: BTreeMap<IpAddr, Claim>,
}

/// Returns the link-local address of a card with this MAC address (RFC 4291, appendix A).
pub fn link_local_address([a, b, c, d, e, f]: [u8; 6]) -> IpAddr {
    Ipv6Addr::from([0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xff, 0xfe, d, e, f]).into()
}

/// Returns whether an address is a link-local one of IPv6.
pub fn is_link_local(address: &IpAddr) -> bool {
    matches!(address, IpAddr::V6(address) if address.is_unicast_link_local())
}

impl AddressClaims {
    /// Returns all records, by the guest's UUID and then by the node's ID.
    pub fn read_all(replica: &Replica) -> BTreeMap<String, BTreeMap<String, Self>> {
        let mut records = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (path, document) in replica.documents(RECORDS) {
            if let Some((uuid, node)) = path.as_str()[RECORDS.len()..].split_once('/')
                && let Some(claims) = system_record::read(document, FIELD)
            {
                records.entry(uuid.to_owned()).or_default().insert(node.to_owned(), claims);
            }
        }
        records
    }

    /// Returns the edit that stores a node's record, or removes it.
    pub fn edit(uuid: &str, node: &str, claims: Option<&Self>) -> (Path, Edit) {
        let path = system_record::path(&format!("{RECORDS}{uuid}/{node}"));
        match claims {
            Some(claims) => system_record::set(path, FIELD, claims),
            None => system_record::remove(path),
        }
    }

    /// Returns the addresses that the guest was seen to use.
    pub fn observed(&self) -> impl Iterator<Item = IpAddr> {
        let claims = self.addresses.iter();
        claims.filter(|(_, claim)| claim.kind == ClaimKind::Observed).map(|(address, _)| *address)
    }

    /// Replaces the addresses. One that was claimed before keeps its time.
    pub fn update(&mut self, guest: &LocalGuest, node: &str, observed: &[IpAddr], now_ms: u64) {
        self.switches = guest.switches;
        self.networks =
            guest.cards.iter().map(|card| (card.index, card.network_id(node))).collect();

        let of_cards = guest.cards.iter().map(|card| link_local_address(card.mac));
        let fixed = Vec::from_iter(of_cards.chain(guest.addresses.iter().copied()));
        let observed = &observed[..observed.len().min(OBSERVED_MAX)];
        let earlier = std::mem::take(&mut self.addresses);
        for (kind, addresses) in [
            (ClaimKind::Fixed, &fixed[..]),
            (ClaimKind::Gateway, &guest.gateways),
            (ClaimKind::Observed, observed),
        ] {
            for address in addresses {
                // Naming a gateway early must not give a guest the first claim on that address.
                let since_ms = match earlier.get(address) {
                    Some(old)
                        if (old.kind == ClaimKind::Gateway) == (kind == ClaimKind::Gateway) =>
                    {
                        old.since_ms
                    }
                    _ => now_ms,
                };
                self.addresses.entry(*address).or_insert(Claim { kind, since_ms });
            }
        }
    }
}
