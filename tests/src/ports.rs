//! Ports that stay with an agent while it is stopped.
//!
//! A port that the kernel chose is free again as soon as its agent ends, and an agent of another test may
//! get it before the restart. So agents listen below the ports that the kernel hands out, and tests agree
//! among each other on who has which.

use std::fs;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Linux hands out ports from 32,768 on, unless `net.ipv4.ip_local_port_range` says otherwise.
const PORTS: Range<u16> = 10_000..32_768;

/// A port for the mesh of an agent, and the next one for its pages. No other test on this host gets them
/// until this is dropped.
#[derive(Debug)]
pub struct Reserved {
    port: u16,
    /// Only one socket can have an abstract name, and the name ends with its process.
    _lock: UnixDatagram,
}

impl Reserved {
    /// Reserves two ports that no program uses.
    ///
    /// # Panics
    /// When nearly all ports are taken.
    pub fn any() -> Self {
        (0..1_000)
            .find_map(|_| Self::at(rand::random_range(PORTS) / 2 * 2))
            .expect("a port is free")
    }

    /// The first of the two ports.
    pub fn port(&self) -> u16 {
        self.port
    }

    fn at(port: u16) -> Option<Self> {
        let name = SocketAddr::from_abstract_name(format!("peerage-test-port-{port}")).ok()?;
        let lock = UnixDatagram::bind_addr(&name).ok()?;
        (!is_bound("udp", port) && !is_bound("tcp", port + 1)).then_some(Self { port, _lock: lock })
    }
}

/// Asks the kernel's tables. A socket that tried the port could live on for a moment in a child that
/// another thread starts.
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
    fn a_port_is_reserved_only_once() {
        let reserved = Reserved::any();
        assert!(Reserved::at(reserved.port()).is_none());
    }

    #[test]
    fn ports_that_a_program_uses_are_not_reserved() {
        let mesh = UdpSocket::bind("127.0.0.1:0").unwrap();
        assert!(Reserved::at(mesh.local_addr().unwrap().port()).is_none());
        let pages = TcpListener::bind("127.0.0.1:0").unwrap();
        assert!(Reserved::at(pages.local_addr().unwrap().port() - 1).is_none());
    }
}
