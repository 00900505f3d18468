//! Forwards incoming traffic from members to its owning task, with bounded concurrency.

use std::sync::Arc;

use peerage_cluster::wire::CloseCode;
use peerage_mesh::{Datagram, Frame, Mesh, Message, PerPeerLimits, Session};
use tokio::sync::{Mutex, Semaphore, mpsc};
use tracing::{debug, warn};

use super::liveness::ReceivedDatagram;
use super::members::Members;
use super::node_meta::ReceivedMessage;
use super::sessions::Sessions;
use super::tasks::Tasks;
use crate::admission::{PendingAdmissions, serve_invite_usage_query};
use crate::replica::sync::SyncError;
use crate::replica::{ReplicaHandle, WriteFailure};

/// Maximum number of inbound sync sessions that are served concurrently.
const SESSIONS_SERVED_MAX: usize = 16;
const SESSIONS_PER_PEER_MAX: usize = 2;

/// A queue of incoming mesh traffic. It is shared so that it outlives a membership; the current
/// membership's task holds the lock.
pub type SharedReceiver<T> = Arc<Mutex<mpsc::Receiver<T>>>;

/// The mesh's queues of incoming traffic from members.
#[derive(Clone)]
pub struct Inbound {
    /// Datagrams for the failure detector.
    pub datagrams: SharedReceiver<Datagram>,
    /// Node metadata messages from other members.
    pub vitals: SharedReceiver<Message>,
    /// The digests of other members.
    pub digests: SharedReceiver<Message>,
    /// Changes that other members push to the replica.
    pub frames: SharedReceiver<Frame>,
    /// Anti-entropy sessions that other members open.
    pub sessions: SharedReceiver<Session>,
    /// Queries about the use count of invitations.
    pub questions: SharedReceiver<Session>,
    /// Queries for this node's clock.
    pub clocks: SharedReceiver<Session>,
    /// GC round requests.
    pub cuts: SharedReceiver<Session>,
}

pub(super) async fn forward_datagrams(
    queue: SharedReceiver<Datagram>,
    to: mpsc::Sender<ReceivedDatagram>,
) {
    let mut queue = queue.lock().await;
    while let Some(Datagram { from, bytes }) = queue.recv().await {
        // A full queue loses datagrams, as a network would.
        let _ = to.try_send(ReceivedDatagram { from, bytes });
    }
}

pub(super) async fn forward_messages(
    queue: SharedReceiver<Message>,
    to: mpsc::Sender<ReceivedMessage>,
) {
    let mut queue = queue.lock().await;
    while let Some(Message { from, bytes }) = queue.recv().await {
        let _ = to.try_send(ReceivedMessage { from, bytes });
    }
}

pub(super) async fn receive_pushes(
    frames: SharedReceiver<Frame>,
    members: Members,
    sessions: Sessions,
    mesh: Mesh,
    tasks: Tasks,
) {
    let mut frames = frames.lock().await;
    // Each frame carries a permit from its sender's own limit, held until it is processed. A slow
    // frame therefore delays only frames from the same peer.
    while let Some(Frame { from, bytes, place: permit }) = frames.recv().await {
        // Pushes are also accepted from a peer that was just removed, as long as it can still
        // contest its removal.
        let roster = members.roster();
        if !roster.member(&from).is_some_and(|peer| peer.is_current() || peer.can_refute()) {
            continue;
        }
        let sessions = sessions.clone();
        let mesh = mesh.clone();
        tasks.spawn(async move {
            match sessions.handle_push(from, &bytes).await {
                Ok(()) => {}
                Err(SyncError::Own(WriteFailure::Stopping)) => {
                    debug!(peer = %from.short(), "a push came as this node stops");
                }
                // The node's notice reports a failing disk once, however many pushes arrive.
                Err(SyncError::Own(error @ WriteFailure::Disk(_))) => {
                    debug!(peer = %from.short(), %error, "a push was not stored");
                }
                Err(error) if error.is_of_a_newer_version() => {
                    debug!(peer = %from.short(), %error, "a push was skipped");
                }
                Err(error) => {
                    warn!(peer = %from.short(), %error, "a push failed");
                    if error.is_the_peers_fault() {
                        mesh.close(from, CloseCode::Protocol, &error.to_string());
                    }
                }
            }
            drop(permit);
        });
    }
}

pub(super) async fn serve_sync_sessions(
    incoming: SharedReceiver<Session>,
    replica: ReplicaHandle,
    sessions: Sessions,
    tasks: Tasks,
) {
    let mut incoming = incoming.lock().await;
    let session_slots = Arc::new(Semaphore::new(SESSIONS_SERVED_MAX));
    let peer_limits = PerPeerLimits::new(SESSIONS_PER_PEER_MAX);
    while let Some(session) = incoming.recv().await {
        let Ok(peer_permit) = peer_limits.semaphore_for_peer(session.from).try_acquire_owned()
        else {
            session.refuse_as_busy();
            continue;
        };
        if replica.is_closed() {
            // A closed replica means that this node is leaving. The session is dropped, so that the
            // peer does not count on this node to keep a copy of its changes.
            continue;
        }
        let sessions = sessions.clone();
        let session_slots = session_slots.clone();
        tasks.spawn(async move {
            let Ok(permit) = session_slots.acquire_owned().await else { return };
            let Session { from, send, recv } = session;
            if let Err(error) = sessions.run_session_with_retries(from, send, recv).await {
                debug!(peer = %from.short(), %error, "a session ended early");
            }
            drop((permit, peer_permit));
        });
    }
}

pub(super) async fn serve_invite_queries(
    queries: SharedReceiver<Session>,
    members: Members,
    pending: Arc<PendingAdmissions>,
    tasks: Tasks,
) {
    let mut queries = queries.lock().await;
    while let Some(Session { from, mut send, mut recv }) = queries.recv().await {
        let roster = members.roster();
        let pending = pending.clone();
        tasks.spawn(async move {
            if let Err(error) =
                serve_invite_usage_query(&roster, &pending, &mut send, &mut recv).await
            {
                debug!(peer = %from.short(), %error, "a question was not answered");
            }
        });
    }
}
