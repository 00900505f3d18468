//! Decides which guest may use an address.
//!
//! An address belongs to a network, so isolated networks can reuse it. Within a network the first claim
//! wins. The exception is a stopped guest, whose fixed addresses pass to a running guest of the same pool
//! that has them too, as its restored copy does, and whose observed addresses pass to any running guest.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::claims::{AddressClaims, Claim, ClaimKind};

/// What the cluster's settings say about its networks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Networks {
    /// The subnets of each vnet, by its name.
    pub vnets: BTreeMap<String, Vec<IpNet>>,
    /// The gateways of each vnet.
    pub gateways: BTreeMap<String, Vec<IpAddr>>,
    /// The addresses of the members.
    pub members: BTreeSet<IpAddr>,
}

impl Networks {
    /// Returns whether the hosts' own networks may be reachable from a network.
    pub fn may_reach_hosts(&self, network: &str) -> bool {
        self.vnets.get(bridge_of(network)).is_none_or(|subnets| !subnets.is_empty())
    }

    /// Returns the addresses that no guest may use on a network.
    fn reserved(&self, network: &str) -> impl Iterator<Item = IpAddr> {
        let members = self.may_reach_hosts(network).then_some(&self.members);
        self.gateways
            .get(network)
            .into_iter()
            .flatten()
            .chain(members.into_iter().flatten())
            .copied()
    }

    /// Returns the other vnets' subnets, to which a packet from this network could be routed.
    fn foreign_subnets(&self, network: &str) -> impl Iterator<Item = &IpNet> {
        let own = self.vnets.get(network).map(Vec::as_slice).unwrap_or_default();
        // Vnets on different nodes can have the same subnet.
        self.vnets.values().flatten().filter(move |subnet| {
            !own.is_empty() && !own.iter().any(|own| own.contains(*subnet) || subnet.contains(own))
        })
    }

    /// Returns whether an address is in a subnet of a vnet.
    pub fn has_address(&self, network: &str, address: IpAddr) -> bool {
        self.vnets.get(network).into_iter().flatten().any(|subnet| subnet.contains(&address))
    }

    /// Returns those networks of a guest on which it can claim an address.
    fn claimable<'c>(&self, claims: &'c AddressClaims, address: IpAddr) -> Vec<&'c str> {
        let mut networks =
            Vec::from_iter(claims.networks.iter().map(|(_, network)| network.as_str()));
        if networks.iter().any(|network| self.has_address(network, address)) {
            networks.retain(|network| self.has_address(network, address));
        }
        networks.retain(|network| {
            !self.foreign_subnets(network).any(|subnet| subnet.contains(&address))
                && !self.reserved(network).any(|reserved| reserved == address)
        });
        networks
    }
}

/// Returns the bridge in the ID of a network, which may also have a VLAN.
fn bridge_of(network: &str) -> &str {
    network.split(' ').next().unwrap_or(network)
}

/// Who has each claimed address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ownership {
    /// What the settings reserve.
    pub networks: Networks,
    /// The UUID of each address's holder, by network. A guest's gateway has none.
    holders: BTreeMap<String, BTreeMap<IpAddr, Option<String>>>,
}

/// A guest that has claims, with its UUID and its pool.
pub(crate) type Claimant<'c> = (&'c str, Option<&'c str>, &'c AddressClaims);

impl Ownership {
    /// Decides all claims.
    pub fn new(networks: Networks, claimants: &[Claimant<'_>]) -> Self {
        let mut contests = BTreeMap::<(&str, IpAddr), Vec<(Claimant<'_>, Claim)>>::new();
        for claimant @ (_, _, claims) in claimants {
            for (address, claim) in &claims.addresses {
                for network in networks.claimable(claims, *address) {
                    contests.entry((network, *address)).or_default().push((*claimant, *claim));
                }
            }
        }

        let mut holders = BTreeMap::<_, BTreeMap<_, _>>::new();
        for ((network, address), contest) in contests {
            holders.entry(network.to_owned()).or_default().insert(address, winner(&contest));
        }
        Self { networks, holders }
    }

    /// Returns the guest that has an address on a network.
    pub fn holder(&self, network: &str, address: IpAddr) -> Option<&str> {
        self.holders.get(network)?.get(&address)?.as_deref()
    }

    /// Returns the addresses that a guest has on any of its networks.
    pub fn addresses_of(&self, uuid: &str, claims: &AddressClaims) -> Vec<IpAddr> {
        let mut addresses = Vec::from_iter(claims.addresses.keys().copied());
        addresses.retain(|address| {
            claims.networks.iter().any(|(_, network)| self.holder(network, *address) == Some(uuid))
        });
        addresses
    }

    /// Returns the addresses that only their holders may use on a network.
    pub(crate) fn taken(&self, network: &str) -> Vec<IpNet> {
        let claimed = self.holders.get(network).into_iter().flat_map(BTreeMap::keys).copied();
        let singles = claimed.chain(self.networks.reserved(network)).map(IpNet::from);
        singles.chain(self.networks.foreign_subnets(network).copied()).collect()
    }

    /// Returns whether another guest, or a gateway, has an address on a network.
    pub(crate) fn is_claimed_by_other(&self, network: &str, address: IpAddr, uuid: &str) -> bool {
        let holder = self.holders.get(network).and_then(|holders| holders.get(&address));
        holder.is_some_and(|holder| holder.as_deref() != Some(uuid))
    }
}

fn winner(contest: &[(Claimant<'_>, Claim)]) -> Option<String> {
    let ((uuid, pool, claims), claim) =
        contest.iter().min_by_key(|((uuid, ..), claim)| (claim.since_ms, *uuid))?;
    if claim.kind == ClaimKind::Gateway {
        return None;
    }
    let successors = contest.iter().filter(|((_, other_pool, other), other_claim)| {
        !claims.is_running
            && other.is_running
            && match other_claim.kind {
                ClaimKind::Gateway => false,
                _ if claim.kind == ClaimKind::Observed => true,
                kind => kind == ClaimKind::Fixed && other_pool == pool,
            }
    });
    let successor = successors.min_by_key(|((uuid, ..), claim)| (claim.since_ms, *uuid));
    Some(successor.map_or(*uuid, |((uuid, ..), _)| uuid).to_owned())
}
