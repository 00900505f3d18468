//! One authenticated connection to a member, and its send side.
//!
//! `outbox` queues push frames, and `push_copies` repeats some. `black_hole` pauses large data while
//! the path drops large packets.
//! `ack_state` tracks the peer's ACKs. `router` dispatches incoming data, and `limits` enforces
//! per-peer concurrency limits. `stats` defines the mesh's events and counters.

pub(super) mod ack_state;
pub(super) mod black_hole;
pub(super) mod limits;
pub(super) mod outbox;
mod push_copies;
pub(super) mod router;
pub(super) mod stats;

use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bytes::Bytes;
use peerage_base::task::spawn;
use peerage_cluster::mesh::{Condition, ConnectionRank, Path};
use peerage_cluster::wire::{CloseCode, Hello, StreamKind, truncate_message};
use peerage_types::id::NodeId;
use quinn::{Connection, ConnectionError, RecvStream, SendStream, VarInt};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use self::ack_state::AckState;
use self::black_hole::{
    BlackHoleState, FALLBACK_BYTES_MAX, SMALL_BYTES_MAX, send_small_payload, wait_acked_or_cancel,
};
use self::outbox::{EnqueueOutcome, OUTBOX_BYTES_MAX, Outbox, write_frames};
use self::push_copies::{COPY_DELAY, PushCopies};
use self::router::poll_or_spawn;
use self::stats::{Counters, PeerStatus};
use super::paths::relay::RelayPaths;
use super::wire::congestion_observer::AckObserver;
use super::wire::disconnect::DisconnectReason;
use super::wire::frames::{OpenError, kind_byte};
use super::wire::hello::HelloOutcome;
use super::wire::tls::derive_connection_id;

/// Maximum number of in-flight messages per peer. More are dropped.
pub(super) const MESSAGES_OUT_MAX: usize = 32;

/// Maximum number of unacknowledged relay packets per peer. More are dropped.
pub(super) const PACKETS_OUT_MAX: usize = 64;

/// Stream priority of relay packets: below messages and sessions, which have priority 0.
const RELAY_PRIORITY: i32 = -1;

pub(super) struct Peer {
    pub(super) id: NodeId,
    pub(super) connection: Connection,
    pub(super) hello: Arc<Hello>,
    /// Whether this node opened the connection.
    pub(super) dialled: bool,
    pub(super) connected_at: Instant,
    /// The connection's id, which only its two ends can derive.
    pub(super) connection_id: u64,
    /// The id of the older connection that this one replaces, if any.
    pub(super) supersedes: Option<u64>,
    pub(super) ack_state: AckState,
    /// MTU black-hole state: whether large packets reach the peer.
    pub(super) black_hole: Arc<BlackHoleState>,
    clock_ahead_ms: Option<i64>,
    counters: Arc<Counters>,
    relays: Arc<RelayPaths>,
    message_permits: Arc<Semaphore>,
    relay_packet_permits: Arc<Semaphore>,
    outbox: Arc<Outbox>,
    push_copies: Mutex<PushCopies>,
    /// The code and message with which this node closed the connection, if it did.
    closed_with: OnceLock<(CloseCode, String)>,
}

impl Peer {
    pub(super) fn new(
        id: NodeId,
        connection: Connection,
        hello_outcome: HelloOutcome,
        counters: Arc<Counters>,
        relays: Arc<RelayPaths>,
    ) -> Self {
        if let Some(observer) = AckObserver::for_connection(&connection) {
            // No ACK is expected for the full-size packets of the handshake.
            observer.clear_unacked();
        }
        Self {
            id,
            connection_id: derive_connection_id(&connection),
            ack_state: AckState::new(&connection),
            dialled: connection.side().is_client(),
            connection,
            hello: hello_outcome.hello,
            connected_at: Instant::now(),
            supersedes: hello_outcome.supersedes,
            black_hole: Arc::default(),
            clock_ahead_ms: hello_outcome.clock_ahead_ms,
            counters,
            relays,
            message_permits: Arc::new(Semaphore::new(MESSAGES_OUT_MAX)),
            relay_packet_permits: Arc::new(Semaphore::new(PACKETS_OUT_MAX)),
            outbox: Arc::default(),
            push_copies: Mutex::default(),
            closed_with: OnceLock::new(),
        }
    }

    /// Returns the connection's state for path selection.
    pub(super) fn path_condition(&self) -> Condition {
        Condition {
            path: self.path(),
            dialled: self.dialled,
            is_doubted: self.is_suspect(),
            is_stalled: self.black_hole.stalled_since().is_some(),
        }
    }

    /// Returns the attributes that decide which of two connections to the same peer is kept. `own`
    /// is this node's id.
    pub(super) fn connection_rank(&self, own: NodeId) -> ConnectionRank {
        ConnectionRank {
            boot: self.hello.boot,
            dialler: if self.dialled { own } else { self.id },
            is_direct: self.path().is_direct(),
            name: self.connection_id,
            supersedes: self.supersedes,
        }
    }

    /// Sends a datagram. QUIC drops the oldest if too many are queued.
    pub(super) fn send_datagram(&self, bytes: Bytes) {
        match self.connection.send_datagram(bytes) {
            Ok(()) => self.counters.datagrams_out.add(1),
            Err(error) => {
                tracing::debug!(peer = %self.id.short(), %error, "a datagram was not sent");
                self.counters.datagrams_dropped.add(1);
            }
        }
    }

    /// Sends a small payload on its own stream during an MTU black hole. Returns `false` if it is
    /// too large or another send is in flight.
    fn try_send_small_payload(&self, kind: StreamKind, bytes: Bytes) -> bool {
        if bytes.len() > FALLBACK_BYTES_MAX {
            return false;
        }
        let Some(send_guard) = self.black_hole.try_lock_send() else { return false };
        let connection = self.connection.clone();
        let black_hole = self.black_hole.clone();
        poll_or_spawn(async move {
            let _send_guard = send_guard;
            if !send_small_payload(&connection, &black_hole, kind, bytes).await {
                tracing::debug!(?kind, "something small did not arrive");
            }
        });
        true
    }

    /// Sends a message on its own stream, or drops it if too many are in flight. During an MTU
    /// black hole, only one small message is sent at a time and all others are dropped.
    pub(super) fn send_message(&self, kind: StreamKind, bytes: Bytes) {
        if self.black_hole.is_large_data_paused() {
            let is_sent = self.try_send_small_payload(kind, bytes);
            let counter =
                if is_sent { &self.counters.messages_out } else { &self.counters.messages_dropped };
            return counter.add(1);
        }
        let is_large = bytes.len() > SMALL_BYTES_MAX;
        let Ok(permit) = self.message_permits.clone().try_acquire_owned() else {
            return self.counters.messages_dropped.add(1);
        };
        self.counters.messages_out.add(1);
        let connection = self.connection.clone();
        let black_hole = self.black_hole.clone();
        poll_or_spawn(async move {
            let mut permit = Some(permit);
            let sent: Result<(), OpenError> = async {
                let mut stream = connection.open_uni().await?;
                stream.write_all_chunks(&mut [kind_byte(kind), bytes]).await?;
                // `finish` fails only on a closed stream, and this one was just opened.
                let _ = stream.finish();
                // Only a large message counts as in flight until it is acknowledged.
                if !is_large {
                    permit.take();
                }
                wait_acked_or_cancel(stream, &black_hole).await;
                Ok(())
            }
            .await;
            if let Err(error) = sent {
                tracing::debug!(%error, "a message was not sent");
            }
        });
    }

    /// Sends a relay message. Drops it and returns `false` if too many are in flight.
    pub(super) fn send_relay_message(&self, message: Vec<u8>) -> bool {
        if self.black_hole.is_large_data_paused() {
            let is_sent = self.try_send_small_payload(StreamKind::Relay, message.into());
            if !is_sent {
                self.counters.carried_dropped.add(1);
            }
            return is_sent;
        }
        let Ok(permit) = self.relay_packet_permits.clone().try_acquire_owned() else {
            self.counters.carried_dropped.add(1);
            return false;
        };
        let connection = self.connection.clone();
        let black_hole = self.black_hole.clone();
        poll_or_spawn(async move {
            let _permit = permit;
            let Ok(mut stream) = connection.open_uni().await else { return };
            let _ = stream.set_priority(RELAY_PRIORITY);
            let mut chunks = [kind_byte(StreamKind::Relay), message.into()];
            if stream.write_all_chunks(&mut chunks).await.is_ok() {
                let _ = stream.finish();
            }
            // Hold the permit until the packet is acknowledged, to bound the data in flight to a
            // slow peer.
            wait_acked_or_cancel(stream, &black_hole).await;
        });
        true
    }

    /// Returns the current path. The path of an inbound connection changes when the peer's address
    /// changes.
    pub(super) fn path(&self) -> Path {
        self.relays.path_for_address(self.connection.remote_address())
    }

    /// Returns whether this peer can be used for relaying: it supports relaying, is connected
    /// directly, is responsive and has no MTU black hole.
    pub(super) fn can_relay(&self) -> bool {
        let is_healthy = !self.is_suspect() && !self.black_hole.is_large_data_paused();
        self.hello.carries && self.path().is_direct() && is_healthy
    }

    /// Returns whether an ACK timed out on this connection and none has arrived since.
    pub(super) fn is_suspect(&self) -> bool {
        self.ack_state.is_suspect()
    }

    /// Returns the bytes that are queued in the outbox or being written.
    pub(super) fn outbox_bytes(&self) -> usize {
        self.outbox.queued_bytes()
    }

    /// Queues a frame for the push stream. Returns `false` if it was dropped. During an MTU black
    /// hole, only small frames are queued, up to a low limit. A full outbox also closes the
    /// connection.
    pub(super) fn push_frame(self: &Arc<Self>, frame: Bytes) -> bool {
        if self.black_hole.is_large_data_paused() && !self.outbox.can_queue_small(&frame) {
            self.counters.frames_dropped.add(1);
            return false;
        }
        match self.outbox.enqueue_frame(frame.clone()) {
            EnqueueOutcome::Queued => self.outbox.wake_writer(),
            EnqueueOutcome::First => {
                spawn(write_frames(
                    self.connection.clone(),
                    self.outbox.clone(),
                    self.black_hole.clone(),
                    self.counters.clone(),
                ));
            }
            EnqueueOutcome::Full => {
                self.counters.overruns.add(1);
                self.counters.frames_dropped.add(1);
                let message = format!("the send queue is full ({OUTBOX_BYTES_MAX} bytes)");
                self.close(CloseCode::Overrun, &message);
                return false;
            }
        }
        self.counters.frames_out.add(1);
        self.copy_frame_if_distant(frame);
        true
    }

    fn copy_frame_if_distant(self: &Arc<Self>, frame: Bytes) {
        let min_rtt = self.connection.stats().path.min_rtt;
        let mut copies = self.push_copies.lock().unwrap_or_else(PoisonError::into_inner);
        if !copies.should_copy(frame.len(), min_rtt, self.connected_at.elapsed()) {
            return;
        }
        let peer = self.clone();
        spawn(async move {
            sleep(COPY_DELAY).await;
            if !peer.black_hole.is_large_data_paused() {
                peer.send_message(StreamKind::PushCopy, frame);
            }
        });
    }

    /// Opens a session and sends its kind byte, which makes the stream visible to the peer.
    pub(super) async fn open_session(
        &self,
        kind: StreamKind,
    ) -> Result<(SendStream, RecvStream), OpenError> {
        let (mut send, recv) = self.connection.open_bi().await?;
        send.write_all_chunks(&mut [kind_byte(kind)]).await?;
        self.counters.sessions_out.add(1);
        Ok((send, recv))
    }

    /// Closes the connection with a code and a message truncated by [`truncate_message`]. Unsent data is lost.
    pub(super) fn close(&self, code: CloseCode, message: &str) {
        let message = truncate_message(message);
        // If the connection was closed before, `set` fails and the first close reason is kept.
        let _ = self.closed_with.set((code, message.to_owned()));
        self.connection.close(VarInt::from_u32(code.number()), message.as_bytes());
    }

    pub(super) fn disconnect_reason(&self, error: &ConnectionError) -> DisconnectReason {
        match (error, self.closed_with.get().cloned()) {
            (ConnectionError::LocallyClosed, Some((code, message))) => {
                DisconnectReason::Here { code, message }
            }
            _ => DisconnectReason::from_error(error),
        }
    }

    pub(super) fn status(&self) -> PeerStatus {
        let stats = self.connection.stats();
        PeerStatus {
            carried: [stats.frame_rx, stats.frame_tx]
                .iter()
                .map(|frames| frames.stream + frames.datagram)
                .sum(),
            peer: self.id,
            path: self.path(),
            remote: self.connection.remote_address(),
            doubted: self.is_suspect(),
            local: self.connection.local_ip().map(|ip| ip.to_canonical()),
            rtt: self.connection.rtt(),
            age: self.connected_at.elapsed(),
            boot: self.hello.boot,
            hello: self.hello.clone(),
            clock_ahead_ms: self.clock_ahead_ms,
            dialled: self.dialled,
            outbox_bytes: self.outbox.queued_bytes(),
            stalled: self.black_hole.stalled_since().map(|since| since.elapsed()),
        }
    }
}
