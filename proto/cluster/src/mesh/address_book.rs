//! Address book: the known addresses of a node, best first.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use peerage_types::address::Address;

use super::path::Path;
use crate::roster::ADDRESSES_MAX;

/// Maximum number of addresses tried per node. It allows for those in the roster plus those that
/// the node listed only in its last handshake message.
const ADDRESSES_TRIED_MAX: usize = 2 * ADDRESSES_MAX;

/// The addresses of a node according to the roster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RosterAddrs {
    /// The node's advertised addresses, best first. Empty for an unknown node.
    pub advertised: Vec<Address>,
    /// Other addresses at which the node was seen, to be tried last.
    pub seen: Vec<SocketAddr>,
}

impl RosterAddrs {
    /// Returns whether the roster has any address for the node.
    pub fn is_known(&self) -> bool {
        !self.advertised.is_empty()
    }
}

impl From<Vec<Address>> for RosterAddrs {
    fn from(advertised: Vec<Address>) -> Self {
        Self { advertised, seen: Vec::new() }
    }
}

/// All address information that this node has about a peer.
#[derive(Debug, Default)]
pub(super) struct PeerAddrs {
    /// The addresses that the peer listed in its last hello (handshake message), at most
    /// [`ADDRESSES_MAX`].
    advertised: Vec<Address>,
    /// The peer's addresses in the roster at the time of its last hello (handshake message). Used
    /// to detect that the roster has changed since.
    roster_at_hello: Vec<Address>,
    /// The source address of the peer's last inbound direct connection.
    observed: Option<SocketAddr>,
    /// The peer's current addresses at which it has been reached since this agent started.
    reached: BTreeSet<SocketAddr>,
    /// Whether the peer has completed a handshake since this agent started.
    pub(super) has_sent_hello: bool,
}

impl PeerAddrs {
    /// Records the addresses in a peer's hello (handshake message) and the connection's path.
    /// `dialled` is whether this node opened the connection. The callback resolves addresses to
    /// their current IP addresses.
    pub(super) fn record_hello(
        &mut self,
        advertised: &[Address],
        roster: RosterAddrs,
        path: Path,
        dialled: bool,
        resolve_ips: impl Fn(&[Address]) -> Vec<SocketAddr>,
    ) {
        self.has_sent_hello = true;
        self.advertised = advertised.to_vec();
        self.roster_at_hello.clone_from(&roster.advertised);
        let addresses = resolve_ips(&self.addresses_by_preference(roster));
        self.reached.retain(|proven| addresses.contains(proven));
        if let Path::Direct(address) = path {
            self.reached.insert(address);
            if !dialled {
                self.observed = Some(address);
            }
        }
    }

    /// Returns the peer's addresses, best first. Returns none if the roster has none, because the
    /// node is then not a member.
    ///
    /// The addresses from the peer's last handshake come before those in the roster, unless the
    /// roster has changed since. Observed source addresses come last, because they might be NAT
    /// mappings: first the one seen by this node, then those seen by the member that admitted the
    /// peer.
    pub(super) fn addresses_by_preference(&self, roster: RosterAddrs) -> Vec<Address> {
        let RosterAddrs { advertised: in_roster, seen } = roster;
        if in_roster.is_empty() {
            return Vec::new();
        }
        let (first, second) = if in_roster == self.roster_at_hello {
            (&self.advertised, &in_roster)
        } else {
            (&in_roster, &self.advertised)
        };
        let mut addresses = Vec::with_capacity(first.len() + 1);
        let observed = self.observed.iter().chain(&seen).copied().map(Address::Ip);
        for address in first.iter().chain(second).cloned().chain(observed) {
            if addresses.len() < ADDRESSES_TRIED_MAX && !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        addresses
    }

    /// Returns whether the peer has been reached at any of these addresses since this agent
    /// started.
    pub(super) fn was_reached_at_any(&self, addresses: &[SocketAddr]) -> bool {
        addresses.iter().any(|address| self.reached.contains(address))
    }
}

/// Returns the addresses that are better than the current path, best first.
///
/// Only the dialler knows which address it reached, so only it looks for a better one. Otherwise
/// the two nodes could move the connection back and forth between their preferred addresses. Both
/// nodes rank a relay below any direct address.
pub(super) fn addresses_better_than_path(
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

    fn socket_addr_with_port(port: u16) -> SocketAddr {
        ([192, 0, 2, 1], port).into()
    }

    fn address_with_port(port: u16) -> Address {
        Address::Ip(socket_addr_with_port(port))
    }

    fn dns_address() -> Address {
        "pve-1.lan:4747".parse().unwrap()
    }

    fn roster_with_ports(ports: &[u16]) -> RosterAddrs {
        Vec::from_iter(ports.iter().copied().map(address_with_port)).into()
    }

    /// Resolves addresses. Every host name maps to port 7.
    fn resolve_addresses(addresses: &[Address]) -> Vec<SocketAddr> {
        addresses.iter().map(|address| address.ip().unwrap_or(socket_addr_with_port(7))).collect()
    }

    /// Records a hello on a direct connection that this node dialled to `port`.
    fn hello_after_dial(
        addrs: &mut PeerAddrs,
        advertised: &[Address],
        roster: RosterAddrs,
        port: u16,
    ) {
        let path = Path::Direct(socket_addr_with_port(port));
        addrs.record_hello(advertised, roster, path, true, resolve_addresses);
    }

    #[test]
    fn handshake_addresses_come_first_until_roster_changes() {
        let mut addrs = PeerAddrs::default();
        assert_eq!(addrs.addresses_by_preference(roster_with_ports(&[1])), [address_with_port(1)]);
        let roster = || roster_with_ports(&[1, 3]);
        addrs.record_hello(
            &[dns_address(), address_with_port(1)],
            roster(),
            Path::Direct(socket_addr_with_port(9)),
            false,
            resolve_addresses,
        );
        assert_eq!(
            addrs.addresses_by_preference(roster()),
            [dns_address(), address_with_port(1), address_with_port(3), address_with_port(9)]
        );
        // The roster has changed since the handshake, so its addresses now come before those from
        // the handshake.
        assert_eq!(
            addrs.addresses_by_preference(roster_with_ports(&[4])),
            [address_with_port(4), dns_address(), address_with_port(1), address_with_port(9)]
        );
        // A node without addresses in the roster is no longer a member, and is not dialed.
        assert!(addrs.addresses_by_preference(RosterAddrs::default()).is_empty());
    }

    #[test]
    fn observed_addresses_are_tried_last() {
        let roster = || RosterAddrs {
            advertised: vec![address_with_port(1)],
            seen: vec![socket_addr_with_port(8)],
        };
        let mut addrs = PeerAddrs::default();
        assert_eq!(addrs.addresses_by_preference(roster()), [1, 8].map(address_with_port));
        addrs.record_hello(
            &[address_with_port(2)],
            roster(),
            Path::Direct(socket_addr_with_port(9)),
            false,
            resolve_addresses,
        );
        assert_eq!(addrs.addresses_by_preference(roster()), [2, 1, 9, 8].map(address_with_port));
    }

    #[test]
    fn address_counts_as_reached_only_while_it_is_listed() {
        let mut addrs = PeerAddrs::default();
        let roster = || roster_with_ports(&[1, 2]);
        hello_after_dial(&mut addrs, &[], roster(), 2);
        assert!(
            addrs.was_reached_at_any(&[socket_addr_with_port(1), socket_addr_with_port(2)])
                && !addrs.was_reached_at_any(&[socket_addr_with_port(1)])
        );
        addrs.record_hello(&[], roster(), Path::Through(NodeId([1; 32])), true, resolve_addresses);
        assert!(addrs.was_reached_at_any(&[socket_addr_with_port(2)]));
        hello_after_dial(&mut addrs, &[], roster_with_ports(&[1]), 1);
        assert!(
            !addrs.was_reached_at_any(&[socket_addr_with_port(2)])
                && addrs.was_reached_at_any(&[socket_addr_with_port(1)])
        );
        hello_after_dial(&mut addrs, &[dns_address()], roster_with_ports(&[1]), 7);
        hello_after_dial(&mut addrs, &[dns_address()], roster_with_ports(&[1]), 1);
        assert!(addrs.was_reached_at_any(&[socket_addr_with_port(7)]), "its name leads there");
    }

    #[test]
    fn better_addresses_rank_above_the_current_path() {
        let all = || [1, 2, 3].map(socket_addr_with_port).to_vec();
        let direct = |port| Path::Direct(socket_addr_with_port(port));
        assert_eq!(
            addresses_better_than_path(direct(3), true, all()),
            [socket_addr_with_port(1), socket_addr_with_port(2)]
        );
        assert!(addresses_better_than_path(direct(1), true, all()).is_empty());
        // If the current address is no longer listed, every listed address is better.
        assert_eq!(addresses_better_than_path(direct(7), true, all()), all());
        // Only the node that opened a direct connection looks for a better address.
        assert!(addresses_better_than_path(direct(3), false, all()).is_empty());
        for dialled in [true, false] {
            assert_eq!(
                addresses_better_than_path(Path::Through(NodeId([1; 32])), dialled, all()),
                all()
            );
        }
    }
}
