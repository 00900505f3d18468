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
use tokio::time::{Instant, sleep_until};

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
        let digest_prefix = digest.as_ref().and_then(|digest| digest.first_chunk().copied());
        liveness.set_short_digest(digest_prefix.map_or(0, u32::from_be_bytes));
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
    mut heartbeat_mismatches: watch::Receiver<Option<NodeId>>,
    members: Members,
    sessions: Sessions,
    mesh: Mesh,
    tasks: Tasks,
) {
    let mut inbox = inbox.lock().await;
    let mut exchange = DigestExchange {
        members,
        sessions,
        mesh,
        tasks,
        session_slots: Arc::new(Semaphore::new(SESSIONS_BEGUN_MAX)),
        started: Instant::now(),
        mismatches: DigestMismatches::default(),
        gossiped_digest: String::new(),
        sends_left: 0,
        last_reply_at: None,
    };
    let mut gossip_at = exchange.started + with_jitter(COMPARE_EVERY);
    loop {
        let sync_at = exchange.mismatches.deadline().map(|deadline| exchange.started + deadline);
        tokio::select! {
            message = inbox.recv() => {
                let Some(Message { from, bytes }) = message else { return };
                exchange.on_digest(from, &bytes).await;
            }
            Ok(()) = heartbeat_mismatches.changed() => {
                if let Some(peer) = *heartbeat_mismatches.borrow_and_update() {
                    exchange.send_digest(peer);
                }
            }
            () = sleep_until(gossip_at) => {
                gossip_at = Instant::now() + with_jitter(COMPARE_EVERY);
                exchange.gossip();
            }
            () = sleep_until(sync_at.unwrap_or(gossip_at)), if sync_at.is_some() => {
                exchange.start_due_syncs();
            }
        }
    }
}

/// The state of [`compare_digests`].
struct DigestExchange {
    members: Members,
    sessions: Sessions,
    mesh: Mesh,
    tasks: Tasks,
    session_slots: Arc<Semaphore>,
    /// The origin of the times in `mismatches`.
    started: Instant,
    mismatches: DigestMismatches,
    /// The digest being gossiped, and its remaining sends.
    gossiped_digest: String,
    sends_left: u32,
    last_reply_at: Option<Instant>,
}

impl DigestExchange {
    async fn on_digest(&mut self, peer: NodeId, theirs: &[u8]) {
        let ours = self.sessions.digest();
        if !self.sessions.compare_digest(peer, theirs).await {
            self.mismatches.record_mismatch(self.started.elapsed(), peer, theirs, ours.as_bytes());
            return;
        }
        self.mismatches.record_match(self.started.elapsed(), Some(peer));
        // Reply with our own digest, because the peer could be waiting for a match and this node
        // has no other reason to send one.
        let may_reply = self.last_reply_at.is_none_or(|at| at.elapsed() >= REPLY_INTERVAL);
        if self.sends_left == 0 && may_reply {
            self.last_reply_at = Some(Instant::now());
            self.send_digest(peer);
        }
    }

    /// Runs one gossip round with a random live member.
    fn gossip(&mut self) {
        let ours = self.sessions.digest();
        if ours != self.gossiped_digest {
            self.gossiped_digest = ours;
            self.sends_left = DIGEST_SENDS;
        }
        if self.sessions.has_peer_in_sync() {
            self.mismatches.record_match(self.started.elapsed(), None);
        }

        // A matching digest counts as a receipt, so a waiting writer needs one from every member.
        let awaits_receipts = self.sessions.awaits_receipts();
        let candidates = match awaits_receipts {
            true => Vec::from_iter(self.members.alive()),
            false => self.members.active_view().alive,
        };
        let Some(&peer) = candidates.choose(&mut rand::rng()) else { return };
        if self.sends_left > 0 || awaits_receipts || !self.sessions.has_peer_in_sync() {
            self.sends_left = self.sends_left.saturating_sub(1);
            self.send_digest(peer);
        }
        if rand::random_ratio(1, FORCED_SYNC_ONE_IN) {
            self.try_start_sync(peer);
        }
    }

    /// Starts sessions for the mismatches that have lasted long enough.
    fn start_due_syncs(&mut self) {
        let now = self.started.elapsed();
        let ours = self.sessions.digest();
        loop {
            let has_free_slot = self.session_slots.available_permits() > 0;
            let peer = match self.mismatches.poll(now, ours.as_bytes(), has_free_slot) {
                None => return,
                Some(SyncTarget::Differing(peer)) => peer,
                Some(SyncTarget::DrawnOr(fallback)) => {
                    *self.members.active_view().alive.choose(&mut rand::rng()).unwrap_or(&fallback)
                }
            };
            self.try_start_sync(peer);
        }
    }

    /// Spawns a sync session if a slot is free. A session that hangs blocks only its own slot.
    fn try_start_sync(&self, peer: NodeId) {
        let Ok(permit) = self.session_slots.clone().try_acquire_owned() else { return };
        let sessions = self.sessions.clone();
        self.tasks.spawn(async move {
            let _ = sessions.synchronise(peer).await;
            drop(permit);
        });
    }

    fn send_digest(&self, peer: NodeId) {
        self.mesh.send_message(peer, StreamKind::Digest, self.sessions.digest().into());
    }
}

/// Adds ±50% jitter, so that nodes that started together do not send in lockstep.
fn with_jitter(interval: Duration) -> Duration {
    interval.mul_f64(rand::random_range(0.5..1.5))
}
