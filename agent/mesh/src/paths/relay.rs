//! Relay paths: synthetic addresses that lead through another member.
//!
//! Two nodes that cannot reach each other directly still run QUIC end to end. The socket under the
//! endpoint assigns a synthetic address to each (peer, relay) pair. Packets that QUIC sends to such
//! an address go to the relay, and relayed packets are passed to QUIC as if they came from that
//! address. The relay therefore cannot read the traffic, and a relayed connection works like any
//! other.

use std::collections::HashMap;
use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use bytes::Bytes;
use peerage_cluster::mesh::Path;
use peerage_cluster::wire::RELAY_PACKET_BYTES_MAX;
use peerage_types::id::NodeId;
use peerage_types::links::canonical;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

use crate::wire::endpoint::IDLE_TIMEOUT;

/// Maximum number of relay paths. One that has been unused for [`IDLE_TIMEOUT`] can be evicted.
const RELAY_PATHS_MAX: usize = 4096;

/// Capacity of the inbound and outbound packet queues. Excess packets are dropped, as on a
/// congested network.
const PACKETS_MAX: usize = 512;

/// First octet of the placeholder addresses that stand for relay paths. 240.0.0.0/8 is reserved and
/// unroutable (RFC 1112, section 4), so no real node address is in it. The port is arbitrary.
const PREFIX: u8 = 240;
const PORT: u16 = 1;

/// A path to a peer through another member.
pub(crate) struct RelayPath {
    pub(crate) peer: NodeId,
    pub(crate) through: NodeId,
    /// The placeholder address under which QUIC sees this path.
    pub(crate) address: SocketAddr,
    /// Notified when the relay reports that it cannot reach the peer.
    pub(crate) refused: Notify,
    last_used: Mutex<Instant>,
}

impl RelayPath {
    fn touch(&self) {
        *self.last_used.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    fn last_used_at(&self) -> Instant {
        *self.last_used.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for RelayPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RelayPath({} through {})", self.peer.short(), self.through.short())
    }
}

/// A packet to be sent through a relay.
pub(crate) struct OutboundRelayPacket {
    pub(crate) relay_path: Arc<RelayPath>,
    pub(crate) bytes: Bytes,
}

pub(crate) struct RelayPaths {
    /// Whether the socket is IPv6, so that QUIC expects IPv4-mapped addresses.
    is_ipv6: bool,
    table: Mutex<RelayPathTable>,
    inbound: mpsc::Sender<(SocketAddr, Bytes)>,
}

#[derive(Default)]
struct RelayPathTable {
    /// The relay paths by number, at most [`RELAY_PATHS_MAX`]. `by_ends` indexes the same paths.
    by_number: HashMap<u32, Arc<RelayPath>>,
    by_ends: HashMap<(NodeId, NodeId), u32>,
    next: u32,
}

impl RelayPaths {
    /// Returns the path to `peer` via `through`, creating it if needed. Returns `None` if the table
    /// is full.
    pub(crate) fn get_or_insert(&self, peer: NodeId, through: NodeId) -> Option<Arc<RelayPath>> {
        let mut table = self.lock();
        if let Some(existing) = table.get(peer, through) {
            existing.touch();
            return Some(existing);
        }
        if table.by_ends.len() >= RELAY_PATHS_MAX && !table.evict_idle_path() {
            return None;
        }
        let number = table.next_free_path_number();
        let [_, a, b, c] = number.to_be_bytes();
        let v4 = Ipv4Addr::new(PREFIX, a, b, c);
        let address = if self.is_ipv6 {
            (v4.to_ipv6_mapped(), PORT).into()
        } else {
            SocketAddrV4::new(v4, PORT).into()
        };
        let refused = Notify::new();
        let last_used = Mutex::new(Instant::now());
        let relay_path = Arc::new(RelayPath { peer, through, address, refused, last_used });
        table.by_number.insert(number, relay_path.clone());
        table.by_ends.insert((peer, through), number);
        Some(relay_path)
    }

    /// Returns the relay path for a synthetic address.
    pub(crate) fn by_address(&self, address: SocketAddr) -> Option<Arc<RelayPath>> {
        let number = path_number(address)?;
        self.lock().by_number.get(&number).cloned()
    }

    /// Converts a remote address reported by QUIC to a direct or relayed path.
    pub(crate) fn path_for_address(&self, address: SocketAddr) -> Path {
        match self.by_address(address) {
            Some(relay_path) => Path::Through(relay_path.through),
            None => Path::Direct(canonical(address)),
        }
    }

    /// Whether a path to `peer` via `through` exists.
    pub(crate) fn contains(&self, peer: NodeId, through: NodeId) -> bool {
        self.lock().by_ends.contains_key(&(peer, through))
    }

    /// Passes a packet from `peer`, relayed by `through`, to QUIC. Returns `false` if it was
    /// dropped.
    pub(crate) fn inject_packet(&self, peer: NodeId, through: NodeId, packet: Bytes) -> bool {
        let Some(relay_path) = self.get_or_insert(peer, through) else { return false };
        self.inbound.try_send((relay_path.address, packet)).is_ok()
    }

    /// Fails pending dials over this path immediately, because the relay cannot reach the peer.
    pub(crate) fn notify_relay_refused(&self, peer: NodeId, through: NodeId) {
        if let Some(relay_path) = self.lock().get(peer, through) {
            relay_path.refused.notify_waiters();
        }
    }

    fn lock(&self) -> MutexGuard<'_, RelayPathTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RelayPathTable {
    fn get(&self, peer: NodeId, through: NodeId) -> Option<Arc<RelayPath>> {
        let number = self.by_ends.get(&(peer, through))?;
        self.by_number.get(number).cloned()
    }

    /// Evicts the least recently used path, provided that it has been idle for longer than a
    /// connection survives. Returns whether there is space for a new path.
    fn evict_idle_path(&mut self) -> bool {
        let oldest = self.by_number.iter().min_by_key(|(_, relay_path)| relay_path.last_used_at());
        let Some((number, relay_path)) = oldest else { return true };
        if relay_path.last_used_at().elapsed() < IDLE_TIMEOUT {
            return false;
        }
        let number = *number;
        let ends = (relay_path.peer, relay_path.through);
        self.by_number.remove(&number);
        self.by_ends.remove(&ends);
        true
    }

    /// Returns an unused path number. The 24-bit range is far larger than [`RELAY_PATHS_MAX`].
    fn next_free_path_number(&mut self) -> u32 {
        loop {
            self.next = (self.next + 1) % (1 << 24);
            if !self.by_number.contains_key(&self.next) {
                return self.next;
            }
        }
    }
}

fn path_number(address: SocketAddr) -> Option<u32> {
    match canonical(address) {
        SocketAddr::V4(v4) if v4.ip().octets()[0] == PREFIX => {
            let [_, a, b, c] = v4.ip().octets();
            Some(u32::from_be_bytes([0, a, b, c]))
        }
        _ => None,
    }
}

/// A socket wrapper that sends packets for relay placeholder addresses through the relay. It only
/// enqueues them, because QUIC calls it with locks held.
pub(crate) struct RelaySocket {
    socket: Arc<dyn AsyncUdpSocket>,
    pub(crate) relays: Arc<RelayPaths>,
    outbound: mpsc::Sender<OutboundRelayPacket>,
    injected: Mutex<mpsc::Receiver<(SocketAddr, Bytes)>>,
}

impl RelaySocket {
    /// Wraps `socket`. Also returns the queue of packets to be sent to relays.
    pub(crate) fn new(
        socket: Arc<dyn AsyncUdpSocket>,
    ) -> io::Result<(Arc<Self>, mpsc::Receiver<OutboundRelayPacket>)> {
        let (outbound, packets) = mpsc::channel(PACKETS_MAX);
        let (inbound, injected) = mpsc::channel(PACKETS_MAX);
        let is_ipv6 = socket.local_addr()?.is_ipv6();
        let relays = Arc::new(RelayPaths { is_ipv6, table: Mutex::default(), inbound });
        Ok((Arc::new(Self { socket, relays, outbound, injected: Mutex::new(injected) }), packets))
    }
}

impl fmt::Debug for RelaySocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RelaySocket").field("socket", &self.socket).finish_non_exhaustive()
    }
}

impl AsyncUdpSocket for RelaySocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.socket.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if path_number(transmit.destination).is_none() {
            return self.socket.try_send(transmit);
        }
        let Some(relay_path) = self.relays.by_address(transmit.destination) else { return Ok(()) };
        relay_path.touch();
        let size = transmit.segment_size.unwrap_or(transmit.contents.len()).max(1);
        for packet in transmit.contents.chunks(size) {
            // Drop oversized MTU probes, so that QUIC learns the size limit of the relay path.
            if packet.len() <= RELAY_PACKET_BYTES_MAX {
                let bytes = Bytes::copy_from_slice(packet);
                // A full queue loses packets, as a network would.
                let _ = self
                    .outbound
                    .try_send(OutboundRelayPacket { relay_path: relay_path.clone(), bytes });
            }
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut count = 0;
        let mut injected = self.injected.lock().unwrap_or_else(PoisonError::into_inner);
        while count < bufs.len().min(meta.len())
            && let Poll::Ready(Some((addr, packet))) = injected.poll_recv(cx)
        {
            let len = packet.len();
            if let Some(buffer) = bufs[count].get_mut(..len) {
                buffer.copy_from_slice(&packet);
                meta[count] = RecvMeta { addr, len, stride: len, ecn: None, dst_ip: None };
                count += 1;
            }
        }
        drop(injected);
        if count > 0 { Poll::Ready(Ok(count)) } else { self.socket.poll_recv(cx, bufs, meta) }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}
