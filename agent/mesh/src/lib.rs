//! The QUIC mesh: authenticated connections to the cluster's members over one UDP port.
//!
//! Guarantees: both ends of a connection have proved their keys, and each end's [`Gate`] has
//! accepted the other. There is at most one active connection per member. It is dialled on demand,
//! dropped after [`IDLE_TIMEOUT`] of silence, and wakes no task while idle. All outgoing data goes
//! through bounded queues, and a slow peer cannot block traffic to another. If packets on a path go
//! unacknowledged, the connection fails over within two seconds, to another address of the peer or
//! to a relay through a member that reaches both ends. It moves back when a better path recovers.
//!
//! The modules, each depending only on earlier ones: `preauth` limits unauthenticated connections;
//! `wire` is the real or simulated ([`Underlay`]) socket with QUIC, TLS and the hello;
//! `tcp_upgrade` moves the data of a large transfer to TCP; `paths` holds the candidate paths to a
//! node; `peer` is one connection; `pool` owns all connections and executes the decisions of
//! [`peerage_cluster::mesh`].

mod bulk;
mod manual_dial;
mod paths;
mod peer;
mod pool;
mod preauth;
mod rpc;
mod tcp_upgrade;
#[cfg(test)]
mod tests;
mod wire;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub use bulk::BulkRoute;
use bytes::Bytes;
use paths::dial::Dialler;
pub use paths::dial::{Addresses, DialError};
use paths::relay::RelaySocket;
pub use peer::limits::PerPeerLimits;
pub use peer::outbox::OUTBOX_BYTES_MAX;
pub use peer::router::{BulkConnection, Datagram, Frame, IncomingJoin, Message, Router, Session};
pub use peer::stats::{Event, PeerStatus, Totals};
use peerage_base::resolver::Resolver;
use peerage_base::task::spawn;
pub use peerage_cluster::mesh::{Path, RosterAddrs};
use peerage_cluster::wire::{ALPN_JOIN, CloseCode, StreamKind};
use peerage_types::address::Address;
use peerage_types::id::NodeId;
use peerage_types::identity::Keypair;
use peerage_types::links::NAMES_MAX;
use pool::pending::Outgoing;
use pool::{Pool, accept, icmp_refused, relay};
pub use preauth::PendingJoin;
use quinn::{Connection, RecvStream, SendStream};
pub use rpc::{RpcError, write_response};
pub use tcp_upgrade::{DataPath, TcpDataStream, TcpError, TcpFallback, TcpUpgrade};
use tokio::sync::broadcast;
pub use wire::buffers::SOCKET_BUFFER_BYTES;
pub use wire::congestion_observer::widen_window_for_snapshot;
pub use wire::disconnect::DisconnectReason;
use wire::endpoint;
pub use wire::endpoint::{Bind, IDLE_TIMEOUT, Underlay};
pub use wire::frames::{FrameError, read_frame, write_frame};
pub use wire::gate::{ClosedGate, Gate, Verdict};
pub use wire::mtu::{small_mtu_hint, small_mtu_problem};
pub use wire::socket::Refusals;
pub use wire::timer::QuicRuntime;
use wire::tls::Identity;
pub use wire::tls::joining_binding;

/// Capacity of the event channel. A subscriber that lags further misses the oldest events.
const EVENTS_MAX: usize = 1024;

/// Timeout for sending the close frames in [`Mesh::shutdown`].
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);

/// A cloneable handle to the mesh. The mesh runs until [`Mesh::shutdown`].
#[derive(Clone)]
pub struct Mesh {
    pool: Arc<Pool>,
}

impl Mesh {
    /// Starts the mesh. It accepts connections immediately and dials on demand. Needs a tokio
    /// runtime.
    pub fn start(
        keypair: &Keypair,
        underlay: Underlay,
        gate: impl Gate,
        addresses: impl Addresses,
        mut router: Router,
    ) -> io::Result<Self> {
        let identity = Identity::new(keypair).map_err(io::Error::other)?;
        let (socket, packets) = RelaySocket::new(underlay.socket)?;
        let relays = socket.relays.clone();
        let refusals = underlay.refusals.subscribe();
        let underlay = Underlay { socket, ..underlay };
        let names = underlay.names.clone();
        let mtu_discovery = underlay.mtu_discovery;
        let (endpoint, transport, accepting) =
            endpoint::create_endpoint(underlay, keypair, &identity)?;
        // Relay paths carry only minimum-size packets.
        let relay_mtu_discovery = false;
        let relay_transport = Arc::new(endpoint::transport_config(relay_mtu_discovery));
        let (events, _) = broadcast::channel(EVENTS_MAX);
        let messages = router.messages(StreamKind::Relay, relay::INBOX_MAX);
        let pool = Arc::new(Pool::new(
            keypair.clone(),
            Dialler {
                endpoint,
                transport,
                relay_transport,
                mtu_discovery,
                tcp_port_lock: Arc::default(),
                identity,
                resolver: names,
            },
            Arc::new(gate),
            Arc::new(addresses),
            Arc::new(router),
            events,
            relays,
        ));
        spawn(accept::accept_connections(pool.clone(), accepting));
        spawn(relay::send_packets_to_relays(Arc::downgrade(&pool), packets));
        spawn(relay::handle_relay_messages(Arc::downgrade(&pool), messages));
        spawn(icmp_refused::forward_icmp_errors(Arc::downgrade(&pool), refusals));
        Ok(Self { pool })
    }

    /// Returns the address that the mesh listens on.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        self.pool.dialler.endpoint.local_addr()
    }

    /// Waits for a connection to the node. If there is none, dials immediately, ignoring any
    /// backoff.
    ///
    /// # Errors
    /// [`DialError`]. A failed dial also emits [`Event::Unreachable`] and starts a backoff.
    pub async fn connect(&self, peer: NodeId) -> Result<(), DialError> {
        let skip_backoff = true;
        self.pool.get_or_dial(peer, skip_backoff).await.map(|_| ())
    }

    /// Starts dialling the node in the background, unless it is connected or in backoff.
    pub fn connect_in_background(&self, peer: NodeId) {
        self.pool.dial_in_background(peer);
    }

    /// Sends an unreliable datagram. Without a connection, dials the node and buffers the datagram
    /// in a short queue. During a backoff the datagram is dropped and counted.
    pub fn send_datagram(&self, peer: NodeId, bytes: Bytes) {
        self.pool.send(peer, Outgoing::Datagram(bytes));
    }

    /// Like [`Mesh::send_datagram`], but starts no task that waits for the ACK. The caller checks
    /// [`Mesh::confirmations`] instead.
    pub fn send_unwatched(&self, peer: NodeId, bytes: Bytes) {
        match self.pool.peer(peer) {
            Some(peer) => peer.send_datagram(bytes),
            None => self.send_datagram(peer, bytes),
        }
    }

    /// Returns the number of ACKs received on the current connection to a peer, and its round-trip
    /// time.
    pub fn confirmations(&self, peer: NodeId) -> Option<(u64, Duration)> {
        self.pool.peer(peer).map(|peer| (peer.ack_state.ack_count(), peer.connection.rtt()))
    }

    /// Sends a message of at most [`StreamKind::frame_bytes_max`] on its own stream. It arrives
    /// whole or not at all, and is dropped and counted if the peer is slow or unreachable.
    pub fn send_message(&self, peer: NodeId, kind: StreamKind, bytes: Bytes) {
        self.pool.send(peer, Outgoing::Message(kind, bytes));
    }

    /// Queues a frame for the peer's push stream. The size limit is [`StreamKind::frame_bytes_max`]
    /// of [`StreamKind::Push`].
    ///
    /// Frames on one connection arrive in order and without gaps, except during an MTU black hole:
    /// in-flight frames are then cancelled and only small frames are sent, on a best-effort basis.
    /// On a distant path, a second copy of a small frame can also arrive, even before earlier frames.
    /// Frames on a connection that closes are lost. The caller must repair such losses after
    /// [`Event::Released`] and [`Event::Connected`] respectively.
    ///
    /// Returns `false` if the frame was dropped. That happens during a dial backoff, during an MTU
    /// black hole if the frame is too large or the queue is full, and if the outbox would exceed
    /// [`OUTBOX_BYTES_MAX`]. The last case also closes the connection.
    pub fn push(&self, peer: NodeId, frame: Bytes) -> bool {
        self.pool.send(peer, Outgoing::Frame(frame))
    }

    /// Opens a session, dialling first if necessary. Use [`write_frame`] and [`read_frame`] on it.
    /// A peer that is busy or does not serve this kind resets the stream with a
    /// [`peerage_cluster::wire::StreamCode`].
    ///
    /// # Errors
    /// [`DialError`], also during a dial backoff.
    pub async fn open(
        &self,
        peer: NodeId,
        kind: StreamKind,
    ) -> Result<(SendStream, RecvStream), DialError> {
        let skip_backoff = false;
        let peer = self.pool.get_or_dial(peer, skip_backoff).await?;
        if kind == StreamKind::Sync && peer.black_hole.is_large_data_paused() {
            return Err(DialError::Stalled);
        }
        self.pool.expect_ack(&peer);
        peer.open_session(kind).await.map_err(|error| DialError::Lost(error.to_string()))
    }

    /// Dials a node with the join protocol, from joiner to seed or for the seed's dial-back. The
    /// returned connection is authenticated with the node's key and unused; the caller must close
    /// it. If `peer` is this node's own id, a successful dial has reached a clone of this node.
    ///
    /// # Errors
    /// [`DialError`], after a few seconds if there is no response.
    pub async fn dial_join(
        &self,
        peer: NodeId,
        addresses: &[Address],
    ) -> Result<Connection, DialError> {
        self.pool.dialler.race_addresses(peer, ALPN_JOIN, addresses).await
    }

    /// Waits until an MTU black hole is detected on the path to the peer. A session with the peer
    /// must then end and reset its stream. Never completes without a connection.
    pub async fn wait_for_black_hole(&self, peer: NodeId) {
        match self.pool.peer(peer) {
            Some(peer) => peer.black_hole.wait_until_paused().await,
            None => std::future::pending().await,
        }
    }

    /// Resolves `addresses` from the DNS cache only. Uncached names are looked up in the
    /// background.
    pub fn resolve_cached(&self, addresses: &[Address]) -> Vec<SocketAddr> {
        self.pool.dialler.resolver.resolve_cached(addresses)
    }

    /// Like [`Mesh::resolve_cached`], but first waits a short time for the DNS lookups.
    pub async fn resolve(&self, addresses: &[Address]) -> Vec<SocketAddr> {
        let names = addresses.iter().filter_map(Address::name).take(NAMES_MAX);
        let lookups = names.map(|name| self.names().resolve(name));
        futures_util::future::join_all(lookups).await;
        self.resolve_cached(addresses)
    }

    /// Returns the DNS resolver.
    pub fn names(&self) -> &Resolver {
        &self.pool.dialler.resolver
    }

    /// Closes the connection to a peer, if any. Unsent data is lost, and the next use dials again.
    pub fn close(&self, peer: NodeId, code: CloseCode, message: &str) {
        if let Some(peer) = self.pool.peer(peer) {
            peer.close(code, message);
        }
    }

    /// Marks the peer as presumed dead. Its connection is closed at the next ACK timeout, so that
    /// the next send dials again.
    pub fn abandon(&self, peer: NodeId) {
        self.pool.mark_presumed_dead(peer);
    }

    /// Clears the dial backoff of a node that is known to be online again. If a dial is in progress
    /// and fails, it is retried.
    pub fn reset_backoff(&self, peer: NodeId) {
        self.pool.reset_backoff(peer);
    }

    /// Reports that member `through` reached a peer that did not respond to this node. The mesh
    /// checks its own path to the peer, and tries that member first as a relay.
    pub fn suggest_relay(&self, peer: NodeId, through: NodeId) {
        self.pool.suggest_relay(peer, through);
    }

    /// Re-evaluates all paths and migrates connections to better ones. Call it when member
    /// addresses change.
    pub fn review_paths(&self) {
        self.pool.review_paths();
    }

    /// Closes all connections. The mesh keeps running.
    pub fn disconnect_all(&self, code: CloseCode, message: &str) {
        for peer in self.pool.peers() {
            peer.close(code, message);
        }
    }

    /// Whether there is a connection with the node now.
    pub fn is_connected(&self, peer: NodeId) -> bool {
        self.pool.peer(peer).is_some()
    }

    /// Returns the status of a connected peer.
    pub fn peer(&self, peer: NodeId) -> Option<PeerStatus> {
        self.pool.peer(peer).map(|peer| peer.status())
    }

    /// Returns the status of all connected peers, in arbitrary order.
    pub fn peers(&self) -> Vec<PeerStatus> {
        self.pool.peers().iter().map(|peer| peer.status()).collect()
    }

    /// Subscribes to mesh events. A subscriber that lags by more than 1024 events misses the oldest
    /// and gets a `Lagged` error with their count.
    pub fn events(&self) -> broadcast::Receiver<Event> {
        self.pool.events.subscribe()
    }

    /// Sets this host's overload factor; 1 means that it is not overloaded. A higher factor
    /// lengthens ACK timeouts and allows fewer concurrent dials, so that reconnects do not add to
    /// the load.
    pub fn slow_down(&self, multiplier: u32) {
        self.pool.overload_factor.store(multiplier.max(1), Ordering::Relaxed);
    }

    /// Returns this host's overload factor, by which timeouts are stretched; 1 if it is not
    /// overloaded.
    pub fn lateness(&self) -> u32 {
        self.pool.overload_factor.load(Ordering::Relaxed)
    }

    /// Returns the counters since startup.
    pub fn totals(&self) -> Totals {
        let mut totals = self.pool.counters.totals();
        for peer in self.pool.peers() {
            let stats = peer.connection.stats();
            totals.bytes_in += stats.udp_rx.bytes;
            totals.bytes_out += stats.udp_tx.bytes;
        }
        totals
    }

    /// Closes all connections with the given code and message, and stops accepting and dialling.
    /// Waits at most half a second for the close frames to be sent.
    pub async fn shutdown(&self, code: CloseCode, message: &str) {
        self.pool.stop();
        for peer in self.pool.peers() {
            peer.close(code, message);
        }
        let endpoint = &self.pool.dialler.endpoint;
        endpoint.close(code.number().into(), message.as_bytes());
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, endpoint.wait_idle()).await.is_err() {
            tracing::debug!("some peers did not confirm the close in time");
        }
    }
}
