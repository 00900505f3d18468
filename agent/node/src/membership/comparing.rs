//! Anti-entropy: gossips this node's digest and syncs with members whose digest differs.
//!
//! The digest is sent for a few seconds after each change. Otherwise a short form is piggybacked on
//! the failure detector's heartbeats, and no extra messages are sent.

use std::sync::Arc;
use std::time::Duration;

use data_encoding::HEXLOWER;
use peerage_cluster::wire::StreamKind;
use peerage_crdt::occasions::{Differences, Partner};
use peerage_mesh::{Mesh, Message};
use peerage_model::vitals::Held;
use peerage_types::id::NodeId;
use rand::seq::IndexedRandom;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use super::inbound::Lent;
use super::liveness::LivenessHandle;
use super::members::Members;
use super::sessions::Sessions;
use super::tasks::Tasks;
use super::vitals::VitalsHandle;
use crate::replica::ReplicaHandle;

/// Maximum number of concurrent sessions started by digest mismatches.
const SESSIONS_BEGUN_MAX: usize = 4;

/// Average interval, with jitter, between sending the digest to a random member. Missed pushes are
/// repaired within a few intervals at any cluster size (Demers et al., "Epidemic Algorithms for
/// Replicated Database Maintenance", 1987, section 1.3).
const COMPARE_EVERY: Duration = Duration::from_secs(2);

/// Number of times that a changed digest is sent.
const TELLINGS: u32 = 3;

/// Minimum interval between replies to a matching digest. A reply looks like any other digest, so
/// this must exceed any round trip.
const ANSWER_EVERY: Duration = Duration::from_secs(30);

/// One in this many rounds, about every ten minutes, starts a session regardless of digests. An
/// equivocating member can craft changes with matching digests, which only a session detects.
const LOOK_CLOSER_IN: u32 = 256;

/// Minimum interval between digest updates in the node metadata.
const TELL_EVERY: Duration = Duration::from_millis(200);

/// Publishes this node's digest and name in its metadata, and the short digest in its heartbeats.
pub(super) async fn tell_vitals(
    me: NodeId,
    replica: ReplicaHandle,
    vitals: VitalsHandle,
    liveness: LivenessHandle,
) {
    let (mut progress, mut views) = (replica.progress(), replica.views());
    loop {
        let (digest, held) = {
            let progress = progress.borrow_and_update();
            let held = Held { cuts: progress.cuts, changes: progress.changes };
            (HEXLOWER.decode(progress.digest.as_bytes()).ok(), held)
        };
        let name = views.borrow_and_update().roster.name_of(&me);
        let start = digest.as_ref().and_then(|digest| digest.first_chunk().copied());
        liveness.mark(start.map_or(0, u32::from_be_bytes));
        vitals.tell(|own| {
            own.digest = digest;
            own.held = Some(held);
            own.name = Some(name);
        });
        tokio::time::sleep(TELL_EVERY).await;
        tokio::select! {
            changed = progress.changed() => if changed.is_err() { return },
            changed = views.changed() => if changed.is_err() { return },
        }
    }
}

/// Gossips this node's digest, and syncs with members that send a different one.
pub(super) async fn compare_digests(
    from: Lent<Message>,
    mut beats: watch::Receiver<Option<NodeId>>,
    members: Members,
    sessions: Sessions,
    mesh: Mesh,
    tasks: Tasks,
) {
    let mut from = from.lock().await;
    let room = Arc::new(Semaphore::new(SESSIONS_BEGUN_MAX));
    let (started, mut differences) = (Instant::now(), Differences::default());
    let mut tell_at = started + drawn(COMPARE_EVERY);
    // The digest being gossiped, and its remaining sends.
    let (mut told, mut tellings) = (String::new(), 0);
    let mut answered: Option<Instant> = None;
    let tell = |peer: NodeId| mesh.send_message(peer, StreamKind::Digest, sessions.digest().into());
    loop {
        let due = differences.deadline().map(|deadline| started + deadline);
        tokio::select! {
            message = from.recv() => {
                let Some(Message { from: peer, bytes: theirs }) = message else { return };
                let ours = sessions.digest();
                if sessions.agrees(peer, &theirs).await {
                    differences.agreed(started.elapsed(), Some(peer));
                    // The peer may be waiting for a match, and this node would not send its digest
                    // otherwise.
                    if tellings == 0 && answered.is_none_or(|at| at.elapsed() >= ANSWER_EVERY) {
                        answered = Some(Instant::now());
                        tell(peer);
                    }
                } else {
                    differences.differs(started.elapsed(), peer, &theirs, ours.as_bytes());
                }
            }
            Ok(()) = beats.changed() => beats.borrow_and_update().iter().copied().for_each(tell),
            () = tokio::time::sleep_until(tell_at) => {
                tell_at = Instant::now() + drawn(COMPARE_EVERY);
                let ours = sessions.digest();
                if ours != told {
                    (told, tellings) = (ours, TELLINGS);
                }
                if sessions.is_agreed() {
                    differences.agreed(started.elapsed(), None);
                }
                let awaits = sessions.awaits_receipts();
                let alive = if awaits { Vec::from_iter(members.alive()) } else { members.kept().alive };
                if let Some(peer) = alive.choose(&mut rand::rng()) {
                    if tellings > 0 || awaits || !sessions.is_agreed() {
                        tellings = tellings.saturating_sub(1);
                        tell(*peer);
                    }
                    if rand::random_ratio(1, LOOK_CLOSER_IN) {
                        begin(*peer, &sessions, &room, &tasks);
                    }
                }
            }
            () = tokio::time::sleep_until(due.unwrap_or(tell_at)), if due.is_some() => {
                let (now, ours) = (started.elapsed(), sessions.digest());
                while let Some(partner) = differences.due(now, ours.as_bytes(), room.available_permits() > 0) {
                    let peer = match partner {
                        Partner::Differing(peer) => peer,
                        Partner::DrawnOr(peer) => *members.kept().alive.choose(&mut rand::rng()).unwrap_or(&peer),
                    };
                    begin(peer, &sessions, &room, &tasks);
                }
            }
        }
    }
}

/// Spawns a session with a member if a slot is free. A hanging member occupies only its own slot.
fn begin(peer: NodeId, sessions: &Sessions, room: &Arc<Semaphore>, tasks: &Tasks) {
    if let Ok(place) = room.clone().try_acquire_owned() {
        let sessions = sessions.clone();
        tasks.spawn(async move {
            let _ = sessions.synchronise(peer).await;
            drop(place);
        });
    }
}

/// Adds ±50% jitter, so that nodes that started together do not send in lockstep.
fn drawn(about: Duration) -> Duration {
    about.mul_f64(rand::random_range(0.5..1.5))
}
