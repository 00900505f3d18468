//! The ports on which this host listens (proc_pid_net(5)).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::{fs, io};

/// The states of a TCP socket that listens, and of a UDP socket without a peer.
const WAITING_STATES: [&str; 2] = ["0A", "07"];

/// Returns the local addresses of the sockets that wait on a port. `protocol` is `tcp` or `udp`.
///
/// # Errors
/// `/proc` cannot be read.
pub fn listening_addresses(protocol: &str, port: u16) -> io::Result<Vec<IpAddr>> {
    let mut table = fs::read_to_string(format!("/proc/self/net/{protocol}"))?;
    // A host can be without IPv6.
    table += &fs::read_to_string(format!("/proc/self/net/{protocol}6")).unwrap_or_default();
    Ok(table.lines().filter_map(|line| parse_socket(line, port)).collect())
}

fn parse_socket(line: &str, port: u16) -> Option<IpAddr> {
    let [_, local, _, state, ..] = Vec::from_iter(line.split_whitespace())[..] else { return None };
    let digits =
        local.strip_suffix(&format!(":{port:04X}")).filter(|_| WAITING_STATES.contains(&state))?;
    // The kernel prints each 32 bits in the host's byte order.
    let mut bytes = Vec::new();
    for start in (0..digits.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(digits.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let ipv4 = <[u8; 4]>::try_from(&bytes[..]).map(|bytes| Ipv4Addr::from(bytes).into());
    ipv4.or(<[u8; 16]>::try_from(&bytes[..]).map(|bytes| Ipv6Addr::from(bytes).into())).ok()
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;

    #[test]
    fn sockets_of_both_protocols_are_found() {
        let loopback = IpAddr::from([127, 0, 0, 9]);
        let tcp = TcpListener::bind((loopback, 0)).unwrap();
        let udp = UdpSocket::bind((loopback, 0)).unwrap();
        for (protocol, address) in [("tcp", tcp.local_addr()), ("udp", udp.local_addr())] {
            assert!(
                listening_addresses(protocol, address.unwrap().port()).unwrap().contains(&loopback)
            );
        }
    }
}
