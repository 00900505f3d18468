//! Throttled logging of UDP send errors, such as an unreachable network.
//!
//! The packets count as lost, and QUIC retransmits their contents. Unreachable addresses are common
//! (IPv6 addresses on a host without IPv6, or all addresses while a cable is unplugged) and not a
//! fault of the agent, so they are logged at info level.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use peerage_types::links::canonical;
use rustix::io::Errno;
use tokio::time::Instant;

/// Minimum interval between log messages about one address.
const LOG_INTERVAL: Duration = Duration::from_secs(3600);

/// Maximum number of addresses logged per interval.
const ADDRESSES_MAX: usize = 64;

/// Tracks when a send error was last logged for each address.
#[derive(Debug, Default)]
pub(crate) struct SendErrorLog {
    logged: Mutex<HashMap<IpAddr, Instant>>,
}

impl SendErrorLog {
    /// Logs a send error, unless one was recently logged for this address.
    pub(crate) fn log_send_error(&self, to: SocketAddr, error: &io::Error) {
        // EMSGSIZE is not logged, because MTU probes are expected to fail with it.
        if error.raw_os_error() == Some(Errno::MSGSIZE.raw_os_error()) {
            return;
        }
        let ip = canonical(to).ip();
        if self.should_log(ip, Instant::now()) {
            tracing::info!("{}", describe_error(ip, error));
        }
    }

    fn should_log(&self, ip: IpAddr, now: Instant) -> bool {
        let mut logged = self.logged.lock().unwrap_or_else(PoisonError::into_inner);
        if logged.get(&ip).is_some_and(|at| now.saturating_duration_since(*at) < LOG_INTERVAL) {
            return false;
        }
        if logged.len() >= ADDRESSES_MAX {
            logged.retain(|_, at| now.saturating_duration_since(*at) < LOG_INTERVAL);
        }
        let has_capacity = logged.len() < ADDRESSES_MAX;
        if has_capacity {
            logged.insert(ip, now);
        }
        has_capacity
    }
}

fn describe_error(ip: IpAddr, error: &io::Error) -> String {
    match error.raw_os_error().map(Errno::from_raw_os_error) {
        Some(Errno::NETUNREACH | Errno::NETDOWN | Errno::ADDRNOTAVAIL | Errno::AFNOSUPPORT) => {
            format!("the network is unreachable: this host has no route to {ip}")
        }
        Some(Errno::HOSTUNREACH | Errno::HOSTDOWN) => {
            format!("{ip} is unreachable: the host is down, or a router rejected the packets")
        }
        Some(Errno::PERM | Errno::ACCESS) => {
            format!("this host's firewall blocks outgoing packets to {ip}")
        }
        _ => format!("nothing can be sent to {ip}: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn errors_have_readable_messages() {
        let of = |errno: Errno| describe_error([192, 0, 2, 7].into(), &errno.into());
        let expected = "the network is unreachable: this host has no route to 192.0.2.7";
        assert_eq!(of(Errno::NETUNREACH), expected);
        assert!(of(Errno::PERM).contains("firewall"));
        for errno in [Errno::NETUNREACH, Errno::HOSTUNREACH, Errno::PERM, Errno::NOBUFS] {
            assert!(!of(errno).contains("Os {") && of(errno).contains("192.0.2.7"));
        }
    }

    #[test]
    fn each_address_is_logged_once_per_hour() {
        let error_log = SendErrorLog::default();
        let start = Instant::now();
        let ip = |n: u32| IpAddr::from(Ipv4Addr::from_bits(n));
        assert!(error_log.should_log(ip(1), start));
        assert!(!error_log.should_log(ip(1), start + LOG_INTERVAL / 2));
        assert!(error_log.should_log(ip(2), start + LOG_INTERVAL / 2));
        assert!(error_log.should_log(ip(1), start + LOG_INTERVAL));
        // The number of messages stays bounded if a host loses all its networks.
        let more = (10..500).filter(|n| error_log.should_log(ip(*n), start + LOG_INTERVAL)).count();
        assert!(more <= ADDRESSES_MAX, "{more}");
    }
}
