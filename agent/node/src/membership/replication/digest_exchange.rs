//! Anti-entropy: gossips this node's digest and syncs with members whose digest differs.
//!
//! The digest is sent for a few seconds after each change. Otherwise a short form is piggybacked on
//! the failure detector's heartbeats, and no extra messages are sent.

use std::sync::Arc;
use std::time::Duration;

use data_encoding::HEXLOWER;
use peerage_cluster::wire::StreamKind;
use peerage_crdt::sync_trigger::{DigestMismatches, SyncTarget};
use peerage_mesh::{Mesh, Message};
use peerage_monitor_proto::node_meta::ChangeCount;
use peerage_types::id::NodeId;
use rand::seq::IndexedRandom;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use crate::membership::inbound::SharedReceiver;
use crate::membership::liveness::LivenessHandle;
use crate::membership::members::Members;
use crate::membership::node_meta::NodeMetaHandle;
use crate::membership::sessions::Sessions;
use crate::membership::tasks::Tasks;
use crate::replica::ReplicaHandle;

/// Maximum number of concurrent sessions started by digest mismatches.
const SESSIONS_BEGUN_MAX: usize = 4;

/// Average interval, with jitter, between sending the digest to a random member. Missed pushes are
/// repaired within a few intervals at any cluster size (Demers et al., "Epidemic Algorithms for
/// Replicated Database Maintenance", 1987, section 1.3).
const COMPARE_EVERY: Duration = Duration::from_secs(2);

/// Number of gossip rounds in which this node sends its digest after it has changed.
const DIGEST_SENDS: u32 = 3;

/// Minimum interval between replies to a matching digest. It must exceed any round trip, because a
/// reply is itself a digest and two nodes would otherwise reply to each other forever.
const REPLY_INTERVAL: Duration = Duration::from_secs(30);

/// One in this many gossip rounds, about every ten minutes, starts a sync session even if the
/// digests match. A malicious member can make different changes produce the same digest, and only a
/// session detects that.
const FORCED_SYNC_ONE_IN: u32 = 256;

/// Minimum interval between digest updates in the node metadata.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(200);

/// Publishes this node's digest and name in its metadata, and the short digest in its heartbeats.
pub(crate) async fn publish_digest(
    me: NodeId,
    replica: ReplicaHandle,
    node_meta: NodeMetaHandle,
    liveness: LivenessHandle,
) {
    let mut progress = replica.progress();
    let mut views = replica.views();
    loop {
        let (digest, change_count) = {
            let progress = progress.borrow_and_update();
            let change_count = ChangeCount { cuts: progress.cuts, changes: progress.changes };
            (HEXLOWER.decode(progress.digest.as_bytes()).ok(), change_count)
        };
        let name = views.borrow_and_update().roster.name_of(&me);
        let start = digest.as_ref().and_then(|digest| digest.first_chunk().copied());
        liveness.set_short_digest(start.map_or(0, u32::from_be_bytes));
        node_meta.update(|own| {
            own.digest = digest;
            own.held = Some(change_count);
            own.name = Some(name);
        });
        tokio::time::sleep(PUBLISH_INTERVAL).await;
        tokio::select! {
            changed = progress.changed() => if changed.is_err() { return },
            changed = views.changed() => if changed.is_err() { return },
        }
    }
}

/// Gossips this node's digest, and syncs with members that send a different one.
pub(crate) async fn compare_digests(
    inbox: SharedReceiver<Message>,
    mut mismatches: watch::Receiver<Option<NodeId>>,
    members: Members,
    sessions: Sessions,
    mesh: Mesh,
    tasks: Tasks,
) {
    let mut inbox = inbox.lock().await;
    let session_slots = Arc::new(Semaphore::new(SESSIONS_BEGUN_MAX));
    let started = Instant::now();
    let mut differences = DigestMismatches::default();
    let mut send_at = started + with_jitter(COMPARE_EVERY);
    // The digest being gossiped, and its remaining sends.
    let mut gossiped = String::new();
    let mut sends_left = 0;
    let mut last_reply_at: Option<Instant> = None;
    let send_digest =
        |peer: NodeId| mesh.send_message(peer, StreamKind::Digest, sessions.digest().into());
    loop {
        let due = differences.deadline().map(|deadline| started + deadline);
        tokio::select! {
            message = inbox.recv() => {
                let Some(Message { from: peer, bytes: theirs }) = message else { return };
                let ours = sessions.digest();
                if sessions.compare_digest(peer, &theirs).await {
                    differences.record_match(started.elapsed(), Some(peer));
                    // Reply with our own digest, because the peer could be waiting for a match and
                    // this node has no other reason to send one.
                    if sends_left == 0 && last_reply_at.is_none_or(|at| at.elapsed() >= REPLY_INTERVAL) {
                        last_reply_at = Some(Instant::now());
                        send_digest(peer);
                    }
                } else {
                    differences.record_mismatch(started.elapsed(), peer, &theirs, ours.as_bytes());
                }
            }
            Ok(()) = mismatches.changed() => mismatches.borrow_and_update().iter().copied().for_each(send_digest),
            () = tokio::time::sleep_until(send_at) => {
                send_at = Instant::now() + with_jitter(COMPARE_EVERY);
                let ours = sessions.digest();
                if ours != gossiped {
                    (gossiped, sends_left) = (ours, DIGEST_SENDS);
                }
                if sessions.has_peer_in_sync() {
                    differences.record_match(started.elapsed(), None);
                }
                let awaits = sessions.awaits_receipts();
                let alive = if awaits { Vec::from_iter(members.alive()) } else { members.active_view().alive };
                if let Some(peer) = alive.choose(&mut rand::rng()) {
                    if sends_left > 0 || awaits || !sessions.has_peer_in_sync() {
                        sends_left = sends_left.saturating_sub(1);
                        send_digest(*peer);
                    }
                    if rand::random_ratio(1, FORCED_SYNC_ONE_IN) {
                        try_start_sync_session(*peer, &sessions, &session_slots, &tasks);
                    }
                }
            }
            () = tokio::time::sleep_until(due.unwrap_or(send_at)), if due.is_some() => {
                let now = started.elapsed();
                let ours = sessions.digest();
                while let Some(partner) = differences.poll(now, ours.as_bytes(), session_slots.available_permits() > 0) {
                    let peer = match partner {
                        SyncTarget::Differing(peer) => peer,
                        SyncTarget::DrawnOr(peer) => *members.active_view().alive.choose(&mut rand::rng()).unwrap_or(&peer),
                    };
                    try_start_sync_session(peer, &sessions, &session_slots, &tasks);
                }
            }
        }
    }
}

/// Spawns a sync session with a member if a slot is free. A session that hangs blocks only its own
/// slot.
fn try_start_sync_session(
    peer: NodeId,
    sessions: &Sessions,
    session_slots: &Arc<Semaphore>,
    tasks: &Tasks,
) {
    if let Ok(permit) = session_slots.clone().try_acquire_owned() {
        let sessions = sessions.clone();
        tasks.spawn(async move {
            let _ = sessions.synchronise(peer).await;
            drop(permit);
        });
    }
}

/// Adds ±50% jitter, so that nodes that started together do not send in lockstep.
fn with_jitter(interval: Duration) -> Duration {
    interval.mul_f64(rand::random_range(0.5..1.5))
}
