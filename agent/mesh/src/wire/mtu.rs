//! Diagnoses a path MTU that is too small for QUIC, and detects routes with jumbo frames.
//!
//! QUIC Initial packets carry at least 1,200 bytes of UDP payload and must not be fragmented (RFC
//! 9000, section 14). A path with a smaller MTU, such as nested tunnels, drops all of them, so the
//! host appears silent although ping works. The kernel knows the limit from the interface MTU and
//! from path MTU discovery (RFC 1191, RFC 8201).

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use peerage_types::links::canonical;
use rustix::net::sockopt::{ip_mtu, ipv6_mtu};

/// Minimum UDP payload of a QUIC Initial packet.
const PAYLOAD_BYTES: u32 = 1200;

/// UDP and IP header sizes.
const UDP_BYTES: u32 = 8;
const IPV4_BYTES: u32 = 20;
const IPV6_BYTES: u32 = 40;

/// The MTU of Ethernet without jumbo frames.
const ETHERNET_MTU: u32 = 1500;

/// Maximum UDP payload of a bulk connection. quinn sends up to ten packets in one system call,
/// which Linux rejects beyond 64 KiB.
pub(crate) const JUMBO_PAYLOAD_BYTES: u16 = 6500;

/// Returns the largest UDP payload to probe for, if the route to `address` has jumbo frames. Sends
/// no packets.
pub(super) fn jumbo_payload_bytes(address: SocketAddr) -> Option<u16> {
    let mtu = path_mtu(canonical(address)).ok()?;
    if mtu <= ETHERNET_MTU {
        return None;
    }
    let payload = mtu - IPV6_BYTES - UDP_BYTES;
    u16::try_from(payload.min(JUMBO_PAYLOAD_BYTES.into())).ok()
}

/// Returns an explanation with advice if the known path MTU to `address` is too small for QUIC.
/// Sends no packets.
pub fn small_mtu_hint(address: SocketAddr) -> Option<String> {
    small_mtu_problem(address).map(|problem| {
        format!("{problem}: raise the MTU of the link or tunnel, or use another address")
    })
}

/// Describes the path MTU to `address` if the kernel knows it to be too small for QUIC. Sends no
/// packets.
pub fn small_mtu_problem(address: SocketAddr) -> Option<String> {
    let address = canonical(address);
    let header = if address.is_ipv4() { IPV4_BYTES } else { IPV6_BYTES };
    describe_small_mtu(path_mtu(address).ok()?, PAYLOAD_BYTES + UDP_BYTES + header)
}

fn describe_small_mtu(mtu: u32, needed: u32) -> Option<String> {
    (mtu < needed).then(|| format!("the path has an MTU of {mtu} bytes, but QUIC needs {needed}"))
}

/// Returns the kernel's path MTU to `address`, including headers.
fn path_mtu(address: SocketAddr) -> io::Result<u32> {
    let any: IpAddr = match address {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(address)?;
    Ok(if address.is_ipv4() { ip_mtu(&socket)? } else { ipv6_mtu(&socket)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mtu_below_the_quic_minimum_is_reported() {
        assert_eq!(describe_small_mtu(1228, 1228), None);
        assert!(
            describe_small_mtu(1227, 1228).unwrap().contains("1227 bytes, but QUIC needs 1228")
        );
    }

    #[test]
    fn loopback_mtu_suffices_for_plain_and_mapped_ipv4() {
        for address in ["127.0.0.1:9", "[::ffff:127.0.0.1]:9"] {
            let address = address.parse().unwrap();
            assert!(path_mtu(canonical(address)).unwrap() > 1228);
            assert_eq!(small_mtu_hint(address), None);
        }
    }
}
