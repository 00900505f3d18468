//! The mesh's events, peer status and counters.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use peerage_cluster::mesh::Path;
use peerage_cluster::wire::Hello;
use peerage_types::address::Address;
use peerage_types::id::NodeId;

use crate::paths::dial::DialError;
use crate::wire::disconnect::DisconnectReason;

/// A change in a peer's connection. Events for one peer arrive in order.
#[derive(Debug, Clone)]
pub enum Event {
    /// The peer connected for the first time, or for the first time since it restarted.
    Connected {
        /// The peer.
        peer: NodeId,
        /// The peer's hello.
        hello: Arc<Hello>,
    },
    /// A new connection replaced the previous one, without a restart of the peer's agent.
    Moved {
        /// The peer.
        peer: NodeId,
        /// The previous path.
        from: Path,
        /// The new path.
        to: Path,
        /// Whether recently sent data might be lost, because the previous path was unresponsive or
        /// dropped large packets.
        lossy: bool,
    },
    /// The peer responds, but large packets do not reach it (MTU black hole). No large data is sent
    /// until a large probe gets through.
    Stalled {
        /// The peer.
        peer: NodeId,
    },
    /// An MTU black hole has ended. Frames pushed during it, or shortly before, might be lost. If
    /// the black hole was brief, there was no preceding [`Event::Stalled`].
    Released {
        /// The peer.
        peer: NodeId,
    },
    /// The last connection ended.
    Disconnected {
        /// The peer.
        peer: NodeId,
        /// Why the connection ended.
        reason: DisconnectReason,
    },
    /// The host of a connected or dialled node sent ICMP port unreachable. This is only a hint: the
    /// message could be forged, or the agent could just be restarting.
    Refused {
        /// The affected node.
        peer: NodeId,
        /// The address that refused.
        address: SocketAddr,
    },
    /// A dial failed. The next one waits for the backoff.
    Unreachable {
        /// The node that was dialled.
        peer: NodeId,
        /// The addresses that were tried.
        addresses: Vec<Address>,
        /// Why the dial failed.
        error: DialError,
    },
}

/// A snapshot of a peer's connection.
#[derive(Debug, Clone)]
pub struct PeerStatus {
    /// The peer's id.
    pub peer: NodeId,
    /// The current path.
    pub path: Path,
    /// The source address of the peer's packets. For a relayed path this is an internal placeholder
    /// address.
    pub remote: SocketAddr,
    /// Whether the path is unresponsive, in which case other paths are being tried.
    pub doubted: bool,
    /// The local address that the peer dialled. `None` if this node dialled or the kernel does not
    /// report it.
    pub local: Option<IpAddr>,
    /// QUIC's estimate of the round trip on this path.
    pub rtt: Duration,
    /// The age of the connection.
    pub age: Duration,
    /// The number that identifies the current run of the peer's agent. It increases with each
    /// restart.
    pub boot: u64,
    /// The peer's hello.
    pub hello: Arc<Hello>,
    /// How far the peer's wall clock was ahead of ours at connection time, in milliseconds. `None`
    /// if the handshake was too slow for a useful comparison.
    pub clock_ahead_ms: Option<i64>,
    /// Whether this node opened the connection.
    pub dialled: bool,
    /// The number of QUIC stream and datagram frames, in both directions.
    pub carried: u64,
    /// Bytes of frames that wait to be sent.
    pub outbox_bytes: usize,
    /// Duration of the current MTU black hole. `None` if there is none or it is not confirmed yet.
    pub stalled: Option<Duration>,
}

/// A monotonic counter.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    fn value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        #[derive(Debug, Default)]
        pub(crate) struct Counters {
            $(pub(crate) $name: Counter,)*
        }

        /// The mesh's counters since startup.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
        pub struct Totals {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl Counters {
            pub(crate) fn totals(&self) -> Totals {
                Totals { $($name: self.$name.value(),)* }
            }
        }

        impl Totals {
            /// Returns each counter with its name.
            pub fn named(&self) -> impl Iterator<Item = (&'static str, u64)> {
                [$((stringify!($name), self.$name),)*].into_iter()
            }
        }
    };
}

counters! {
    /// Bytes of UDP payload received on connections with members.
    bytes_in,
    /// Bytes of UDP payload sent on connections with members.
    bytes_out,
    /// Connections with members that completed the hello exchange.
    connections,
    /// Connections that were superseded by another connection to the same member.
    duplicates,
    /// Inbound handshakes.
    handshakes_in,
    /// Inbound handshakes rejected by a concurrency or rate limit. One that starts with two packets can
    /// count twice.
    handshakes_shed,
    /// Peers that this node refused during the hello exchange.
    refused,
    /// Dials that this node began, including dials to find a better path.
    dials,
    /// Dials that failed.
    dials_failed,
    /// ACK timeouts that caused other paths to be tried.
    doubts,
    /// MTU black holes that paused the sending of large data.
    stalls,
    /// Packets relayed for other nodes.
    carried,
    /// Relay packets dropped by a queue or rate limit.
    carried_dropped,
    /// Datagrams received.
    datagrams_in,
    /// Datagrams sent.
    datagrams_out,
    /// Datagrams dropped locally: a queue was full, the peer was unreachable, or they were too
    /// large.
    datagrams_dropped,
    /// Messages received.
    messages_in,
    /// Messages that this node started to send.
    messages_out,
    /// Messages dropped locally: a queue was full, or the peer was slow or unreachable.
    messages_dropped,
    /// Frames received.
    frames_in,
    /// Frames queued to be sent.
    frames_out,
    /// Frames dropped locally because the connection ended, the path dropped large packets, or the
    /// peer was slow or unreachable.
    frames_dropped,
    /// Connections closed because the peer's outbox overflowed.
    overruns,
    /// Sessions that peers opened.
    sessions_in,
    /// Inbound sessions refused because a queue was full.
    sessions_refused,
    /// Sessions opened.
    sessions_out,
    /// Inbound join connections passed to the join handler.
    joins_in,
}
