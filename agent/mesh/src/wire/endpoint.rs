//! The real or simulated UDP socket under the mesh, and its QUIC endpoint.
//!
//! One socket acts as both server and client, so a firewall has to open only one port. The
//! stateless-reset key and the connection ids are derived from the node key. After a crash and
//! restart, a node therefore recognizes its old connections and resets them at the first packet, so
//! peers need not wait for a timeout.

use std::fmt;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::hmac;
use peerage_base::resolver::Resolver;
use peerage_types::identity::Keypair;
use quinn::{
    AsyncUdpSocket, Endpoint, EndpointConfig, Incoming, MtuDiscoveryConfig, Runtime, ServerConfig,
    TransportConfig, VarInt,
};
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};

use super::buffers::enlarge_buffers;
use super::congestion_observer::ObservedCubicFactory;
use super::ids::{ConnectionIds, is_initial_bulk_id};
use super::mtu::{JUMBO_PAYLOAD_BYTES, jumbo_payload_bytes};
use super::socket::{IcmpAwareSocket, Refusals};
use super::timer::QuicRuntime;
use super::tls::Identity;
use crate::preauth::PreauthGuard;

/// QUIC idle timeout. No keep-alives are needed, because the failure detector probes each connected
/// member well within this time.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// Maximum number of concurrent inbound sessions per peer. quinn preallocates 17 to 34 bytes for
/// each allowed session and stream.
pub(crate) const SESSIONS_PER_PEER_MAX: u32 = 96;

/// Maximum number of concurrent inbound unidirectional streams per peer: its messages and its push
/// stream.
pub(crate) const STREAMS_IN_PER_PEER_MAX: u32 = 64;

/// Datagram buffer size per connection and direction.
const DATAGRAM_BUFFER_BYTES: usize = 64 * 1024;

/// Receive window per stream.
const STREAM_WINDOW_BYTES: u32 = 1024 * 1024;

/// Receive window per connection.
pub(crate) const RECEIVE_WINDOW_BYTES: u32 = 8 * 1024 * 1024;

/// Maximum number of streams for an unauthenticated peer. One is enough for a hello or a join
/// request.
const UNPROVEN_STREAMS_MAX: u32 = 1;
const UNPROVEN_WINDOW_BYTES: u32 = 16 * 1024;

/// Maximum unacknowledged bytes per connection.
const SEND_WINDOW_BYTES: u64 = 4 * 1024 * 1024;

/// The stream and send window of a bulk connection. It allows 400 MB/s at a round trip of 10 ms. A
/// larger one would hold more of a migrating VM's last pages while it is paused.
const BULK_WINDOW_BYTES: u32 = 4 * 1024 * 1024;

/// A bulk connection ends after this much silence, since no failure detector watches it.
const BULK_IDLE_TIMEOUT: Duration = Duration::from_secs(15);
const BULK_KEEP_ALIVE: Duration = Duration::from_secs(2);

/// Initial RTT estimate, low because the hosts of a cluster are close together. A lost first packet
/// is retransmitted after three times this.
const INITIAL_RTT: Duration = Duration::from_millis(100);

/// Minimum step of the path MTU search, in bytes. It is large so that the first probe has the full
/// 1,452 bytes and is the only one needed on Ethernet. If that probe is lost, 1,325 bytes are
/// tried, which fit most tunnels.
const MTU_STEP_BYTES: u16 = 127;

/// Minimum interval between QUIC stateless resets. It is zero because after a restart all peers
/// need a reset at once; with quinn's default of 20 ms, 32 peers would take a second. There is no
/// amplification risk: a reset is sent only for valid [`ConnectionIds`] and is smaller than the
/// packet that triggered it (RFC 9000, section 10.3.3).
const MIN_RESET_INTERVAL: Duration = Duration::ZERO;

/// Maximum number of handshakes waiting to be accepted.
const INCOMING_MAX: usize = 1024;

/// Maximum bytes buffered for one handshake that is waiting to be accepted.
const INCOMING_BYTES: u64 = 64 * 1024;
const INCOMING_BYTES_ALL: u64 = 4 * 1024 * 1024;

/// A function that binds a socket: [`Underlay::bind`] or a simulated equivalent.
pub type Bind = Arc<dyn Fn(SocketAddr) -> io::Result<Underlay> + Send + Sync>;

/// The network and runtime under the mesh. [`Underlay::bind`] creates a real one; simulations
/// supply their own.
#[derive(Clone)]
pub struct Underlay {
    /// Sends and receives UDP packets.
    pub socket: Arc<dyn AsyncUdpSocket>,
    /// The channel on which the socket reports ICMP port-unreachable errors.
    pub refusals: Refusals,
    /// Time and tasks for QUIC.
    pub runtime: Arc<dyn Runtime>,
    /// Whether to probe for larger packets than 1200 bytes. Needs a socket that does not fragment.
    pub mtu_discovery: bool,
    /// Seed for QUIC's RNG, for reproducible runs. `None` uses the operating system's RNG.
    pub rng_seed: Option<[u8; 32]>,
    /// The DNS resolver.
    pub names: Resolver,
}

impl Underlay {
    /// Binds a real socket. An IPv6 wildcard is dual-stack, and falls back to the IPv4 wildcard if
    /// the host has no IPv6. Needs a tokio runtime.
    ///
    /// # Errors
    /// A socket error, such as `AddrInUse`.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        let socket = match bind_socket(address) {
            Err(error)
                if address.ip().is_unspecified()
                    && is_ipv6_unavailable(&error)
                    && address.is_ipv6() =>
            {
                tracing::info!("this host has no IPv6: listening on IPv4 only");
                bind_socket(SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, address.port()).into())?
            }
            other => other?,
        };
        let refusals = Refusals::default();
        Ok(Self {
            socket: Arc::new(IcmpAwareSocket::new(socket, refusals.clone())?),
            refusals,
            runtime: Arc::new(QuicRuntime),
            mtu_discovery: true,
            rng_seed: None,
            names: Resolver::system(),
        })
    }

    /// Returns the bound address, including a kernel-assigned port.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }
}

impl fmt::Debug for Underlay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Underlay").field("socket", &self.socket).finish_non_exhaustive()
    }
}

/// The configuration for inbound connections.
#[derive(Debug, Clone)]
pub(crate) struct AcceptConfig {
    server: ServerConfig,
    mtu_discovery: bool,
}

impl AcceptConfig {
    /// Returns the server config for one inbound connection. The config owns `guard`, so the
    /// connection counts as unauthenticated until QUIC frees it.
    pub(crate) fn for_connection(
        &self,
        guard: Arc<PreauthGuard>,
        incoming: &Incoming,
    ) -> Arc<ServerConfig> {
        let transport = if is_initial_bulk_id(&incoming.orig_dst_cid()) {
            bulk_transport_config(self.mtu_discovery, incoming.remote_address())
        } else {
            transport_config(self.mtu_discovery)
        };
        let mut transport = restrict_for_preauth(transport);
        transport.congestion_controller_factory(Arc::new(ObservedCubicFactory::with_guard(guard)));
        let mut server = self.server.clone();
        server.transport_config(Arc::new(transport));
        Arc::new(server)
    }
}

/// Creates this node's endpoint. Also returns the configs for outbound and inbound connections.
pub(crate) fn create_endpoint(
    underlay: Underlay,
    keypair: &Keypair,
    identity: &Identity,
) -> io::Result<(Endpoint, Arc<TransportConfig>, AcceptConfig)> {
    let mtu_discovery = underlay.mtu_discovery;
    let crypto = identity.server_config().map_err(io::Error::other)?;
    let mut server = ServerConfig::with_crypto(Arc::new(crypto));
    server
        .max_incoming(INCOMING_MAX)
        .incoming_buffer_size(INCOMING_BYTES)
        .incoming_buffer_size_total(INCOMING_BYTES_ALL);

    let reset_key = hmac::Key::new(hmac::HMAC_SHA256, &derive_secret(keypair, b"peerage reset 1"));
    let mut config = EndpointConfig::new(Arc::new(reset_key));
    config.rng_seed(underlay.rng_seed).min_reset_interval(MIN_RESET_INTERVAL);
    if mtu_discovery {
        config.max_udp_payload_size(JUMBO_PAYLOAD_BYTES).map_err(io::Error::other)?;
    }
    let ids = connection_id_generator(keypair);
    config.cid_generator(move || Box::new(ids.clone()));
    let accept_config = AcceptConfig { server: server.clone(), mtu_discovery };
    let endpoint = Endpoint::new_with_abstract_socket(
        config,
        Some(server),
        underlay.socket,
        underlay.runtime,
    )?;
    Ok((endpoint, Arc::new(transport_config(mtu_discovery)), accept_config))
}

/// Restricts a transport config for callers that have not authenticated yet.
fn restrict_for_preauth(mut config: TransportConfig) -> TransportConfig {
    config
        .max_concurrent_bidi_streams(UNPROVEN_STREAMS_MAX.into())
        .max_concurrent_uni_streams(0u32.into())
        .receive_window(VarInt::from_u32(UNPROVEN_WINDOW_BYTES));
    config
}

/// Undoes [`restrict_for_preauth`] for a peer whose hello was accepted.
pub(super) fn raise_flow_control_limits(connection: &quinn::Connection) {
    connection.set_receive_window(VarInt::from_u32(RECEIVE_WINDOW_BYTES));
    connection.set_max_concurrent_bi_streams(SESSIONS_PER_PEER_MAX.into());
    connection.set_max_concurrent_uni_streams(STREAMS_IN_PER_PEER_MAX.into());
}

/// Returns the QUIC transport config. Without `mtu_discovery`, packets are at most 1200 bytes.
pub(crate) fn transport_config(mtu_discovery: bool) -> TransportConfig {
    let mut probing = MtuDiscoveryConfig::default();
    probing.minimum_change(MTU_STEP_BYTES);
    let mut config = TransportConfig::default();
    config
        .max_idle_timeout(Some(IDLE_TIMEOUT.try_into().expect("ten minutes are in range")))
        .keep_alive_interval(None)
        .max_concurrent_bidi_streams(SESSIONS_PER_PEER_MAX.into())
        .max_concurrent_uni_streams(STREAMS_IN_PER_PEER_MAX.into())
        .stream_receive_window(STREAM_WINDOW_BYTES.into())
        .receive_window(VarInt::from_u32(RECEIVE_WINDOW_BYTES))
        .send_window(SEND_WINDOW_BYTES)
        .datagram_receive_buffer_size(Some(DATAGRAM_BUFFER_BYTES))
        .datagram_send_buffer_size(DATAGRAM_BUFFER_BYTES)
        .initial_rtt(INITIAL_RTT)
        .congestion_controller_factory(Arc::new(ObservedCubicFactory::default()))
        .mtu_discovery_config(mtu_discovery.then_some(probing));
    config
}

/// Returns the QUIC transport config of a bulk connection with `peer`.
pub(crate) fn bulk_transport_config(mtu_discovery: bool, peer: SocketAddr) -> TransportConfig {
    let mut config = transport_config(mtu_discovery);
    config
        .max_idle_timeout(Some(BULK_IDLE_TIMEOUT.try_into().expect("seconds are in range")))
        .keep_alive_interval(Some(BULK_KEEP_ALIVE))
        .stream_receive_window(BULK_WINDOW_BYTES.into())
        .send_window(BULK_WINDOW_BYTES.into());
    // QUIC uses a size only after a probe of that size has arrived (RFC 8899).
    if mtu_discovery && let Some(bytes) = jumbo_payload_bytes(peer) {
        let mut probing = MtuDiscoveryConfig::default();
        probing.upper_bound(bytes);
        config.mtu_discovery_config(Some(probing));
    }
    config
}

fn connection_id_generator(keypair: &Keypair) -> ConnectionIds {
    ConnectionIds::new(&derive_secret(keypair, b"peerage connection ids 2"))
}

/// Derives a 32-byte secret for `purpose` from the node key, so it is stable across restarts.
fn derive_secret(keypair: &Keypair, purpose: &[u8]) -> [u8; 32] {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &keypair.seed());
    hmac::sign(&key, purpose).as_ref().try_into().expect("SHA-256 makes 32 bytes")
}

fn bind_socket(address: SocketAddr) -> io::Result<std::net::UdpSocket> {
    let family = if address.is_ipv6() { AddressFamily::INET6 } else { AddressFamily::INET };
    let socket = rustix::net::socket_with(family, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    rustix::net::bind(&socket, &address)?;
    enlarge_buffers(socket.as_fd());
    Ok(socket.into())
}

fn is_ipv6_unavailable(error: &io::Error) -> bool {
    let codes = [rustix::io::Errno::AFNOSUPPORT, rustix::io::Errno::ADDRNOTAVAIL];
    codes.iter().any(|code| error.raw_os_error() == Some(code.raw_os_error()))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use quinn::ConnectionIdGenerator;
    use tokio::net::UdpSocket;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn connections_from_before_a_restart_are_reset() {
        const PACKET_BYTES: usize = 60;
        let keypair = Keypair::from_seed([1; 32]);
        let underlay = Underlay::bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let address = underlay.local_address().unwrap();
        let _endpoint =
            create_endpoint(underlay, &keypair, &Identity::new(&keypair).unwrap()).unwrap();
        let peers = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let mut ids = connection_id_generator(&keypair);
        for _ in 0..32 {
            // A packet with a short header (RFC 9000, section 17.3.1).
            let mut packet = [&[0x40], &ids.generate_cid()[..]].concat();
            packet.resize(PACKET_BYTES, 0);
            peers.send_to(&packet, address).await.unwrap();
        }
        for _ in 0..32 {
            let mut reset = [0; 1500];
            let answered = timeout(Duration::from_secs(60), peers.recv(&mut reset)).await;
            assert!(answered.expect("each packet is answered").unwrap() < PACKET_BYTES);
        }
    }

    #[tokio::test]
    async fn wildcard_is_dual_stack_and_reports_its_port() {
        let underlay = Underlay::bind((Ipv6Addr::UNSPECIFIED, 0).into()).unwrap();
        let port = underlay.local_address().unwrap().port();
        assert_ne!(port, 0);
        let error = Underlay::bind((Ipv6Addr::UNSPECIFIED, port).into()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        let error = Underlay::bind((Ipv4Addr::LOCALHOST, port).into()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn ipv4_fallback_applies_only_if_ipv6_is_unavailable() {
        use rustix::io::Errno;
        for errno in [Errno::AFNOSUPPORT, Errno::ADDRNOTAVAIL] {
            assert!(is_ipv6_unavailable(&errno.into()), "{errno}");
        }
        for errno in [Errno::ADDRINUSE, Errno::ACCESS, Errno::MFILE] {
            assert!(!is_ipv6_unavailable(&errno.into()), "{errno}");
        }
    }

    #[test]
    fn derived_secrets_are_stable_and_differ_by_purpose_and_key() {
        let mine = Keypair::from_seed([1; 32]);
        let other = Keypair::from_seed([2; 32]);
        assert_eq!(derive_secret(&mine, b"a"), derive_secret(&mine, b"a"));
        assert_ne!(derive_secret(&mine, b"a"), derive_secret(&mine, b"b"));
        assert_ne!(derive_secret(&mine, b"a"), derive_secret(&other, b"a"));
    }
}
