//! Replication with members: anti-entropy sessions, incoming pushes, and tracking of which members
//! are in sync.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use peerage_base::log_throttle::KeyedLogThrottle;
use peerage_cluster::wire::{StreamCode, StreamKind};
use peerage_crdt::VersionVector;
use peerage_crdt::sync::{GcRequest, GcResponse};
use peerage_mesh::Mesh;
use peerage_types::id::NodeId;
use quinn::{RecvStream, SendStream};
use rand::seq::IteratorRandom;
use tracing::{debug, info, warn};

use super::active_view::send_gc_request;
use super::members::Members;
use super::outbound::MeshTransport;
use crate::replica::ReplicaHandle;
use crate::replica::receipts::Receipts;
use crate::replica::sync::{SessionReport, SyncError, handle_push, run_session};

/// Maximum number of members asked to confirm a GC watermark.
const WATERMARK_VOTERS_MAX: usize = 15;

/// Timeout for one member to confirm a GC watermark.
const VOTE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of times that a sync session is retried because another large sync is running.
/// Periodic anti-entropy repairs whatever remains.
const SESSION_RETRIES_MAX: usize = 8;

/// Exchanges changes with other members.
#[derive(Clone)]
pub struct Sessions {
    members: Members,
    replica: ReplicaHandle,
    receipts: Arc<Receipts>,
    mesh: Mesh,
    /// Throttles log messages about members with a newer version.
    newer_version_log: Arc<KeyedLogThrottle<NodeId>>,
    /// Throttles log messages about members that claim to have changes for which they show no
    /// signature.
    unproven_claim_log: Arc<KeyedLogThrottle<NodeId>>,
}

impl Sessions {
    pub(super) fn new(
        members: Members,
        replica: ReplicaHandle,
        receipts: Arc<Receipts>,
        mesh: Mesh,
    ) -> Self {
        Self {
            members,
            replica,
            receipts,
            mesh,
            newer_version_log: Arc::default(),
            unproven_claim_log: Arc::default(),
        }
    }

    /// Runs a session with a member. Returns whether it completed, in which case the member has
    /// stored everything that this node had stored.
    pub async fn synchronise(&self, peer: NodeId) -> bool {
        match self.open_and_run_session(peer).await {
            // That session was a full resync, which only copies from the member. Run a second one
            // to send the changes that only this node has.
            Some(SessionReport { resynced: true, .. }) => {
                let next = self.open_and_run_session(peer).await;
                next.is_some_and(|report| !report.resynced)
            }
            report => report.is_some(),
        }
    }

    async fn open_and_run_session(&self, peer: NodeId) -> Option<SessionReport> {
        let (send, recv) = self.open_sync_stream(peer).await?;
        let outcome = self.run_session_with_retries(peer, send, recv).await;
        match &outcome {
            Ok(report) if report.sent + report.received > 0 => {
                info!(
                    peer = self.members.roster().name_of(&peer),
                    sent = report.sent,
                    received = report.received,
                    "caught up"
                );
            }
            Ok(_) => {}
            Err(error) => debug!(peer = %peer.short(), %error, "a session ended early"),
        }
        outcome.ok()
    }

    async fn open_sync_stream(&self, peer: NodeId) -> Option<(SendStream, RecvStream)> {
        let opened = self.mesh.open(peer, StreamKind::Sync).await;
        opened.inspect_err(|error| debug!(peer = %peer.short(), %error, "no session")).ok()
    }

    /// Runs a sync session on a stream. If it is postponed because a large sync with another member
    /// is running, retries afterwards, since this peer could have different changes.
    pub(super) async fn run_session_with_retries(
        &self,
        peer: NodeId,
        send: SendStream,
        recv: RecvStream,
    ) -> Result<SessionReport, SyncError> {
        let mut outcome = self.run_session_once(peer, send, recv).await;
        for _ in 0..SESSION_RETRIES_MAX {
            if !matches!(outcome, Err(SyncError::Postponed))
                || !self.replica.wait_for_sync_turn(peer).await
            {
                break;
            }
            let Some((send, recv)) = self.open_sync_stream(peer).await else { break };
            outcome = self.run_session_once(peer, send, recv).await;
        }
        outcome
    }

    /// Runs one sync session on a stream. If the path drops large packets (an MTU black hole),
    /// resets the stream so that its data does not block small messages.
    async fn run_session_once(
        &self,
        peer: NodeId,
        mut send: SendStream,
        mut recv: RecvStream,
    ) -> Result<SessionReport, SyncError> {
        let sessions = self.clone();
        let confirm_watermark = move |watermark_id| {
            async move { sessions.majority_confirms_watermark(watermark_id, peer).await }.boxed()
        };
        let Self { replica, receipts, .. } = self;
        let session = run_session(peer, &mut send, &mut recv, replica, receipts, confirm_watermark);
        let outcome = tokio::select! {
            biased;
            () = self.mesh.wait_for_black_hole(peer) => Err(SyncError::Stalled),
            outcome = session => outcome,
        };

        if outcome.as_ref().is_ok_and(|report| report.claims_more)
            && let Some(repeated) = self.unproven_claim_log.record(peer)
        {
            let name = self.members.roster().name_of(&peer);
            warn!(
                "{name} claims changes that no signature proves, and is not believed: its disk may be \
                 damaged, or its host taken over{repeated}"
            );
        }
        let code = match &outcome {
            Err(SyncError::Stalled) => StreamCode::TooSlow,
            Err(error) if error.is_of_a_newer_version() => {
                if let Some(repeated) = self.newer_version_log.record(peer) {
                    let name = self.members.roster().name_of(&peer);
                    warn!("no session with {name}: {error}{repeated}");
                }
                StreamCode::Unknown
            }
            _ => return outcome,
        };
        // This fails only if the stream is already closed.
        let _ = send.reset(code.number().into());
        let _ = recv.stop(code.number().into());
        outcome
    }

    /// Whether a majority of the other members, including `peer`, confirms this GC watermark.
    /// Members that do not respond count against it.
    async fn majority_confirms_watermark(&self, watermark_id: u64, peer: NodeId) -> bool {
        let request = GcRequest::Stand(watermark_id).encode();
        let roster = self.members.roster();
        let others = roster.others(self.members.me).filter(|node| *node != peer);
        let others: Vec<NodeId> = others.sample(&mut rand::rng(), WATERMARK_VOTERS_MAX);
        let voter_count = others.len();
        let answers = others.into_iter().map(|member| {
            send_gc_request(&self.members, &self.mesh, member, &request, VOTE_TIMEOUT)
        });
        let answers = join_all(answers).await.into_iter().flatten();
        let answers: Vec<_> =
            answers.filter_map(|answer| GcResponse::decode(&answer).ok()).collect();
        let agreeing = answers.iter().filter(|answer| **answer == GcResponse::Yes).count();
        // `peer` itself is one more vote in favour.
        let votes_for = 1 + agreeing;
        let votes_against = voter_count - agreeing;
        votes_for > votes_against
    }

    pub(super) async fn handle_push(&self, from: NodeId, frame: &[u8]) -> Result<(), SyncError> {
        let outbox = MeshTransport(self.mesh.clone());
        handle_push(self.members.me, from, frame, &self.replica, &self.receipts, &outbox).await
    }

    /// Returns the digest of this node's durable state.
    pub(super) fn digest(&self) -> String {
        self.replica.progress().borrow().digest.clone()
    }

    /// Returns whether a local writer is waiting for other nodes to acknowledge its write.
    pub(super) fn awaits_receipts(&self) -> bool {
        self.receipts.has_waiters()
    }

    /// Whether another member is known to have this node's digest.
    pub(super) fn has_peer_in_sync(&self) -> bool {
        self.receipts.is_last_matching_digest(self.digest().as_bytes())
    }

    /// Returns whether the peer's digest equals ours. A match proves that the peer has all of this
    /// node's changes. That is recorded as an acknowledgement if the match is new or a writer is
    /// waiting for one.
    pub(super) async fn compare_digest(&self, peer: NodeId, peer_digest: &[u8]) -> bool {
        if self.digest().as_bytes() != peer_digest {
            return false;
        }
        if self.receipts.has_waiters() || !self.receipts.is_last_matching_digest(peer_digest) {
            let state = self.replica.read(|replica| {
                let vector = replica.durable_vector().clone();
                (replica.digest(), vector, replica.shared_gc_watermark())
            });
            // An error means that this node is stopping.
            if let Ok((ours, vector, gc_watermark)) = state.await
                && ours.as_bytes() == peer_digest
            {
                self.receipts.record_vector(peer, &vector, &gc_watermark);
                self.receipts.record_matching_digest(peer_digest);
            }
        }
        true
    }

    /// Returns the version vector of all changes known to be stored on another node, since this
    /// agent started.
    pub fn seen_elsewhere(&self) -> VersionVector {
        self.receipts.seen_elsewhere()
    }
}
