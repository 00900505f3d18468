//! Asks the kernel how it would reach an address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use rustix::net::sockopt::{ip_mtu, ipv6_mtu};

/// The port to which the socket is connected. Routes do not depend on it.
const DISCARD_PORT: u16 = 9;

/// The kernel's choice for one destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RouteInfo {
    /// The source address.
    pub source: IpAddr,
    /// The MTU of the route, or of the path if the kernel has learned a lower one.
    pub mtu: u32,
}

/// Returns the route to `address`, or `None` if there is none. Sends no packet.
pub fn route_to(address: IpAddr) -> Option<RouteInfo> {
    let any: IpAddr =
        if address.is_ipv6() { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((address, DISCARD_PORT)).ok()?;
    let mtu = if address.is_ipv6() { ipv6_mtu(&socket) } else { ip_mtu(&socket) };
    Some(RouteInfo { source: socket.local_addr().ok()?.ip(), mtu: mtu.ok()? })
}
