//! The addresses and blocked paths of the simulated network.
//!
//! turmoil gives a host one address, and its cost grows with the cube of the number of hosts.
//! Aliases let one host be multihomed, or stand for hundreds of attackers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

#[derive(Debug, Default)]
pub(crate) struct Routes {
    /// The primary address of each alias's host.
    owners: BTreeMap<Ipv4Addr, Ipv4Addr>,
    /// Paths that drop all packets, as (source, destination).
    blocked: BTreeSet<(Ipv4Addr, Ipv4Addr)>,
}

impl Routes {
    /// Gives `host` another address. An agent advertises it from its next start.
    pub(crate) fn add_alias(&mut self, host: Ipv4Addr, alias: Ipv4Addr) {
        self.owners.insert(alias, host);
    }

    pub(crate) fn aliases(&self, host: Ipv4Addr) -> impl Iterator<Item = Ipv4Addr> {
        self.owners.iter().filter(move |(_, owner)| **owner == host).map(|(alias, _)| *alias)
    }

    /// Returns the primary address of the host that has `address`.
    pub(crate) fn owner(&self, address: IpAddr) -> IpAddr {
        let IpAddr::V4(alias) = address else { return address };
        self.owners.get(&alias).map_or(address, |owner| (*owner).into())
    }

    /// Selects a source address: an alias in the destination's /16, or else the primary address.
    pub(crate) fn source(&self, host: Ipv4Addr, to: IpAddr) -> Ipv4Addr {
        let IpAddr::V4(to) = to else { return host };
        self.aliases(host).find(|alias| alias.to_bits() >> 16 == to.to_bits() >> 16).unwrap_or(host)
    }

    /// Blocks a path in one direction.
    pub(crate) fn block(&mut self, from: Ipv4Addr, to: Ipv4Addr) {
        self.blocked.insert((from, to));
    }

    pub(crate) fn unblock_all(&mut self) {
        self.blocked.clear();
    }

    pub(crate) fn is_blocked(&self, from: Ipv4Addr, to: IpAddr) -> bool {
        matches!(to, IpAddr::V4(to) if self.blocked.contains(&(from, to)))
    }
}
