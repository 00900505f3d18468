//! Tombstone garbage collection: agrees on a GC watermark with all members
//! ([`peerage_crdt::gc::watermark`]).
//!
//! Periodically, one member asks all others to confirm that they have stored the same changes. The
//! proposer is derived from the time and the last round, so no fixed coordinator is needed. While
//! any member is offline no round succeeds, and tombstones accumulate until it returns or is
//! removed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use peerage_cluster::roster::Roster;
use peerage_cluster::wire::{StreamCode, StreamKind};
use peerage_crdt::sync::{GcRequest, GcResponse};
use peerage_crdt::{GcAck, GcCertificate, GcProposal, GcRejection, Membership, Writer};
use peerage_host::clock::Clock;
use peerage_mesh::{Mesh, Session, read_frame, write_response};
use peerage_types::backoff::Backoff;
use peerage_types::codec::DecodeError;
use peerage_types::id::NodeId;
use peerage_types::notice::{NoticeText, NoticeTopic};
use peerage_types::time::HumanDuration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use crate::membership::active_view::send_gc_request;
use crate::membership::inbound::SharedReceiver;
use crate::membership::members::Members;
use crate::membership::tasks::Tasks;
use crate::notices::Notices;
use crate::replica::ReplicaHandle;

/// Interval between GC rounds in a small cluster. It doubles at 100 members, since each round
/// messages every member.
const GC_INTERVAL: Duration = Duration::from_secs(600);

/// Backoff for retrying a full garbage collection until all members agree.
const FULL_GC_RETRY: Backoff = Backoff::new(Duration::from_secs(5), GC_INTERVAL);

/// Delay before a GC round is proposed, so that the changes that it covers have time to reach all
/// members.
const PROPAGATION_DELAY: Duration = Duration::from_secs(3);

/// Timeout for a member's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of concurrent requests.
const CONCURRENT_REQUESTS: usize = 32;

/// Maximum number of proposals per GC round. A proposal is revised and repeated if it would retire
/// a writer id that a member still uses.
const PROPOSALS_MAX: usize = 4;

/// Time for which a member can be offline before a notice warns that it blocks garbage collection.
const AWAY_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GcRoundOutcome {
    /// There is nothing to collect.
    Nothing,
    /// All members agreed to the proposal. Another round might collect more.
    Agreed,
    /// The members are not in sync yet.
    NotYet,
}

/// Runs GC rounds with the other members.
#[derive(Clone)]
pub struct GcCoordinator {
    members: Members,
    replica: ReplicaHandle,
    mesh: Mesh,
    clock: Clock,
    /// Notified to request a full GC, which includes recent tombstones.
    full_gc_requested: Arc<Notify>,
}

impl GcCoordinator {
    pub(crate) fn new(members: Members, replica: ReplicaHandle, mesh: Mesh, clock: Clock) -> Self {
        Self { members, replica, mesh, clock, full_gc_requested: Arc::default() }
    }

    /// Requests collection of all tombstones, as soon as all members are reachable.
    pub fn request_full_gc(&self) {
        self.full_gc_requested.notify_one();
    }

    /// Proposes a GC round whenever it is this node's turn.
    pub(crate) async fn run(self, notices: Notices) {
        let mut offline_since: BTreeMap<NodeId, Instant> = BTreeMap::new();
        // Whether a full GC is pending.
        let mut is_full_gc = false;
        let mut full_gc_attempts = 0;
        loop {
            let others = self.members.roster().others(self.members.me).count();
            let interval = GC_INTERVAL.mul_f64(1.0 + others as f64 / 100.0);
            let wait = if is_full_gc { FULL_GC_RETRY.wait(full_gc_attempts) } else { interval };
            tokio::select! {
                () = sleep(wait.mul_f64(rand::random_range(0.9..1.1))) => {}
                () = self.full_gc_requested.notified() => {
                    is_full_gc = true;
                    full_gc_attempts = 0;
                }
            }

            let roster = self.members.roster();
            let alive = self.members.alive();
            let offline = roster.others(self.members.me).filter(|node| !alive.contains(node));
            let offline: BTreeSet<NodeId> = offline.collect();
            offline_since.retain(|node, _| offline.contains(node));
            for node in &offline {
                offline_since.entry(*node).or_insert_with(Instant::now);
            }
            // Only one member shows the notice.
            let has_lowest_id = alive.iter().all(|node| self.members.me < *node);
            let notice = self.gc_blocked_notice(&roster, &offline_since).filter(|_| has_lowest_id);
            notices.set(NoticeTopic::Away, notice);

            if offline.is_empty() && (is_full_gc || self.is_proposer(&alive, interval)) {
                // A round has a size limit, so repeat until nothing is left.
                let mut outcome = GcRoundOutcome::Agreed;
                while outcome == GcRoundOutcome::Agreed {
                    outcome = self.run_round(&roster, is_full_gc).await;
                }
                if outcome == GcRoundOutcome::Nothing {
                    is_full_gc = false;
                }
            }
            full_gc_attempts += 1;
        }
    }

    /// Returns whether it is this node's turn to propose a GC round.
    fn is_proposer(&self, others: &BTreeSet<NodeId>, interval: Duration) -> bool {
        let turn = self.clock.now().wall_ms / interval.as_millis() as u64;
        let turn = turn.wrapping_add(self.replica.progress().borrow().cuts);
        let members = others.iter().chain([&self.members.me]).collect::<BTreeSet<_>>();
        let next = turn as usize % members.len();
        members.into_iter().nth(next) == Some(&self.members.me)
    }

    /// Returns the notice to show if an offline member has blocked GC for too long.
    fn gc_blocked_notice(
        &self,
        roster: &Roster,
        offline: &BTreeMap<NodeId, Instant>,
    ) -> Option<NoticeText> {
        let (node, since) = offline.iter().min_by_key(|(_, since)| **since)?;
        let name = roster.name_of(node);
        let lasted = since.elapsed();
        let progress = self.replica.progress().borrow().clone();
        let bytes = progress.room.settings.markers + progress.room.records.markers;
        (lasted > AWAY_MAX).then(|| {
            let message = format!(
                "{name} has been offline for {}: until it returns or is removed, the members \
                 cannot discard the records of deleted settings ({} kB) and of {} past agent \
                 starts",
                HumanDuration(lasted),
                bytes / 1000,
                progress.writers
            );
            NoticeText::new(
                message,
                format!("start it, or remove it with `peerage node remove {name}`"),
            )
        })
    }

    /// Runs one GC round with all members.
    async fn run_round(&self, roster: &Roster, is_full_gc: bool) -> GcRoundOutcome {
        let members = gc_membership(roster);
        let mut active_writers = BTreeSet::new();
        let Ok(durable_before_delay) =
            self.replica.read(|replica| replica.durable_vector().clone()).await
        else {
            return GcRoundOutcome::Nothing;
        };
        sleep(PROPAGATION_DELAY).await;
        for _ in 0..PROPOSALS_MAX {
            let round_members = members.clone();
            let writers_in_use = active_writers.clone();
            let now = self.clock.now();
            let durable_before_delay = durable_before_delay.clone();
            let proposing = self.replica.read(move |replica| {
                let is_watermark_stored =
                    replica.gc_watermark().version() == replica.stored_gc_watermark().version();
                let proposal = replica.propose_gc(
                    &round_members,
                    &durable_before_delay,
                    &writers_in_use,
                    is_full_gc,
                    now,
                );
                (is_watermark_stored, proposal)
            });
            let proposal = match proposing.await {
                Ok((_, Some(proposal))) => proposal,
                Ok((is_watermark_stored, None)) if !is_watermark_stored => {
                    return GcRoundOutcome::NotYet;
                }
                _ => return GcRoundOutcome::Nothing,
            };
            match self.collect_acks(&members, &proposal).await {
                Ok(acks) => return self.conclude_round(&members, proposal, acks).await,
                Err(Some(writers)) if !writers.is_subset(&active_writers) => {
                    active_writers.extend(writers)
                }
                Err(_) => return GcRoundOutcome::NotYet,
            }
        }
        GcRoundOutcome::NotYet
    }

    /// Collects the acknowledgements of a GC proposal from all members, including this node. If
    /// members reject it only because they still use writer ids that it would retire, the error
    /// holds those ids.
    async fn collect_acks(
        &self,
        members: &Membership,
        proposal: &GcProposal,
    ) -> Result<Vec<(NodeId, GcAck)>, Option<BTreeSet<Writer>>> {
        let Ok(Ok(own_ack)) = self.replica.ack_gc_proposal(proposal.clone()).await else {
            return Err(None);
        };
        let mut acks = vec![(self.members.me, own_ack)];
        let mut active_writers = BTreeSet::new();
        let request = GcRequest::Agree(proposal.clone()).encode();
        let mut responses = stream::iter(self.other_current_members(members))
            .map(async |peer| (peer, self.send_request(peer, &request).await))
            .buffer_unordered(CONCURRENT_REQUESTS);
        while let Some((peer, response)) = responses.next().await {
            match response {
                Some(GcResponse::Agreed(consent)) if consent.is_valid_for(&peer, proposal) => {
                    acks.push((peer, consent));
                }
                Some(GcResponse::No(GcRejection::Writes(writer))) => {
                    active_writers.insert(writer);
                }
                objection => {
                    debug!(?objection, "the members do not agree on a GC watermark yet");
                    return Err(None);
                }
            }
        }
        if active_writers.is_empty() { Ok(acks) } else { Err(Some(active_writers)) }
    }

    /// Stores the certificate of an agreed proposal, and then sends it to all members. Members that
    /// miss it receive it in their next sync session.
    async fn conclude_round(
        &self,
        members: &Membership,
        proposal: GcProposal,
        acks: Vec<(NodeId, GcAck)>,
    ) -> GcRoundOutcome {
        debug!(closes = proposal.closes.len(), forgets = proposal.forgets.len(), "agreed");
        let certificate = GcCertificate { cut: proposal, consents: acks };
        if !matches!(self.replica.add_gc_certificates(vec![certificate.clone()]).await, Ok(true)) {
            return GcRoundOutcome::NotYet;
        }
        let request = GcRequest::Add(certificate).encode();
        let requests = stream::iter(self.other_current_members(members))
            .map(|peer| self.send_request(peer, &request))
            .buffer_unordered(CONCURRENT_REQUESTS);
        requests.for_each(|_| async {}).await;
        GcRoundOutcome::Agreed
    }

    /// Returns a member's response, or `None` if there is no valid one.
    async fn send_request(&self, peer: NodeId, request: &[u8]) -> Option<GcResponse> {
        let response = send_gc_request(&self.members, &self.mesh, peer, request, RESPONSE_TIMEOUT);
        GcResponse::decode(&response.await.ok()?).ok()
    }

    fn other_current_members(&self, members: &Membership) -> Vec<NodeId> {
        members.current.iter().copied().filter(|node| *node != self.members.me).collect()
    }
}

pub(crate) async fn serve_gc_requests(
    requests: SharedReceiver<Session>,
    members: Members,
    replica: ReplicaHandle,
    tasks: Tasks,
) {
    let mut requests = requests.lock().await;
    while let Some(Session { from, mut send, mut recv }) = requests.recv().await {
        let roster = members.roster();
        let replica = replica.clone();
        if !roster.is_current(&from) {
            continue;
        }
        tasks.spawn(async move {
            let kind = StreamKind::Cut;
            let exchange = async {
                let Ok(Some(request)) = read_frame(&mut recv, kind.frame_bytes_max()).await else {
                    return;
                };
                let request = match GcRequest::decode(&request) {
                    Ok(request) => request,
                    Err(DecodeError::Unknown(_)) => {
                        // This fails only if the requester is gone.
                        let _ = send.reset(StreamCode::Unknown.number().into());
                        return;
                    }
                    Err(_) => return,
                };
                if let Some(response) = handle_gc_request(&roster, &replica, request).await {
                    // This fails only if the requester is gone.
                    let _ = write_response(&mut send, kind, &response.encode()).await;
                }
            };
            let _ = timeout(RESPONSE_TIMEOUT, exchange).await;
        });
    }
}

/// Returns the response to a GC request, or `None` if this node is stopping.
async fn handle_gc_request(
    roster: &Roster,
    replica: &ReplicaHandle,
    request: GcRequest,
) -> Option<GcResponse> {
    let is_accepted = match request {
        GcRequest::Agree(proposal) => {
            // A node that is leaving refuses to agree, because it could hold the only copy of some
            // changes.
            if proposal.members != gc_membership(roster).fingerprint() || replica.is_closed() {
                return Some(GcResponse::No(GcRejection::Members));
            }
            let ack = replica.ack_gc_proposal(proposal).await.ok()?;
            return Some(ack.map_or_else(GcResponse::No, GcResponse::Agreed));
        }
        GcRequest::Add(certificate) => replica.add_gc_certificates(vec![certificate]).await.ok()?,
        GcRequest::Stand(watermark_id) => replica
            .read(move |replica| replica.stored_gc_watermark().descends_from(watermark_id))
            .await
            .ok()?,
    };
    Some(if is_accepted { GcResponse::Yes } else { GcResponse::No(GcRejection::Differs) })
}

/// Groups the roster for a GC round: current members, which must all agree, removed members that
/// can still contest their removal, and former members.
fn gc_membership(roster: &Roster) -> Membership {
    let mut membership = Membership::default();
    for member in roster.all() {
        let kind = match member.is_current() {
            true => &mut membership.current,
            false if member.can_refute() => &mut membership.objecting,
            false => &mut membership.ended,
        };
        kind.insert(member.id);
    }
    membership
}
