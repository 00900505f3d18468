//! Address book: the known addresses of a node, best first.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use peerage_types::address::Address;

use super::path::Path;
use crate::roster::ADDRESSES_MAX;

/// Maximum number of addresses tried per node: those in the roster, plus some that only its last
/// hello listed.
const ADDRESSES_TRIED_MAX: usize = 2 * ADDRESSES_MAX;

/// The addresses of a node according to the roster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Places {
    /// The node's advertised addresses, best first. Empty for an unknown node.
    pub told: Vec<Address>,
    /// Other addresses at which the node was seen, to be tried last.
    pub seen: Vec<SocketAddr>,
}

impl Places {
    /// Whether the node is known at all.
    pub fn is_known(&self) -> bool {
        !self.told.is_empty()
    }
}

impl From<Vec<Address>> for Places {
    fn from(told: Vec<Address>) -> Self {
        Self { told, seen: Vec::new() }
    }
}

/// All address information that this node has about a peer.
#[derive(Debug, Default)]
pub(super) struct Whereabouts {
    /// The addresses in the peer's last hello, at most [`ADDRESSES_MAX`].
    told: Vec<Address>,
    /// The advertised addresses in the roster when that hello arrived.
    roster_then: Vec<Address>,
    /// The source address of the peer's last inbound direct connection.
    seen: Option<SocketAddr>,
    /// The peer's current addresses at which it has been reached since this agent started.
    proven: BTreeSet<SocketAddr>,
    /// Whether the peer has sent a hello since this agent started.
    pub(super) is_met: bool,
}

impl Whereabouts {
    /// Records a peer's hello and the connection's path. `dialled` is whether this node dialled,
    /// and `known` resolves addresses to their current IP addresses.
    pub(super) fn hear(
        &mut self,
        told: &[Address],
        roster: Places,
        path: Path,
        dialled: bool,
        known: impl Fn(&[Address]) -> Vec<SocketAddr>,
    ) {
        self.is_met = true;
        self.told = told.to_vec();
        self.roster_then.clone_from(&roster.told);
        let addresses = known(&self.addresses(roster));
        self.proven.retain(|proven| addresses.contains(proven));
        if let Path::Direct(address) = path {
            self.proven.insert(address);
            if !dialled {
                self.seen = Some(address);
            }
        }
    }

    /// Returns the peer's addresses, best first, or none if the roster has none (the node is not a
    /// member).
    ///
    /// Those of the last hello precede the roster's until the roster changes. Observed addresses
    /// come last, because they may be NAT mappings: first the one seen by this node, then those
    /// seen by the admitting member.
    pub(super) fn addresses(&self, roster: Places) -> Vec<Address> {
        let Places { told: roster, seen } = roster;
        if roster.is_empty() {
            return roster;
        }
        let (first, second) =
            if roster == self.roster_then { (&self.told, &roster) } else { (&roster, &self.told) };
        let mut addresses = Vec::with_capacity(first.len() + 1);
        let seen = self.seen.iter().chain(&seen).copied().map(Address::Ip);
        for address in first.iter().chain(second).cloned().chain(seen) {
            if addresses.len() < ADDRESSES_TRIED_MAX && !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        addresses
    }

    /// Whether the peer has been reached at any of these addresses since this agent started.
    pub(super) fn is_proven(&self, addresses: &[SocketAddr]) -> bool {
        addresses.iter().any(|address| self.proven.contains(address))
    }
}

/// Returns the addresses that are better than the current path, best first.
///
/// Only the dialler knows which address it reached, so only it looks for a better one. Otherwise
/// the two nodes could move the connection back and forth between their preferred addresses. Both
/// nodes rank a relay below any direct address.
pub(super) fn better_than(
    path: Path,
    dialled: bool,
    mut addresses: Vec<SocketAddr>,
) -> Vec<SocketAddr> {
    match path {
        Path::Through(_) => addresses,
        Path::Direct(_) if !dialled => Vec::new(),
        Path::Direct(address) => {
            if let Some(rank) = addresses.iter().position(|other| *other == address) {
                addresses.truncate(rank);
            }
            addresses
        }
    }
}

#[cfg(test)]
mod tests {
    use peerage_types::id::NodeId;

    use super::*;

    fn at(port: u16) -> SocketAddr {
        ([192, 0, 2, 1], port).into()
    }

    fn on(port: u16) -> Address {
        Address::Ip(at(port))
    }

    fn named() -> Address {
        "pve-1.lan:4747".parse().unwrap()
    }

    fn places(told: &[Address]) -> Places {
        told.to_vec().into()
    }

    /// Resolves addresses. Every host name maps to port 7.
    fn known(addresses: &[Address]) -> Vec<SocketAddr> {
        addresses.iter().map(|address| address.ip().unwrap_or(at(7))).collect()
    }

    #[test]
    fn what_a_node_says_counts_until_the_roster_says_something_new() {
        let mut whereabouts = Whereabouts::default();
        assert_eq!(whereabouts.addresses(places(&[on(1)])), [on(1)]);
        let roster = || places(&[on(1), on(3)]);
        whereabouts.hear(&[named(), on(1)], roster(), Path::Direct(at(9)), false, known);
        assert_eq!(whereabouts.addresses(roster()), [named(), on(1), on(3), on(9)]);
        // The roster was corrected since, so its addresses come first, and those of the hello stay
        // behind them.
        assert_eq!(whereabouts.addresses(places(&[on(4)])), [on(4), named(), on(1), on(9)]);
        // The node is no member any more.
        assert!(whereabouts.addresses(Places::default()).is_empty());
    }

    #[test]
    fn where_a_node_was_seen_is_tried_after_all_that_it_said() {
        let roster = || Places { told: vec![on(1)], seen: vec![at(8)] };
        let mut whereabouts = Whereabouts::default();
        assert_eq!(whereabouts.addresses(roster()), [on(1), on(8)]);
        whereabouts.hear(&[on(2)], roster(), Path::Direct(at(9)), false, known);
        assert_eq!(whereabouts.addresses(roster()), [on(2), on(1), on(9), on(8)]);
    }

    #[test]
    fn an_address_is_proven_while_it_is_one_of_the_nodes() {
        let mut whereabouts = Whereabouts::default();
        let roster = || places(&[on(1), on(2)]);
        whereabouts.hear(&[], roster(), Path::Direct(at(2)), true, known);
        assert!(whereabouts.is_proven(&[at(1), at(2)]) && !whereabouts.is_proven(&[at(1)]));
        whereabouts.hear(&[], roster(), Path::Through(NodeId([1; 32])), true, known);
        assert!(whereabouts.is_proven(&[at(2)]));
        whereabouts.hear(&[], places(&[on(1)]), Path::Direct(at(1)), true, known);
        assert!(!whereabouts.is_proven(&[at(2)]) && whereabouts.is_proven(&[at(1)]));
        whereabouts.hear(&[named()], places(&[on(1)]), Path::Direct(at(7)), true, known);
        whereabouts.hear(&[named()], places(&[on(1)]), Path::Direct(at(1)), true, known);
        assert!(whereabouts.is_proven(&[at(7)]), "its name leads there");
    }

    #[test]
    fn better_is_what_stands_before_the_path_in_use() {
        let all = || vec![at(1), at(2), at(3)];
        let direct = |port| Path::Direct(at(port));
        assert_eq!(better_than(direct(3), true, all()), [at(1), at(2)]);
        assert!(better_than(direct(1), true, all()).is_empty());
        // An address that the node no longer has.
        assert_eq!(better_than(direct(7), true, all()), all());
        // The node that did not dial looks for nothing better.
        assert!(better_than(direct(3), false, all()).is_empty());
        for dialled in [true, false] {
            assert_eq!(better_than(Path::Through(NodeId([1; 32])), dialled, all()), all());
        }
    }
}
