//! Identifies the other end of a connection, as far as the listener can.
//!
//! On the Unix socket, the kernel reports the process, its UID and its primary group as of the
//! connect. Supplementary groups are read from the process, as for file permissions. Over HTTPS
//! only the address is known, and each request must authenticate.

use std::fs::read_to_string;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::http::HeaderMap;
use ipnet::IpNet;
use peerage_access::HostUser;
use peerage_access_proto::{Caller, Process};
use tokio::net::UnixStream;

use super::fair_limiter::LimiterKey;

/// The client of a connection or request.
#[derive(Debug, Clone)]
pub(super) struct Peer {
    /// The key under which this client's connections and memory use are limited.
    pub(super) limiter_key: LimiterKey,
    /// What the listener knows about the caller.
    pub(super) identity: PeerIdentity,
}

/// What a listener knows about a caller.
#[derive(Debug, Clone)]
pub(super) enum PeerIdentity {
    /// The transport has authenticated the caller.
    Known(Arc<Caller>),
    /// Only the address is known, so each request must authenticate.
    Web(IpAddr),
}

impl Peer {
    /// Creates a peer that the transport has authenticated.
    pub(super) fn authenticated(limiter_key: LimiterKey, caller: Caller) -> Self {
        Self { limiter_key, identity: PeerIdentity::Known(Arc::new(caller)) }
    }

    /// Identifies the client of an HTTPS request that came from `address`. If that is a trusted
    /// proxy, uses the address of the client behind it.
    pub(super) fn from_https_request(
        address: IpAddr,
        proxies: &[IpNet],
        headers: &HeaderMap,
    ) -> Self {
        let address = client_address(address, proxies, headers);
        Self { limiter_key: address.into(), identity: PeerIdentity::Web(address) }
    }

    /// Identifies the process at the other end of a Unix socket.
    pub(super) fn from_unix_stream(stream: &UnixStream) -> io::Result<Self> {
        let credentials = stream.peer_cred()?;
        let uid = credentials.uid();
        let user = HostUser::of(uid).map(|user| user.name);
        let groups = match credentials.pid() {
            // If the process's status file cannot be read, use no supplementary groups, which
            // grants no extra privileges.
            Some(pid) => {
                let status = read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
                process_groups(&status, uid)
            }
            None => Vec::new(),
        };
        let process = Process { uid, gid: credentials.gid(), user, groups, session: None };
        Ok(Self::authenticated(LimiterKey::User(uid), Caller::Process(process)))
    }
}

/// Returns the client's address. `X-Forwarded-For` is trusted only from configured proxies: the
/// client is the last address in it that is not such a proxy.
fn client_address(address: IpAddr, proxies: &[IpNet], headers: &HeaderMap) -> IpAddr {
    let mut client = address.to_canonical();
    let lines = headers.get_all("x-forwarded-for").into_iter().filter_map(|v| v.to_str().ok());
    let forwarded: Vec<&str> = lines.flat_map(|line| line.split(',')).map(str::trim).collect();
    for hop in forwarded.into_iter().rev() {
        if !proxies.iter().any(|network| network.contains(&client)) {
            break;
        }
        // Some proxies include the port.
        let bare = hop.trim_matches(['[', ']']).parse::<IpAddr>().ok();
        let Some(next) = bare.or_else(|| Some(hop.parse::<SocketAddr>().ok()?.ip())) else {
            break;
        };
        client = next.to_canonical();
    }
    client
}

/// Returns the effective UID of the agent.
pub(super) fn agent_uid() -> u32 {
    rustix::process::geteuid().as_raw()
}

/// Parses a process's groups from proc_pid_status(5). Returns none unless all its UIDs equal `uid`,
/// because the process may have exited and its PID been reused.
fn process_groups(status: &str, uid: u32) -> Vec<u32> {
    // The line has the real, effective, saved and filesystem UID.
    if status_numbers(status, "Uid:") != [uid; 4] {
        return Vec::new();
    }
    status_numbers(status, "Groups:")
}

fn status_numbers(status: &str, key: &str) -> Vec<u32> {
    let line = status.lines().find_map(|line| line.strip_prefix(key));
    let words = line.unwrap_or_default().split_ascii_whitespace();
    words.filter_map(|word| word.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[tokio::test]
    async fn peer_credentials_identify_the_caller() {
        let (ours, _theirs) = UnixStream::pair().unwrap();
        let peer = Peer::from_unix_stream(&ours).unwrap();
        let PeerIdentity::Known(caller) = &peer.identity else { panic!("{peer:?}") };
        let Caller::Process(process) = &**caller else { panic!("{peer:?}") };
        assert_eq!(process.uid, rustix::process::geteuid().as_raw());
        assert_eq!(process.gid, rustix::process::getegid().as_raw());
        assert_eq!(peer.limiter_key, LimiterKey::User(process.uid));
    }

    #[test]
    fn forwarded_for_is_trusted_only_from_listed_proxies() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let headers = |lines: &[&'static str]| {
            let lines = lines.iter().map(|line| HeaderValue::from_static(line));
            lines.map(|line| ("x-forwarded-for".parse().unwrap(), line)).collect::<HeaderMap>()
        };
        let proxies = ["10.0.0.2/31".parse().unwrap()];
        for (from, lines, client) in [
            ("192.0.2.7", &["203.0.113.1"][..], "192.0.2.7"),
            ("10.0.0.2", &["203.0.113.1"], "203.0.113.1"),
            ("10.0.0.2", &["6.6.6.6, 203.0.113.1"], "203.0.113.1"),
            ("10.0.0.2", &["6.6.6.6, 203.0.113.1", "10.0.0.3"], "203.0.113.1"),
            ("10.0.0.2", &["203.0.113.1:4711"], "203.0.113.1"),
            ("10.0.0.2", &["[2001:db8::7]:4711"], "2001:db8::7"),
            ("10.0.0.2", &["2001:db8::7"], "2001:db8::7"),
            ("10.0.0.2", &["nonsense"], "10.0.0.2"),
            ("10.0.0.2", &[], "10.0.0.2"),
        ] {
            assert_eq!(
                client_address(ip(from), &proxies, &headers(lines)),
                ip(client),
                "{lines:?}"
            );
        }
    }

    #[test]
    fn groups_are_ignored_if_process_uid_differs() {
        let status = "Name:\tcurl\nUid:\t1000\t1000\t1000\t1000\nGroups:\t27 990 \n";
        assert_eq!(process_groups(status, 1000), [27, 990]);
        assert!(process_groups(status, 1001).is_empty());
        let setuid = status.replace("1000\t1000\t1000\t1000", "1000\t0\t0\t0");
        assert!(process_groups(&setuid, 1000).is_empty());
        assert!(process_groups("", 1000).is_empty());
    }
}
