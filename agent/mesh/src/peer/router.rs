//! Dispatches incoming data to the task that serves each stream kind.
//!
//! Each kind has one bounded queue, created before the mesh starts. A full queue never blocks the
//! others: datagrams and messages are dropped and counted, sessions are refused with a code, and
//! push streams apply per-peer backpressure through QUIC flow control.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use peerage_base::task::spawn;
use peerage_cluster::wire::{CloseCode, StreamCode, StreamKind};
use peerage_types::id::NodeId;
use quinn::{Connection, ConnectionError, ReadError, RecvStream, SendStream};
use tokio::io::AsyncReadExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;

use super::limits::PerPeerLimits;
use super::stats::Counters;
use crate::paths::relay::RelayPath;
use crate::preauth::PendingJoin;
use crate::tcp_upgrade::TcpUpgrade;
use crate::wire::frames::{FrameError, read_frame};

/// Timeout for receiving a whole message, from its first byte to its last.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Number of permits for unprocessed push frames per peer, across all its connections. A frame
/// takes one permit, plus one per [`BYTES_PER_PERMIT`]. Further frames wait on the peer's own
/// connections, so slow frames do not block other peers.
const PERMITS_PER_PEER: usize = 16;
const BYTES_PER_PERMIT: usize = 128 * 1024;

/// A datagram from a peer. Datagrams may be lost, duplicated or reordered.
#[derive(Debug)]
pub struct Datagram {
    /// The node that sent the datagram.
    pub from: NodeId,
    /// The payload.
    pub bytes: Bytes,
}

/// A complete message from a peer.
#[derive(Debug)]
pub struct Message {
    /// The node that sent the message.
    pub from: NodeId,
    /// The payload, at most [`StreamKind::frame_bytes_max`] bytes.
    pub bytes: Bytes,
}

/// A bidirectional stream that a peer opened.
#[derive(Debug)]
pub struct Session {
    /// The node that opened the session.
    pub from: NodeId,
    /// The stream to the peer.
    pub send: SendStream,
    /// The stream from the peer, with the kind byte already consumed.
    pub recv: RecvStream,
}

impl Session {
    /// Rejects the session because this node is busy.
    pub fn refuse_as_busy(self) {
        refuse_session(self.send, self.recv, StreamCode::Busy);
    }
}

/// A frame from a peer's push stream. Frames of one stream arrive in order and without gaps. After
/// resetting a stream, the peer opens a new one.
#[derive(Debug)]
pub struct Frame {
    /// The node that sent the frame.
    pub from: NodeId,
    /// The payload, at most [`StreamKind::frame_bytes_max`] bytes.
    pub bytes: Bytes,
    /// Permits that limit how many of the sender's frames are unprocessed. Hold them until this
    /// frame has been processed.
    pub place: OwnedSemaphorePermit,
}

/// An inbound connection that uses the join protocol. It comes from a node that wants to join, or
/// from a member that checks whether it can reach this joining node. The receiver must close it. It
/// has no access to member streams.
#[derive(Debug)]
pub struct IncomingJoin {
    /// The established connection. The mesh closes it after a time limit.
    pub connection: Connection,
    /// The remote node. Only its key is verified, not its membership.
    pub peer: NodeId,
    /// The remote address.
    pub remote: SocketAddr,
    /// The connection's slot in the limit on unauthenticated connections.
    pub pending_join: PendingJoin,
}

/// A connection with a member that carries one bulk transfer. Dropping it and its streams closes it.
#[derive(Debug)]
pub struct BulkConnection {
    /// The member, which has proved its key.
    pub peer: NodeId,
    /// The connection.
    pub connection: Connection,
    /// Negotiates TCP for the streams with the data. Either both ends have it, or neither has.
    pub tcp_upgrade: Option<Arc<TcpUpgrade>>,
    /// Keeps the path through a relay open.
    pub(crate) _relay: Option<Arc<RelayPath>>,
}

/// Maps stream kinds to the tasks that serve them. All kinds must be registered before the mesh
/// starts.
#[derive(Debug)]
pub struct Router {
    /// Per-peer limits for push frames.
    frame_limits: PerPeerLimits,
    datagrams: Option<mpsc::Sender<Datagram>>,
    messages: HashMap<StreamKind, mpsc::Sender<Message>>,
    frames: HashMap<StreamKind, mpsc::Sender<Frame>>,
    sessions: HashMap<StreamKind, mpsc::Sender<Session>>,
    joins: Option<mpsc::Sender<IncomingJoin>>,
    bulk: Option<mpsc::Sender<BulkConnection>>,
}

impl Default for Router {
    fn default() -> Self {
        Self {
            frame_limits: PerPeerLimits::new(PERMITS_PER_PEER),
            datagrams: None,
            messages: HashMap::new(),
            frames: HashMap::new(),
            sessions: HashMap::new(),
            joins: None,
            bulk: None,
        }
    }
}

impl Router {
    /// Creates a router with no handlers.
    pub fn new() -> Self {
        Self::default()
    }

    /// Registers a queue of size `capacity` for datagrams.
    pub fn datagrams(&mut self, capacity: usize) -> mpsc::Receiver<Datagram> {
        let (sender, receiver) = mpsc::channel(capacity);
        self.datagrams = Some(sender);
        receiver
    }

    /// Registers a queue of size `capacity` for messages of `kind`.
    pub fn messages(&mut self, kind: StreamKind, capacity: usize) -> mpsc::Receiver<Message> {
        let (sender, receiver) = mpsc::channel(capacity);
        self.messages.insert(kind, sender);
        receiver
    }

    /// Registers a queue of size `capacity` for the push frames of all peers, which are served in
    /// turn. In addition, each peer can have one frame waiting for space in the queue.
    pub fn frames(&mut self, capacity: usize) -> mpsc::Receiver<Frame> {
        let (sender, receiver) = mpsc::channel(capacity);
        self.frames.insert(StreamKind::Push, sender);
        receiver
    }

    /// Registers a queue of size `capacity` for sessions of `kind`.
    pub fn sessions(&mut self, kind: StreamKind, capacity: usize) -> mpsc::Receiver<Session> {
        let (sender, receiver) = mpsc::channel(capacity);
        self.sessions.insert(kind, sender);
        receiver
    }

    /// Registers a queue of size `capacity` for join connections.
    pub fn joins(&mut self, capacity: usize) -> mpsc::Receiver<IncomingJoin> {
        let (sender, receiver) = mpsc::channel(capacity);
        self.joins = Some(sender);
        receiver
    }

    /// Registers a queue of size `capacity` for bulk connections.
    pub fn bulk_connections(&mut self, capacity: usize) -> mpsc::Receiver<BulkConnection> {
        let (sender, receiver) = mpsc::channel(capacity);
        self.bulk = Some(sender);
        receiver
    }

    /// Queues a bulk connection, or closes it if the queue is full or missing.
    pub(crate) fn enqueue_bulk(&self, bulk: BulkConnection) {
        let connection = bulk.connection.clone();
        let is_queued = self.bulk.as_ref().is_some_and(|queue| queue.try_send(bulk).is_ok());
        if !is_queued {
            connection.close(CloseCode::Busy.number().into(), b"too many transfers at once");
        }
    }

    /// Queues a join connection. Returns it as the error if the queue is full or missing.
    pub(crate) fn enqueue_join(&self, join: IncomingJoin) -> Result<(), IncomingJoin> {
        match &self.joins {
            Some(joins) => joins.try_send(join).map_err(mpsc::error::TrySendError::into_inner),
            None => Err(join),
        }
    }
}

/// Dispatches all incoming data until the connection ends, and returns the reason.
pub(crate) async fn dispatch_incoming(
    connection: Connection,
    from: NodeId,
    router: Arc<Router>,
    counters: Arc<Counters>,
) -> ConnectionError {
    let frame_permits = router.frame_limits.semaphore_for_peer(from);
    let inbound =
        InboundDispatcher { connection: connection.clone(), from, router, counters, frame_permits };
    loop {
        tokio::select! {
            biased;
            datagram = connection.read_datagram() => match datagram {
                Ok(bytes) => inbound.handle_datagram(bytes),
                Err(error) => return error,
            },
            stream = connection.accept_uni() => match stream {
                Ok(recv) => poll_or_spawn(inbound.clone().handle_uni_stream(recv)),
                Err(error) => return error,
            },
            stream = connection.accept_bi() => match stream {
                Ok((send, recv)) => poll_or_spawn(inbound.clone().handle_bi_stream(send, recv)),
                Err(error) => return error,
            },
        }
    }
}

/// Polls a future once and spawns it only if it is pending. Most messages are already complete and
/// need no task.
pub(crate) fn poll_or_spawn(future: impl Future<Output = ()> + Send + 'static) {
    let mut future = Box::pin(future);
    if future.as_mut().now_or_never().is_none() {
        spawn(future);
    }
}

#[derive(Clone)]
struct InboundDispatcher {
    connection: Connection,
    from: NodeId,
    router: Arc<Router>,
    counters: Arc<Counters>,
    /// The peer's permits for push frames.
    frame_permits: Arc<Semaphore>,
}

impl InboundDispatcher {
    fn handle_datagram(&self, bytes: Bytes) {
        self.counters.datagrams_in.add(1);
        let datagram = Datagram { from: self.from, bytes };
        let sent = self.router.datagrams.as_ref().map(|queue| queue.try_send(datagram));
        if !matches!(sent, Some(Ok(()))) {
            self.counters.datagrams_dropped.add(1);
        }
    }

    async fn handle_uni_stream(self, mut recv: RecvStream) {
        let kind = match timeout(MESSAGE_TIMEOUT, recv.read_u8()).await {
            Ok(Ok(byte)) => StreamKind::from_byte(byte),
            Ok(Err(_)) => return,
            Err(_) => return stop_stream(&mut recv, StreamCode::TooSlow),
        };
        let Some(kind) = kind else {
            return stop_stream(&mut recv, StreamCode::UnknownKind);
        };
        if let Some(queue) = self.router.messages.get(&kind) {
            self.receive_message(kind, queue, recv).await;
        } else if let Some(queue) = self.router.frames.get(&kind) {
            self.receive_frames(kind, queue, recv).await;
        } else if kind == StreamKind::PushCopy {
            self.receive_frame_copy(recv).await;
        } else {
            stop_stream(&mut recv, StreamCode::UnknownKind);
        }
    }

    async fn receive_message(
        &self,
        kind: StreamKind,
        queue: &mpsc::Sender<Message>,
        mut recv: RecvStream,
    ) {
        match timeout(MESSAGE_TIMEOUT, read_to_end_bounded(&mut recv, kind.frame_bytes_max())).await
        {
            Ok(Ok(Some(bytes))) => {
                self.counters.messages_in.add(1);
                if queue.try_send(Message { from: self.from, bytes }).is_err() {
                    self.counters.messages_dropped.add(1);
                }
            }
            Ok(Ok(None)) => stop_stream(&mut recv, StreamCode::TooLong),
            Ok(Err(_)) => {}
            Err(_) => stop_stream(&mut recv, StreamCode::TooSlow),
        }
    }

    /// Queues the copy of a push frame, unless it would have to wait. It would then hold one of the
    /// peer's streams, which messages need.
    async fn receive_frame_copy(&self, mut recv: RecvStream) {
        let reading = read_to_end_bounded(&mut recv, StreamKind::PushCopy.frame_bytes_max());
        if let Ok(Ok(Some(bytes))) = timeout(MESSAGE_TIMEOUT, reading).await
            && let Some(queue) = self.router.frames.get(&StreamKind::Push)
            && let Ok(place) = self.frame_permits.clone().try_acquire_owned()
            && queue.try_send(Frame { from: self.from, bytes, place }).is_ok()
        {
            self.counters.messages_in.add(1);
        } else {
            self.counters.messages_dropped.add(1);
        }
    }

    async fn receive_frames(
        &self,
        kind: StreamKind,
        queue: &mpsc::Sender<Frame>,
        mut recv: RecvStream,
    ) {
        loop {
            match read_frame(&mut recv, kind.frame_bytes_max()).await {
                Ok(Some(bytes)) => {
                    self.counters.frames_in.add(1);
                    let count = (1 + bytes.len() / BYTES_PER_PERMIT).min(PERMITS_PER_PEER) as u32;
                    let permit = self.frame_permits.clone().acquire_many_owned(count).await;
                    let Ok(permit) = permit else { return };
                    if queue.send(Frame { from: self.from, bytes, place: permit }).await.is_err() {
                        return stop_stream(&mut recv, StreamCode::UnknownKind);
                    }
                }
                Ok(None) | Err(FrameError::CutShort | FrameError::Stream(_)) => return,
                // The rest of the stream cannot be split into frames. A peer that sends this breaks
                // the protocol, so its whole connection is closed.
                Err(error @ FrameError::TooLong { .. }) => {
                    tracing::warn!(peer = %self.from.short(), %error, "closing the connection");
                    let code = CloseCode::Protocol.number().into();
                    return self.connection.close(code, error.to_string().as_bytes());
                }
            }
        }
    }

    async fn handle_bi_stream(self, send: SendStream, mut recv: RecvStream) {
        let kind = match timeout(MESSAGE_TIMEOUT, recv.read_u8()).await {
            Ok(Ok(byte)) => StreamKind::from_byte(byte),
            Ok(Err(_)) => return,
            Err(_) => return refuse_session(send, recv, StreamCode::TooSlow),
        };
        let Some(queue) = kind.and_then(|kind| self.router.sessions.get(&kind)) else {
            return refuse_session(send, recv, StreamCode::UnknownKind);
        };
        self.counters.sessions_in.add(1);
        // Queue capacity is reserved before the session is built. A failed send would drop the
        // streams, and the peer would not get our `Busy` error code.
        match queue.try_reserve() {
            Ok(reservation) => reservation.send(Session { from: self.from, send, recv }),
            Err(_) => {
                self.counters.sessions_refused.add(1);
                refuse_session(send, recv, StreamCode::Busy);
            }
        }
    }
}

/// Reads the rest of a stream. Returns `None` if it exceeds `max_bytes`.
///
/// Uses ordered reads, like the read of the kind byte. quinn's `read_to_end` is unordered, and the
/// two must not be mixed on one stream (quinn-proto 0.11.19): after a duplicated packet it returns
/// bytes that were already read, which corrupts the message and overflows quinn's byte count when
/// the stream is dropped.
async fn read_to_end_bounded(
    recv: &mut RecvStream,
    max_bytes: usize,
) -> Result<Option<Bytes>, ReadError> {
    let mut message = BytesMut::new();
    let ordered = true;
    // One byte beyond the limit shows that the stream is too long.
    while let Some(chunk) = recv.read_chunk(max_bytes + 1 - message.len(), ordered).await? {
        message.extend_from_slice(&chunk.bytes);
        if message.len() > max_bytes {
            return Ok(None);
        }
    }
    Ok(Some(message.freeze()))
}

/// Stops a receive stream, ignoring the error if it is already closed.
fn stop_stream(recv: &mut RecvStream, code: StreamCode) {
    let _ = recv.stop(code.number().into());
}

fn refuse_session(mut send: SendStream, mut recv: RecvStream, code: StreamCode) {
    let _ = send.reset(code.number().into());
    stop_stream(&mut recv, code);
}
