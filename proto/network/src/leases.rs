//! Keeps the nodes of a simple zone from leasing the same address.
//!
//! Each node runs its own DHCP server for the same range, and a guest keeps its address when it migrates.
//! So each node *claims* addresses in a record of its own: those that it has leased, and a few spare
//! ones. It leases only what it has claimed, and reserves the others' leases for their clients. Claiming
//! ahead means that a new lease waits for no other node.
//!
//! If two nodes claim one address, as they can at the same time or in a partition, a lease wins against a
//! spare address, and otherwise the lower node ID wins. A guest of the loser gets another address at its
//! next renewal.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use peerage_crdt::{Edit, Path, Replica};
use peerage_settings::system_record;
use sha2::{Digest, Sha256};

use super::claims::{Claims, ClientId, Leases, SubnetClaims};
use super::cluster::{Cluster, Host};
use super::plan::DhcpRange;

/// The prefix of the records' paths. The node's ID follows.
pub const CLAIM_RECORDS: &str = "@dhcp/";
const FIELD: &str = "claims";

/// The most spare addresses that a node claims in one subnet.
const SPARES_MAX: u128 = 64;

/// Parses the lease file of dnsmasq (`lease_update_file` in its `lease.c`). A line has the expiry, the MAC
/// address or the IAID, the address, the host name, and the client identifier or the DUID.
pub fn parse_leases(file: &str) -> Leases {
    let mut leases = Leases::new();
    for line in file.lines() {
        let [_, mac, address, _, duid] = Vec::from_iter(line.split(' '))[..] else { continue };
        let Ok(address) = address.parse::<IpAddr>() else { continue };
        let client = if address.is_ipv4() { mac } else { duid };
        if let Ok(client) = client.to_owned().try_into() {
            leases.insert(address, client);
        }
    }
    leases
}

/// Returns the claims of all nodes, by node ID.
pub fn read_claims(replica: &Replica) -> BTreeMap<String, Claims> {
    let mut by_node = BTreeMap::new();
    for (path, document) in replica.documents(CLAIM_RECORDS) {
        if let Some(node) = path.as_str().strip_prefix(CLAIM_RECORDS)
            && let Some(claims) = system_record::read(document, FIELD)
        {
            by_node.insert(node.to_owned(), claims);
        }
    }
    by_node
}

/// Returns whether the node `me` claims an address that another node has won, and so must stop
/// offering it.
pub fn has_lost_claim(me: &str, by_node: &BTreeMap<String, Claims>) -> bool {
    for (subnet, own) in by_node.get(me).into_iter().flatten() {
        for (node, claims) in by_node.iter().filter(|(node, _)| *node != me) {
            let Some(theirs) = claims.get(subnet) else { continue };
            let is_lower = node.as_str() < me;
            if own.iter().any(|(address, ours)| wins(theirs.get(address), ours.as_ref(), is_lower))
            {
                return true;
            }
        }
    }
    false
}

/// Returns whether another node's claim on an address wins against this node's. A claim with a client
/// is a lease, and one without is a spare address. `is_lower` says that the other node has the lower ID.
fn wins(theirs: Option<&Option<ClientId>>, ours: Option<&ClientId>, is_lower: bool) -> bool {
    match (theirs, ours) {
        (None, _) | (Some(None), Some(_)) => false,
        (Some(Some(_)), None) => true,
        (Some(None), None) => is_lower,
        (Some(Some(theirs)), Some(ours)) => theirs != ours && is_lower,
    }
}

/// Returns the edit that stores a node's claims.
pub fn claims_edit(node: &str, claims: &Claims) -> (Path, Edit) {
    let path = system_record::path(&format!("{CLAIM_RECORDS}{node}"));
    if claims.is_empty() {
        return system_record::remove(path);
    }
    system_record::set(path, FIELD, claims)
}

/// Returns what this node must claim, given the leases that its servers have.
pub fn next_claims(pools: &BTreeMap<String, Pool>, leases: &BTreeMap<String, Leases>) -> Claims {
    let mut claims = Claims::new();
    for (id, pool) in pools {
        // A subnet that is not in effect keeps what it has.
        let next = match leases.get(id) {
            Some(leases) => Some(pool.next_claims(leases)),
            None => pool.own.clone(),
        };
        claims.extend(next.map(|next| (id.clone(), next)));
    }
    claims
}

/// The DHCP ranges of one subnet, and what its nodes have claimed of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pool {
    ranges: Vec<DhcpRange>,
    gateway: IpAddr,
    me: String,
    /// `None` until this node has looked at its leases.
    own: Option<SubnetClaims>,
    /// The claims of the subnet's other nodes, by node ID.
    others: BTreeMap<String, SubnetClaims>,
}

impl Pool {
    pub(super) fn new<'h>(
        subnet: &str,
        ranges: Vec<DhcpRange>,
        gateway: IpAddr,
        hosts: impl Iterator<Item = &'h Host>,
        cluster: &Cluster,
    ) -> Self {
        let me = cluster.me.id.clone();
        let mut pool = Self { ranges, gateway, me, own: None, others: BTreeMap::new() };
        for host in hosts {
            let mut claims =
                cluster.claims.get(&host.id).and_then(|claims| claims.get(subnet)).cloned();
            if let Some(claims) = &mut claims {
                claims.retain(|address, _| pool.contains(*address));
            }
            if host.id == pool.me {
                pool.own = claims;
            } else {
                pool.others.insert(host.id.clone(), claims.unwrap_or_default());
            }
        }
        pool
    }

    /// Returns the ranges from which this node leases.
    pub(super) fn own_ranges(&self) -> Vec<DhcpRange> {
        if self.others.is_empty() {
            return self.ranges.clone();
        }
        // A narrower range would end the leases that this node has yet to claim.
        let Some(own) = &self.own else {
            return self.ranges.clone();
        };
        let mut ranges: Vec<DhcpRange> = Vec::new();
        for (address, client) in own {
            if self.is_lost(*address, client.as_ref()) {
                continue;
            }
            match ranges.last_mut() {
                Some(last) if to_bits(last.end) + 1 == to_bits(*address) => last.end = *address,
                _ => ranges.push(DhcpRange { start: *address, end: *address }),
            }
        }
        ranges
    }

    /// Returns the leases of the other nodes, except where this node's own lease counts.
    pub(super) fn reservations(&self) -> Leases {
        let mut own_leases = Leases::new();
        for (address, client) in self.own.iter().flatten() {
            if let Some(client) = client
                && !self.is_lost(*address, Some(client))
            {
                own_leases.insert(*address, client.clone());
            }
        }
        let own_clients = BTreeSet::from_iter(own_leases.values());

        let mut reservations = Leases::new();
        for (address, client) in self.others.values().flatten() {
            let Some(client) = client else { continue };
            let is_free = !own_leases.contains_key(address) && !own_clients.contains(client);
            // A guest that has left this node keeps the address after its lease here has expired.
            if is_free || own_leases.get(address) == Some(client) {
                reservations.entry(*address).or_insert_with(|| client.clone());
            }
        }
        reservations
    }

    /// Returns whether this node shares the ranges, and has found no spare address in them.
    pub(super) fn is_exhausted(&self) -> bool {
        let Some(own) = &self.own else { return false };
        let others_have_claims = self.others.values().any(|claims| !claims.is_empty());
        others_have_claims && own.values().all(Option::is_some)
    }

    fn next_claims(&self, leases: &Leases) -> SubnetClaims {
        let mut claims = SubnetClaims::new();
        for (address, client) in leases {
            if self.contains(*address) && !self.is_lost(*address, Some(client)) {
                claims.insert(*address, Some(client.clone()));
            }
        }
        if self.others.is_empty() {
            return claims;
        }

        // Half of the addresses stay unclaimed, for the nodes that need more or join later.
        let hosts = self.others.len() as u128 + 1;
        let spare_count = (self.size() / (2 * hosts)).clamp(1, SPARES_MAX) as usize;
        let wanted = claims.len() + spare_count;
        let held = self.own.iter().flat_map(BTreeMap::keys).copied();
        let held = held.filter(|address| !self.is_lost(*address, None));
        let taken = BTreeSet::from_iter(self.others.values().flat_map(BTreeMap::keys));
        let unclaimed = self.addresses().filter(|address| !taken.contains(address));
        for address in held.chain(unclaimed) {
            if claims.len() == wanted {
                break;
            }
            if address != self.gateway {
                claims.entry(address).or_default();
            }
        }
        claims
    }

    fn is_lost(&self, address: IpAddr, client: Option<&ClientId>) -> bool {
        self.others.iter().any(|(node, claims)| wins(claims.get(&address), client, *node < self.me))
    }

    fn contains(&self, address: IpAddr) -> bool {
        self.ranges.iter().any(|range| (range.start..=range.end).contains(&address))
    }

    fn size(&self) -> u128 {
        self.ranges.iter().map(range_size).fold(0, u128::saturating_add)
    }

    /// Returns all addresses. Each node starts at another one, so concurrent claims rarely overlap.
    fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let digest: [u8; 32] = Sha256::digest(&self.me).into();
        let offset = digest.iter().fold(0_u128, |bits, byte| bits << 8 | u128::from(*byte));
        self.ranges.iter().flat_map(move |range| {
            let start = to_bits(range.start);
            let middle = start + offset % range_size(range);
            let bits = (middle..=to_bits(range.end)).chain(start..middle);
            bits.map(|bits| match range.start {
                IpAddr::V4(_) => Ipv4Addr::from_bits(bits as u32).into(),
                IpAddr::V6(_) => Ipv6Addr::from_bits(bits).into(),
            })
        })
    }
}

fn range_size(range: &DhcpRange) -> u128 {
    to_bits(range.end).saturating_sub(to_bits(range.start)).saturating_add(1)
}

fn to_bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}
