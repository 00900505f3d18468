//! Finds out which gateways and members answer.
//!
//! An address answers if it replies to an ICMP echo request or, since many routers drop those, to the
//! ARP or neighbour solicitation that the request causes.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, SocketAddrV6, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use rustix::net::{AddressFamily, Protocol, SocketFlags, SocketType, ipproto, socket_with};
use serde::Deserialize;
use socket2::SockRef;

use crate::Obstacle;
use crate::command::query_ip;
use crate::devices::{Device, Network, device_towards};

const MEMBERS_MAX: usize = 8;

/// The kernel waits five seconds before it verifies a stale neighbour entry.
const ROUNDS_MAX: usize = 28;

/// The number of rounds after which silent addresses are given up, if another has answered.
const ROUNDS_MIN: usize = 4;
const ROUND_TIME: Duration = Duration::from_millis(250);

/// Echo requests without data (RFC 792, RFC 4443). The kernel computes the checksum of the second.
const ECHO_REQUEST_V4: [u8; 8] = [8, 0, 0xf7, 0xff, 0, 0, 0, 0];
const ECHO_REQUEST_V6: [u8; 8] = [128, 0, 0, 0, 0, 0, 0, 0];
const ECHO_REPLY_V4: u8 = 0;
const ECHO_REPLY_V6: u8 = 129;

#[derive(Deserialize)]
struct Neighbour {
    dst: Option<IpAddr>,
}

/// Returns the gateways and members that answer through `interface`, of which there is at least one.
pub(crate) fn find_peers(
    network: &Network,
    interface: &Device,
    members: &[IpAddr],
) -> Result<BTreeSet<IpAddr>, Obstacle> {
    let routes = network.default_routes().into_iter().filter(|route| route.dev == interface.name);
    let mut targets = BTreeSet::from_iter(routes.filter_map(|route| route.gateway));
    let members = members.iter().map(IpAddr::to_canonical).filter(|ip| {
        !interface.has_address(*ip) && device_towards(*ip).as_ref() == Some(&interface.name)
    });
    targets.extend(members.take(MEMBERS_MAX));

    let mut answering = BTreeSet::new();
    for round in 0..ROUNDS_MAX {
        let has_enough_answers = round >= ROUNDS_MIN && !answering.is_empty();
        if answering == targets || has_enough_answers {
            break;
        }
        answering.extend(probe(interface, &targets));
    }
    if answering.is_empty() {
        return Err(Obstacle::NoAnswer { card: interface.name.clone() });
    }
    Ok(answering)
}

fn open_socket(interface: &Device, family: AddressFamily, protocol: Protocol) -> Option<UdpSocket> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(family, SocketType::RAW, flags, Some(protocol)).ok()?;
    // An answer through a second card says nothing about this interface.
    SockRef::from(&socket).bind_device(Some(interface.name.as_bytes())).ok()?;
    // `UdpSocket` only supplies `send_to` and `recv_from`.
    Some(UdpSocket::from(socket))
}

/// Sends one request to each target through the interface, and returns those that answer in time.
pub(crate) fn probe(interface: &Device, targets: &BTreeSet<IpAddr>) -> BTreeSet<IpAddr> {
    let ipv4 = open_socket(interface, AddressFamily::INET, ipproto::ICMP);
    let ipv6 = open_socket(interface, AddressFamily::INET6, ipproto::ICMPV6);

    for target in targets {
        let (socket, request, address) = match *target {
            IpAddr::V4(ip) => (&ipv4, ECHO_REQUEST_V4, SocketAddr::from((ip, 0))),
            IpAddr::V6(ip) => {
                let scope = if ip.is_unicast_link_local() { interface.index } else { 0 };
                (&ipv6, ECHO_REQUEST_V6, SocketAddrV6::new(ip, 0, 0, scope).into())
            }
        };
        if let Some(socket) = socket {
            // A target without a route is one that does not answer.
            let _ = socket.send_to(&request, address);
        }
    }
    thread::sleep(ROUND_TIME);

    let mut answering = BTreeSet::from_iter([ipv4, ipv6].iter().flatten().flat_map(read_replies));
    let query = ["neighbour", "show", "dev", &interface.name, "nud", "reachable"];
    let neighbours: Vec<Neighbour> = query_ip(&query).unwrap_or_default();
    answering.extend(neighbours.iter().filter_map(|neighbour| neighbour.dst));
    &answering & targets
}

fn read_replies(socket: &UdpSocket) -> BTreeSet<IpAddr> {
    let deadline = Instant::now() + ROUND_TIME;
    let mut senders = BTreeSet::new();
    let mut packet = [0; 128];
    while Instant::now() < deadline
        && let Ok((length, sender)) = socket.recv_from(&mut packet)
    {
        // Only an IPv4 socket delivers the IP header. Its IHL field counts 4-byte words.
        let (header_len, reply_type) = match sender {
            SocketAddr::V4(_) => (usize::from(packet[0] & 0x0f) * 4, ECHO_REPLY_V4),
            SocketAddr::V6(_) => (0, ECHO_REPLY_V6),
        };
        if packet[..length].get(header_len) == Some(&reply_type) {
            senders.insert(sender.ip());
        }
    }
    senders
}
