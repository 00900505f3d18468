//! This host's interface addresses, in the order in which other hosts should try them.
//!
//! Private addresses come before global ones: the hosts of a cluster are usually close together,
//! and traffic that leaves the site crosses firewalls and costs money. Next come tunnels, shared
//! address space (RFC 6598), and temporary or deprecated IPv6 addresses (RFC 4941). Guest-only
//! bridges come last. Within a rank, IPv4 comes first, then the older interface. A peer that cannot
//! reach the private network loses a fraction of a second on its first dial.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use peerage_swim::isolation::{Network, NetworkCard};
use peerage_types::links::{ADDRESSES_MAX, is_reserved};

use super::guests::query_guest_interfaces;

/// Name prefixes of interfaces that serve only local guests. Many hosts use the same addresses on
/// them.
const GUEST_INTERFACE_PREFIXES: [&str; 14] = [
    "docker",
    "virbr",
    "lxcbr",
    "lxdbr",
    "incusbr",
    "podman",
    "cni",
    "nerdctl",
    "kube-",
    "nodelocaldns",
    "flannel",
    "cilium",
    "vxlan.calico",
    "tunl",
];

/// Name pattern of Docker bridges: the prefix and the number of hex digits.
const DOCKER_BRIDGE: (&str, usize) = ("br-", 12);

/// The file in which Linux lists the flags of each IPv6 address.
const IPV6_TABLE: &str = "/proc/net/if_inet6";

/// IPv6 address flags (`linux/if_addr.h`).
const TEMPORARY: u8 = 0x01;
const DUPLICATE: u8 = 0x08;
const DEPRECATED: u8 = 0x20;
const TENTATIVE: u8 = 0x40;

/// An address of an interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostAddress {
    /// The address.
    pub ip: IpAddr,
    /// The name of its interface.
    pub interface: String,
    /// The interface index. Newer interfaces have higher indexes.
    index: u32,
    /// Whether the interface is point-to-point.
    tunnel: bool,
    /// Whether the interface is a bridge whose only ports lead to local VMs or containers.
    is_guest_bridge: bool,
    /// The address flags from [`IPV6_TABLE`].
    flags: u8,
    /// Whether the interface is up and has a carrier.
    is_up: bool,
}

/// Returns at most [`ADDRESSES_MAX`] addresses that are likely to be reachable from other hosts,
/// best first. Empty if the host has only loopback.
pub fn host_addresses() -> Vec<HostAddress> {
    let ipv6_flags = parse_ipv6_flags(&fs::read_to_string(IPV6_TABLE).unwrap_or_default());
    filter_and_sort_addresses(list_addresses(&ipv6_flags).unwrap_or_default().into_iter())
}

/// Returns the source addresses of this host's default routes, IPv4 first. Empty if there is no
/// default route. Sends no packets.
pub fn default_route_addresses() -> Vec<IpAddr> {
    // The destinations are documentation addresses (RFC 5737, RFC 3849), so only the default route
    // matches them.
    let v4 =
        source_address(Ipv4Addr::UNSPECIFIED.into(), (Ipv4Addr::new(203, 0, 113, 1), 9).into());
    let documentation = Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0xffff, 0, 0, 0, 1);
    let v6 = source_address(Ipv6Addr::UNSPECIFIED.into(), (documentation, 9).into());
    [v4, v6].into_iter().flatten().filter(|ip| !ip.is_loopback()).collect()
}

/// Returns the source address that the kernel picks for `destination`. Sends nothing.
fn source_address(any: IpAddr, destination: SocketAddr) -> io::Result<IpAddr> {
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(destination)?;
    Ok(socket.local_addr()?.ip())
}

/// Returns the link state of the interfaces that have an externally reachable address.
pub fn host_network() -> Network {
    // The IPv6 address flags are left out. A NIC without a carrier has only tentative addresses,
    // and would otherwise be missing from the result.
    let Ok(addresses) = list_addresses(&BTreeMap::new()) else { return Network::Unknown };
    network_state_from_addresses(addresses)
}

fn network_state_from_addresses(addresses: Vec<HostAddress>) -> Network {
    let mut cards: Vec<NetworkCard> = filter_and_sort_addresses(addresses.into_iter())
        .into_iter()
        .map(|address| NetworkCard { name: address.interface, is_up: address.is_up })
        .collect();
    cards.sort();
    cards.dedup();
    if cards.is_empty() { Network::Gone } else { Network::Cards(cards) }
}

fn list_addresses(ipv6_flags: &BTreeMap<IpAddr, u8>) -> io::Result<Vec<HostAddress>> {
    let for_guests = query_guest_interfaces().unwrap_or_default();
    // A vnet's gateway address is on other nodes too, and its tunnel runs over this host's links.
    let mut interfaces = if_addrs::get_if_addrs()?;
    interfaces.retain(|interface| {
        interface.index.is_none_or(|index| !for_guests.of_vnets.contains(&index))
    });

    let addresses = interfaces.into_iter().map(|interface| HostAddress {
        ip: interface.ip().to_canonical(),
        is_guest_bridge: interface
            .index
            .is_some_and(|index| for_guests.guest_only_bridges.contains(&index)),
        index: interface.index.unwrap_or(u32::MAX),
        tunnel: interface.is_p2p(),
        flags: ipv6_flags.get(&interface.ip()).copied().unwrap_or(0),
        is_up: interface.is_oper_up(),
        interface: interface.name,
    });
    Ok(addresses.collect())
}

fn filter_and_sort_addresses(addresses: impl Iterator<Item = HostAddress>) -> Vec<HostAddress> {
    let mut reachable: Vec<_> = addresses.filter(is_reachable_from_other_hosts).collect();
    // Addresses on container and VM bridges are dropped only if the host has another address.
    // Otherwise the host is probably a guest itself and needs them.
    if reachable.iter().any(|address| !is_guest_interface(&address.interface)) {
        reachable.retain(|address| !is_guest_interface(&address.interface));
    }
    reachable.sort_by_key(|address| {
        (address_rank(address), address.ip.is_ipv6(), address.index, address.ip)
    });
    let mut seen = BTreeSet::new();
    reachable.retain(|address| seen.insert(address.ip));
    reachable.truncate(ADDRESSES_MAX);
    reachable
}

fn is_reachable_from_other_hosts(address: &HostAddress) -> bool {
    let usable = address.flags & (DUPLICATE | TENTATIVE) == 0;
    match address.ip {
        IpAddr::V4(ip) => {
            !ip.is_loopback()
                && !ip.is_link_local()
                && !ip.is_unspecified()
                && !is_reserved(ip.into())
        }
        IpAddr::V6(ip) => {
            !ip.is_loopback() && !ip.is_unicast_link_local() && !ip.is_unspecified() && usable
        }
    }
}

fn is_guest_interface(interface: &str) -> bool {
    let (docker_prefix, digits) = DOCKER_BRIDGE;
    GUEST_INTERFACE_PREFIXES.iter().any(|prefix| interface.starts_with(prefix))
        || interface
            .strip_prefix(docker_prefix)
            .is_some_and(|id| id.len() == digits && id.chars().all(|c| c.is_ascii_hexdigit()))
}

/// Returns the preference rank of an address. Lower is better.
fn address_rank(address: &HostAddress) -> u8 {
    match address.ip {
        _ if address.is_guest_bridge => 4,
        IpAddr::V6(_) if address.flags & (TEMPORARY | DEPRECATED) != 0 => 3,
        _ if address.tunnel => 2,
        // The shared address space, 100.64.0.0/10 (RFC 6598).
        IpAddr::V4(ip) if matches!(ip.octets(), [100, 64..=127, ..]) => 2,
        IpAddr::V4(ip) if ip.is_private() => 0,
        IpAddr::V6(ip) if ip.is_unique_local() => 0,
        _ => 1,
    }
}

/// Parses the IPv6 flags from the table. The columns are address, interface, prefix, scope, flags
/// and name; all but the last are hexadecimal. Malformed lines are skipped.
fn parse_ipv6_flags(table: &str) -> BTreeMap<IpAddr, u8> {
    table.lines().filter_map(parse_ipv6_flags_line).collect()
}

fn parse_ipv6_flags_line(line: &str) -> Option<(IpAddr, u8)> {
    let mut words = line.split_ascii_whitespace();
    let ip = u128::from_str_radix(words.next()?, 16).ok()?;
    let ipv6_flags = u8::from_str_radix(words.nth(3)?, 16).ok()?;
    Some((IpAddr::from(Ipv6Addr::from_bits(ip)), ipv6_flags))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test_address(ip: &str, interface: &str, index: u32) -> HostAddress {
        let ip = ip.parse().unwrap();
        let interface = interface.into();
        let tunnel = false;
        let of_guests = false;
        let ipv6_flags = 0;
        HostAddress {
            ip,
            interface,
            index,
            tunnel,
            is_guest_bridge: of_guests,
            flags: ipv6_flags,
            is_up: true,
        }
    }

    fn ranked_ip_strings(addresses: Vec<HostAddress>) -> Vec<String> {
        filter_and_sort_addresses(addresses.into_iter())
            .iter()
            .map(|address| address.ip.to_string())
            .collect()
    }

    #[test]
    fn private_ranks_before_global_before_tunnel() {
        let tunnel = HostAddress { tunnel: true, ..test_address("10.99.0.1", "wg0", 5) };
        let addresses = vec![
            tunnel,
            test_address("100.64.0.9", "cg0", 6),
            test_address("2001:db8::7", "eth0", 2),
            test_address("192.0.2.7", "eth0", 2),
            test_address("fd00::7", "eth1", 3),
            test_address("10.0.1.7", "eth2", 4),
            test_address("192.168.1.7", "eth1", 3),
        ];
        let expected = [
            "192.168.1.7",
            "10.0.1.7",
            "fd00::7",
            "192.0.2.7",
            "2001:db8::7",
            "10.99.0.1",
            "100.64.0.9",
        ];
        let mut turned = addresses.clone();
        turned.reverse();
        assert_eq!(ranked_ip_strings(addresses), expected);
        assert_eq!(ranked_ip_strings(turned), expected, "the kernel's order does not matter");
    }

    #[test]
    fn unreachable_addresses_are_excluded() {
        let tentative = HostAddress { flags: TENTATIVE, ..test_address("fd00::8", "eth0", 2) };
        let addresses = vec![
            test_address("127.0.0.1", "lo", 1),
            test_address("::1", "lo", 1),
            test_address("169.254.7.7", "eth0", 2),
            test_address("fe80::7", "eth0", 2),
            tentative,
            test_address("172.17.0.1", "docker0", 3),
            test_address("172.18.0.1", "br-0123456789ab", 4),
            test_address("192.168.122.1", "virbr0", 5),
            test_address("10.0.0.7", "br-lan", 6),
            test_address("10.0.0.8", "vmbr0", 7),
        ];
        assert_eq!(ranked_ip_strings(addresses), ["10.0.0.7", "10.0.0.8"]);
    }

    /// Twenty guest bridges must not push the real network address out of the truncated list.
    #[test]
    fn guest_bridges_rank_last_regardless_of_name() {
        let bridges = (1..=20).map(|n| HostAddress {
            is_guest_bridge: true,
            ..test_address(&format!("10.10.{n}.1"), &format!("lan{n}"), n)
        });
        let addresses = bridges.chain([test_address("192.0.2.9", "eth9", 42)]).collect();
        let ranked = ranked_ip_strings(addresses);
        assert_eq!((ranked.len(), ranked[0].as_str()), (ADDRESSES_MAX, "192.0.2.9"));
        assert_eq!(ranked[1], "10.10.1.1");
    }

    #[test]
    fn guest_network_address_is_used_as_a_last_resort() {
        let addresses =
            vec![test_address("127.0.0.1", "lo", 1), test_address("172.17.0.2", "docker0", 3)];
        assert_eq!(ranked_ip_strings(addresses), ["172.17.0.2"]);
    }

    #[test]
    fn temporary_and_deprecated_ipv6_rank_last() {
        let table = "\
fd0000000000000000000000000000aa 02 40 00 01 eth0
fd000000000000000000000000000001 02 40 00 80 eth0
fd0000000000000000000000000000bb 02 40 00 20 eth0
nonsense
";
        let ipv6_flags = parse_ipv6_flags(table);
        let addresses = ["fd00::aa", "fd00::bb", "fd00::1", "2001:db8::7"].map(|ip| {
            let address = test_address(ip, "eth0", 2);
            HostAddress { flags: ipv6_flags.get(&address.ip).copied().unwrap_or(0), ..address }
        });
        assert_eq!(
            ranked_ip_strings(addresses.into()),
            ["fd00::1", "2001:db8::7", "fd00::aa", "fd00::bb"]
        );
    }

    #[test]
    fn truncation_keeps_the_best_addresses() {
        let many = (1..=40).map(|n| test_address(&format!("192.0.2.{n}"), "eth0", 2));
        let addresses = many.chain([test_address("10.0.0.1", "eth1", 3)]).collect();
        let ranked = ranked_ip_strings(addresses);
        assert_eq!((ranked.len(), ranked[0].as_str()), (ADDRESSES_MAX, "10.0.0.1"));
    }

    #[test]
    fn network_state_lists_nics_with_usable_addresses() {
        let pulled = HostAddress { is_up: false, ..test_address("10.0.0.7", "eth0", 2) };
        let both = HostAddress { is_up: false, ..test_address("fd00::7", "eth0", 2) };
        let addresses = vec![pulled, both, test_address("10.0.1.7", "eth1", 3)];
        let cards = vec![
            NetworkCard { name: "eth0".into(), is_up: false },
            NetworkCard { name: "eth1".into(), is_up: true },
        ];
        assert_eq!(network_state_from_addresses(addresses), Network::Cards(cards));
        let alone = vec![test_address("127.0.0.1", "lo", 1), test_address("fe80::7", "eth0", 2)];
        assert_eq!(network_state_from_addresses(alone), Network::Gone);
    }

    #[test]
    fn host_addresses_are_reachable_and_name_an_interface() {
        let addresses = host_addresses();
        assert!(
            addresses
                .iter()
                .all(|address| is_reachable_from_other_hosts(address)
                    && !address.interface.is_empty())
        );
    }
}
