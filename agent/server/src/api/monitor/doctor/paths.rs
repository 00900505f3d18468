//! Probes the UDP ports of other members, as a new connection would reach them.
//!
//! An established connection passes a stateful firewall in both directions, and so proves nothing.
//! The probe comes from a new socket. It is a QUIC packet of a reserved version, to which every QUIC
//! server sends back a Version Negotiation packet (RFC 9000, sections 6.1 and 15).

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use peerage_access_proto::Caller;
use peerage_api::cluster::members::{Member, MemberState};
use peerage_api::monitor::doctor::{Finding, Level};
use peerage_api::monitor::tasks::GetTask;
use peerage_types::id::NodeId;
use rustix::net::sockopt::{ip_mtu, ipv6_mtu};
use tokio::net::{UdpSocket, lookup_host};
use tokio::time::timeout;

use crate::api::members::list_members;
use crate::api::{Agent, Target};

/// Maximum number of members that are probed. Those that are not online come first.
const MEMBERS_MAX: usize = 48;

/// The size of a full packet, which QUIC requires every path to carry. Smaller probes get no answer.
const FULL_BYTES: usize = 1200;

/// How long a member that answers small packets has to answer a request that fills several.
const LARGE_REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// The largest packet that is tried, a jumbo frame, and the sizes of the IP and UDP headers.
const MTU_MAX: usize = 9000;
const IPV4_HEADER_BYTES: usize = 28;
const IPV6_HEADER_BYTES: usize = 48;

/// Maximum number of IP addresses that are probed for one host name.
const RESOLVED_ADDRESSES_MAX: usize = 4;

const ATTEMPTS: usize = 3;
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(600);

/// The timeout of an attempt for a member that is down, before the longest round trip of the others
/// is added. A late answer counts for the next attempt, so all together allow for another continent.
const DOWN_ATTEMPT_TIMEOUT: Duration = Duration::from_millis(100);

const DNS_TIMEOUT: Duration = Duration::from_secs(3);

impl Agent {
    pub(super) async fn check_paths(&self, caller: &Caller, only: Option<NodeId>) -> Vec<Finding> {
        let visibility = self.visibility_filter(caller);
        let own = self.node.name();
        let mut members = list_members(&self.node);
        let longest_rtt_ms = members.iter().filter_map(|member| member.rtt_ms).fold(0.0, f64::max);
        let down_timeout = DOWN_ATTEMPT_TIMEOUT + Duration::from_secs_f64(longest_rtt_ms / 1000.0);
        members.retain(|member| {
            visibility.is_visible(member) && only.is_none_or(|id| id.to_string() == member.id)
        });
        // A member that was stopped on purpose has closed its port.
        members.retain(|member| {
            !member.is_self && !member.state.is_gone() && member.maintenance.is_none()
        });
        members.sort_by_key(|member| member.state == MemberState::Alive);
        members.truncate(MEMBERS_MAX);

        let checks = members.iter().map(|member| {
            let is_down = member.state == MemberState::Down;
            let wait = if is_down { down_timeout } else { ATTEMPT_TIMEOUT };
            self.check_path(caller, &own, member, wait)
        });
        let mut findings = join_all(checks).await.concat();
        if findings.is_empty() && !members.is_empty() {
            let names = if let [member] = &members[..] {
                member.name.clone()
            } else {
                format!("{} members", members.len())
            };
            findings.push(Finding::ok(
                "network",
                format!("{own} reaches the UDP port of {names} with full-size packets"),
            ));
        }
        findings
    }

    /// `wait` is the timeout of each probe.
    async fn check_path(
        &self,
        caller: &Caller,
        own: &str,
        member: &Member,
        wait: Duration,
    ) -> Vec<Finding> {
        let (drops_large_packets, findings) =
            tokio::join!(self.drops_large_packets(caller, member), check_member(own, member, wait));
        if !drops_large_packets {
            return findings;
        }
        let message = format!(
            "small packets from {own} reach {}, but those of {FULL_BYTES} bytes do not",
            member.name
        );
        vec![Finding::failed("mtu", message, "raise the MTU of that path to at least 1,280 bytes")]
    }

    /// Sends a large request over the existing connection. Any response, also an error, shows that it
    /// arrived.
    async fn drops_large_packets(&self, caller: &Caller, member: &Member) -> bool {
        let Ok(Target::There(other)) = self.resolve_target(&member.id) else { return false };
        if !is_directly_reached(member) {
            return false;
        }
        // The ID is only padding, which makes the request larger than a packet.
        let request = GetTask { id: "0".repeat(2 * FULL_BYTES) };
        if timeout(LARGE_REQUEST_TIMEOUT, self.ask(caller, other, &request)).await.is_ok() {
            return false;
        }
        // The member may instead have gone offline meanwhile.
        let members = list_members(&self.node);
        members.iter().any(|current| current.id == member.id && is_directly_reached(current))
    }
}

fn is_directly_reached(member: &Member) -> bool {
    member.state == MemberState::Alive && member.path == "direct"
}

/// Returns the problems of a member's addresses. They are warnings if another address works, or if
/// the member is offline, which is a failure of its own.
async fn check_member(own: &str, member: &Member, wait: Duration) -> Vec<Finding> {
    if member.addresses.is_empty() {
        return vec![Finding::warning(
            "network",
            format!("{} advertises no address", member.name),
            "run `peerage links set` on it",
        )];
    }
    let results = join_all(
        member.addresses.iter().map(|address| check_address(own, &member.name, address, wait)),
    )
    .await;
    // A warning is about the MTU of an address that does answer.
    let any_works = results
        .iter()
        .any(|finding| finding.as_ref().is_none_or(|finding| finding.level == Level::Warning));
    let level = if any_works || member.state != MemberState::Alive {
        Level::Warning
    } else {
        Level::Failed
    };
    results.into_iter().flatten().map(|finding| Finding { level, ..finding }).collect()
}

async fn check_address(own: &str, name: &str, address: &str, wait: Duration) -> Option<Finding> {
    let resolved = match timeout(DNS_TIMEOUT, lookup_host(address)).await {
        Ok(Ok(addresses)) => Vec::from_iter(addresses),
        _ => Vec::new(),
    };
    let Some(port) = resolved.first().map(SocketAddr::port) else {
        return Some(Finding::failed(
            "dns",
            format!("{own} cannot resolve {address}, an address of {name}"),
            format!("add the name to DNS or /etc/hosts, or run `peerage links set` on {name}"),
        ));
    };
    let results =
        join_all(resolved.iter().take(RESOLVED_ADDRESSES_MAX).map(|address| probe(*address, wait)))
            .await;
    // The first probe that got an answer counts, or else the last error.
    let error = match results.into_iter().reduce(Result::or)? {
        Ok(dropped_mtu) => {
            return dropped_mtu.map(|mtu| {
                Finding::warning(
                    "mtu",
                    format!("packets of {mtu} bytes from {own} to {name} at {address} are dropped, although the route allows them"),
                    "use the same MTU on both hosts and on the switches and tunnels between them",
                )
            });
        }
        Err(error) => error,
    };
    Some(match error.kind() {
        io::ErrorKind::ConnectionRefused => Finding::failed(
            "port",
            format!("{name} refuses UDP from {own} at {address}"),
            format!("start the agent on {name}, or allow UDP port {port} in its firewall"),
        ),
        io::ErrorKind::PermissionDenied => Finding::failed(
            "firewall",
            format!("the firewall of {own} blocks outgoing UDP to {name} at {address}"),
            format!("allow outgoing UDP to port {port} on {own}"),
        ),
        io::ErrorKind::NetworkUnreachable | io::ErrorKind::HostUnreachable => Finding::failed(
            "route",
            format!("{own} has no route to {name} at {address}"),
            format!("check the routes of {own}, and that {name} is up and has this address"),
        ),
        _ => Finding::failed(
            "firewall",
            format!("UDP from {own} to {name} at {address} gets no answer"),
            format!(
                "if {name} is up, allow incoming UDP port {port} in its firewall and on the way there"
            ),
        ),
    })
}

/// Returns the route's MTU if the port answers, but not to packets of that size.
async fn probe(address: SocketAddr, wait: Duration) -> io::Result<Option<usize>> {
    let any: SocketAddr = if address.is_ipv4() {
        (Ipv4Addr::UNSPECIFIED, 0).into()
    } else {
        (Ipv6Addr::UNSPECIFIED, 0).into()
    };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(address).await?;
    exchange(&socket, FULL_BYTES, wait).await?;
    let (mtu, header_bytes) = match address {
        SocketAddr::V4(_) => (ip_mtu(&socket), IPV4_HEADER_BYTES),
        SocketAddr::V6(_) => (ipv6_mtu(&socket), IPV6_HEADER_BYTES),
    };
    let mtu = mtu.map_or(0, |mtu| MTU_MAX.min(mtu as usize));
    if mtu <= FULL_BYTES + header_bytes {
        return Ok(None);
    }
    // A router that reports its smaller MTU causes another error, and drops nothing silently.
    let large = exchange(&socket, mtu - header_bytes, wait).await;
    let is_dropped = large.is_err_and(|error| error.kind() == io::ErrorKind::TimedOut);
    Ok((is_dropped && exchange(&socket, FULL_BYTES, wait).await.is_ok()).then_some(mtu))
}

/// Sends a probe of this size until any answer arrives, at most [`ATTEMPTS`] times.
async fn exchange(socket: &UdpSocket, bytes: usize, wait: Duration) -> io::Result<()> {
    // A long header with the version, and two connection IDs of eight bytes.
    let mut packet = [&[0xc0, 0x1a, 0x2a, 0x3a, 0x4a, 8][..], &[1; 8], &[8], &[2; 8]].concat();
    packet.resize(bytes, 0);
    for _ in 0..ATTEMPTS {
        socket.send(&packet).await?;
        if let Ok(received) = timeout(wait, socket.recv(&mut [0; 128])).await {
            return received.map(drop);
        }
        if let Some(error) = socket.take_error()? {
            return Err(error);
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}
