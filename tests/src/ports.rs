//! Port reservations that survive an agent's restart.
//!
//! An ephemeral port is freed as soon as its agent exits, and another test's agent may take it
//! before the restart. Agents therefore listen below the ephemeral range, and tests coordinate
//! through locks.

use std::fs;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Ports below Linux's default ephemeral range (`net.ipv4.ip_local_port_range`), which starts at
/// 32,768.
const PORTS: Range<u16> = 10_000..32_768;

/// Two consecutive ports, for an agent's mesh and web UI. No other test on this host gets them
/// until this is dropped.
#[derive(Debug)]
pub struct ReservedPorts {
    port: u16,
    /// An abstract socket name used as a lock. It is released when the process exits.
    _lock: UnixDatagram,
}

impl ReservedPorts {
    /// Reserves two unused ports.
    ///
    /// # Panics
    /// If nearly all ports are taken.
    pub fn reserve_any() -> Self {
        (0..1_000)
            .find_map(|_| Self::try_reserve(rand::random_range(PORTS) / 2 * 2))
            .expect("a port is free")
    }

    /// Returns the first of the two ports.
    pub fn port(&self) -> u16 {
        self.port
    }

    fn try_reserve(port: u16) -> Option<Self> {
        let name = SocketAddr::from_abstract_name(format!("peerage-test-port-{port}")).ok()?;
        let lock = UnixDatagram::bind_addr(&name).ok()?;
        (!is_bound("udp", port) && !is_bound("tcp", port + 1)).then_some(Self { port, _lock: lock })
    }
}

/// Returns whether `port` is in use, according to `/proc/net`. It does not test by binding the
/// port, because a child process forked by another thread could inherit that socket and keep the
/// port busy.
fn is_bound(protocol: &str, port: u16) -> bool {
    let suffix = format!(":{port:04X}");
    ["", "6"].iter().any(|version| {
        let table =
            fs::read_to_string(format!("/proc/net/{protocol}{version}")).unwrap_or_default();
        let mut locals = table.lines().filter_map(|line| line.split_whitespace().nth(1));
        locals.any(|local| local.ends_with(&suffix))
    })
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;

    #[test]
    fn port_is_reserved_only_once() {
        let reserved = ReservedPorts::reserve_any();
        assert!(ReservedPorts::try_reserve(reserved.port()).is_none());
    }

    #[test]
    fn bound_ports_are_not_reserved() {
        let mesh = UdpSocket::bind("127.0.0.1:0").unwrap();
        assert!(ReservedPorts::try_reserve(mesh.local_addr().unwrap().port()).is_none());
        let pages = TcpListener::bind("127.0.0.1:0").unwrap();
        assert!(ReservedPorts::try_reserve(pages.local_addr().unwrap().port() - 1).is_none());
    }
}
