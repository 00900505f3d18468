//! Carries what arrives from members to the task that owns it, in bounded numbers at once.

use std::sync::Arc;

use peerage_cluster::roster::Member;
use peerage_cluster::wire::CloseCode;
use peerage_mesh::{Datagram, Frame, Mesh, Message, Session, Shares};
use tokio::sync::{Mutex, Semaphore, mpsc};
use tracing::{debug, warn};

use super::liveness::Heard;
use super::members::Members;
use super::sessions::Sessions;
use super::tasks::Tasks;
use super::vitals::Received;
use crate::admission::{Pending, answer};
use crate::replica::sync::SyncError;
use crate::replica::{ReplicaHandle, WriteFailure};

/// How many sessions that other members began are served at once, and how many of one member: the
/// first may be one of a connection that is gone, and that the member has given up.
const SESSIONS_SERVED_MAX: usize = 16;
const SESSIONS_EACH_MAX: usize = 2;

/// A queue of the mesh, lent to one membership after the other.
pub type Lent<T> = Arc<Mutex<mpsc::Receiver<T>>>;

/// Where the mesh hands in what arrives from members.
#[derive(Clone)]
pub struct Inbound {
    /// For the failure detector.
    pub datagrams: Lent<Datagram>,
    /// For the vitals.
    pub vitals: Lent<Message>,
    /// The digests of other members.
    pub digests: Lent<Message>,
    /// For the replica.
    pub frames: Lent<Frame>,
    /// For anti-entropy.
    pub sessions: Lent<Session>,
    /// Questions about invitations.
    pub questions: Lent<Session>,
    /// Looks at this node's clock.
    pub clocks: Lent<Session>,
    /// Questions about what can be forgotten.
    pub cuts: Lent<Session>,
}

pub(super) async fn carry_datagrams(from: Lent<Datagram>, to: mpsc::Sender<Heard>) {
    let mut from = from.lock().await;
    while let Some(Datagram { from, bytes }) = from.recv().await {
        // A full queue loses datagrams, as a network would.
        let _ = to.try_send(Heard { from, bytes });
    }
}

pub(super) async fn carry_messages(from: Lent<Message>, to: mpsc::Sender<Received>) {
    let mut from = from.lock().await;
    while let Some(Message { from, bytes }) = from.recv().await {
        let _ = to.try_send(Received { from, bytes });
    }
}

pub(super) async fn take_frames(
    frames: Lent<Frame>,
    members: Members,
    sessions: Sessions,
    mesh: Mesh,
    tasks: Tasks,
) {
    let mut frames = frames.lock().await;
    // Each peer has places of its own, and a frame keeps them also while it waits until the peer may
    // bring more changes: so no frame waits for those of another peer.
    while let Some(Frame { from, bytes, place }) = frames.recv().await {
        // The connection of a peer that was put out just now is about to be closed. Until then it may
        // object.
        let has_say = |peer: &Member| peer.is_current() || peer.may_object();
        if !members.roster().member(&from).is_some_and(has_say) {
            continue;
        }
        let (sessions, mesh) = (sessions.clone(), mesh.clone());
        tasks.spawn(async move {
            match sessions.take_push(from, &bytes).await {
                Ok(()) => {}
                Err(SyncError::Own(WriteFailure::Stopping)) => {
                    debug!(peer = %from.short(), "a push came as this node stops");
                }
                Err(error) if error.is_of_a_newer_version() => {
                    debug!(peer = %from.short(), %error, "a push was skipped");
                }
                Err(error) => {
                    warn!(peer = %from.short(), %error, "a push came to nothing");
                    if error.is_the_peers_fault() {
                        mesh.close(from, CloseCode::Protocol, &error.to_string());
                    }
                }
            }
            drop(place);
        });
    }
}

pub(super) async fn serve_sessions(
    asked: Lent<Session>,
    replica: ReplicaHandle,
    sessions: Sessions,
    tasks: Tasks,
) {
    let mut asked = asked.lock().await;
    let room = Arc::new(Semaphore::new(SESSIONS_SERVED_MAX));
    let shares = Shares::new(SESSIONS_EACH_MAX);
    while let Some(session) = asked.recv().await {
        let Ok(of_peer) = shares.of(session.from).try_acquire_owned() else {
            session.refuse_as_busy();
            continue;
        };
        if replica.is_closed() {
            // A closed replica means that this node is about to leave, and the peer may count on
            // what this node holds: so this node runs no session any more.
            continue;
        }
        let (sessions, room) = (sessions.clone(), room.clone());
        tasks.spawn(async move {
            let Ok(place) = room.acquire_owned().await else { return };
            let Session { from, send, recv } = session;
            if let Err(error) = sessions.run(from, send, recv).await {
                debug!(peer = %from.short(), %error, "a session ended early");
            }
            drop((place, of_peer));
        });
    }
}

pub(super) async fn answer_questions(
    questions: Lent<Session>,
    members: Members,
    pending: Arc<Pending>,
    tasks: Tasks,
) {
    let mut questions = questions.lock().await;
    while let Some(Session { from, mut send, mut recv }) = questions.recv().await {
        let (roster, pending) = (members.roster(), pending.clone());
        tasks.spawn(async move {
            if let Err(error) = answer(&roster, &pending, &mut send, &mut recv).await {
                debug!(peer = %from.short(), %error, "a question was not answered");
            }
        });
    }
}
