//! Decides which guest may use an address.
//!
//! An address belongs to a network, so isolated networks can reuse it. Within a network the first claim
//! wins. The exception is a stopped guest, whose fixed addresses pass to a running guest of the same pool
//! that has them too, as its restored copy does.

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
    fn foreign_subnets(&self, network: &str) -> impl Iterator<Item = (&String, &IpNet)> {
        let has_subnets = self.vnets.get(network).is_some_and(|subnets| !subnets.is_empty());
        let others = self.vnets.iter().filter(move |(name, _)| has_subnets && *name != network);
        others.flat_map(|(name, subnets)| subnets.iter().map(move |subnet| (name, subnet)))
    }

    fn permits(&self, claims: &AddressClaims, address: IpAddr) -> bool {
        let networks = Vec::from_iter(claims.networks.iter().map(|(_, network)| network));
        networks.iter().all(|network| {
            let mut foreign = self.foreign_subnets(network);
            !foreign.any(|(vnet, subnet)| subnet.contains(&address) && !networks.contains(&vnet))
                && !self.reserved(network).any(|reserved| reserved == address)
        })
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
                if !networks.permits(claims, *address) {
                    continue;
                }
                for (_, network) in &claims.networks {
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

    /// Returns the addresses that a guest has on all of its networks.
    pub fn addresses_of(&self, uuid: &str, claims: &AddressClaims) -> Vec<IpAddr> {
        let mut addresses = Vec::from_iter(claims.addresses.keys().copied());
        addresses.retain(|address| {
            claims.networks.iter().all(|(_, network)| self.holder(network, *address) == Some(uuid))
        });
        addresses
    }

    /// Returns the addresses that only their holders may use on a network.
    pub(crate) fn taken(&self, network: &str) -> Vec<IpNet> {
        let claimed = self.holders.get(network).into_iter().flat_map(BTreeMap::keys).copied();
        let singles = claimed.chain(self.networks.reserved(network)).map(IpNet::from);
        singles.chain(self.networks.foreign_subnets(network).map(|(_, subnet)| *subnet)).collect()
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
            && other_pool == pool
            && other_claim.kind == ClaimKind::Fixed
    });
    let successor = successors.min_by_key(|((uuid, ..), claim)| (claim.since_ms, *uuid));
    Some(successor.map_or(*uuid, |((uuid, ..), _)| uuid).to_owned())
}
