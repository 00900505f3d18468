//! Tombstone garbage collection: agrees on a GC watermark with all members
//! ([`peerage_crdt::floor`]).
//!
//! Periodically, one member asks all others to confirm that they have stored the same changes. The
//! proposer is derived from the time and the last round, so no fixed coordinator is needed. While
//! any member is offline no round succeeds, and tombstones accumulate until it returns or is
//! removed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream;
use peerage_cluster::roster::Roster;
use peerage_cluster::wire::{StreamCode, StreamKind};
use peerage_crdt::sync::{CutAnswer, CutQuestion};
use peerage_crdt::{Agreed, Consent, Cut, Membership, Objection, Replica, Writer};
use peerage_host::clock::Clock;
use peerage_mesh::{Mesh, Session, read_frame, write_answer};
use peerage_types::backoff::Backoff;
use peerage_types::codec::DecodeError;
use peerage_types::id::NodeId;
use peerage_types::notice::{NoticeKind, State};
use peerage_types::time::HowLong;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::inbound::Lent;
use super::keeping::ask_about_cut;
use super::members::Members;
use super::tasks::Tasks;
use crate::notices::Notices;
use crate::replica::ReplicaHandle;

/// Interval between GC rounds in a small cluster. It doubles at 100 members, since each round
/// messages every member.
const AGREE_EVERY: Duration = Duration::from_secs(600);

/// Retry backoff after a full GC has been requested.
const AGAIN: Backoff = Backoff::new(Duration::from_secs(5), AGREE_EVERY);

/// Minimum age of a change in a proposal, so that it has reached all members.
const ARRIVES_WITHIN: Duration = Duration::from_secs(3);

/// Timeout for a member's response.
const ANSWER_MAX: Duration = Duration::from_secs(10);

/// Maximum number of concurrent requests.
const ASKED_AT_ONCE: usize = 32;

/// Maximum number of proposals per round. A proposal is repeated if it would close a writer that a
/// member still uses.
const TRIES: usize = 4;

/// How long a member may be offline before a notice warns that GC is blocked.
const AWAY_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

/// The result of a GC round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// There is nothing to collect.
    Nothing,
    /// All members agreed. There may be more to collect.
    Agreed,
    /// The members are not in sync yet.
    NotYet,
}

/// Runs GC rounds with the other members.
#[derive(Clone)]
pub struct Forgetting {
    members: Members,
    replica: ReplicaHandle,
    mesh: Mesh,
    clock: Clock,
    /// Notified to request a full GC, which includes recent tombstones.
    all: Arc<Notify>,
}

impl Forgetting {
    pub(super) fn new(members: Members, replica: ReplicaHandle, mesh: Mesh, clock: Clock) -> Self {
        Self { members, replica, mesh, clock, all: Arc::default() }
    }

    /// Requests collection of all tombstones, as soon as all members are reachable.
    pub fn forget_all(&self) {
        self.all.notify_one();
    }

    /// Proposes a GC round whenever it is this node's turn.
    pub(super) async fn run(self, notices: Notices) {
        let mut away_since: BTreeMap<NodeId, Instant> = BTreeMap::new();
        // Whether a full GC is pending.
        let (mut all, mut tries) = (false, 0);
        loop {
            let others = self.members.roster().others(self.members.me).count();
            let every = AGREE_EVERY.mul_f64(1.0 + others as f64 / 100.0);
            let wait = if all { AGAIN.wait(tries) } else { every };
            tokio::select! {
                () = sleep(wait.mul_f64(rand::random_range(0.9..1.1))) => {}
                () = self.all.notified() => (all, tries) = (true, 0),
            }
            let (roster, reached) = (self.members.roster(), self.members.alive());
            let away = roster.others(self.members.me).filter(|node| !reached.contains(node));
            let away: BTreeSet<NodeId> = away.collect();
            away_since.retain(|node, _| away.contains(node));
            away.iter().for_each(|node| _ = away_since.entry(*node).or_insert_with(Instant::now));
            let is_first = reached.iter().all(|node| self.members.me < *node);
            let kept = self.kept(&roster, &away_since).filter(|_| is_first);
            notices.set(NoticeKind::Away, kept);
            if away.is_empty() && (all || self.is_next(&reached, every)) {
                // A round has a size limit, so repeat until nothing is left.
                let last = loop {
                    match self.agree(&roster, all).await {
                        Outcome::Agreed => {}
                        last => break last,
                    }
                };
                all &= last == Outcome::NotYet;
            }
            tries += 1;
        }
    }

    /// Whether it is this node's turn to propose.
    fn is_next(&self, others: &BTreeSet<NodeId>, every: Duration) -> bool {
        let turn = self.clock.now().wall_ms / every.as_millis() as u64;
        let turn = turn.wrapping_add(self.replica.progress().borrow().cuts);
        let members = others.iter().chain([&self.members.me]).collect::<BTreeSet<_>>();
        let next = turn as usize % members.len();
        members.into_iter().nth(next) == Some(&self.members.me)
    }

    /// Returns the notice to show if an offline member has blocked GC for too long.
    fn kept(&self, roster: &Roster, away: &BTreeMap<NodeId, Instant>) -> Option<State> {
        let (node, since) = away.iter().min_by_key(|(_, since)| **since)?;
        let name = roster.name_of(node);
        let (lasted, progress) = (since.elapsed(), self.replica.progress().borrow().clone());
        let bytes = progress.room.settings.markers + progress.room.records.markers;
        (lasted > AWAY_MAX).then(|| {
            let message = format!(
                "{name} has been away for {}: until it is back, the members cannot discard the \
                 records of deleted settings ({} kB) and of past writers ({} starts of agents)",
                HowLong(lasted),
                bytes / 1000,
                progress.writers
            );
            State::new(message, format!("start it, or take it out: `peerage remove {name}`"))
        })
    }

    /// Runs one GC round with all members.
    async fn agree(&self, roster: &Roster, all: bool) -> Outcome {
        let members = membership(roster);
        let mut writing = BTreeSet::new();
        let Ok(before) = self.replica.read(|replica| replica.durable_vector().clone()).await else {
            return Outcome::Nothing;
        };
        sleep(ARRIVES_WITHIN).await;
        for _ in 0..TRIES {
            let (asked, in_use, now) = (members.clone(), writing.clone(), self.clock.now());
            let before = before.clone();
            let propose = move |replica: &Replica| {
                let is_stored = replica.floor().mark() == replica.stored_floor().mark();
                (is_stored, replica.proposal(&asked, &before, &in_use, all, now))
            };
            let cut = match self.replica.read(propose).await {
                Ok((_, Some(cut))) => cut,
                Ok((false, None)) => return Outcome::NotYet,
                _ => return Outcome::Nothing,
            };
            match self.ask_all(&members, &cut).await {
                Ok(consents) => {
                    debug!(closes = cut.closes.len(), forgets = cut.forgets.len(), "agreed");
                    let agreed = Agreed { cut, consents };
                    if !matches!(self.replica.add(vec![agreed.clone()]).await, Ok(true)) {
                        return Outcome::NotYet;
                    }
                    self.tell_all(&members, agreed).await;
                    return Outcome::Agreed;
                }
                Err(Some(still)) if !still.is_subset(&writing) => writing.extend(still),
                Err(_) => return Outcome::NotYet,
            }
        }
        Outcome::NotYet
    }

    /// Collects the acknowledgements of all members, including this node. If the only objections
    /// are about writers that are still in use, the error holds those writers.
    async fn ask_all(
        &self,
        members: &Membership,
        cut: &Cut,
    ) -> Result<Vec<(NodeId, Consent)>, Option<BTreeSet<Writer>>> {
        let Ok(Ok(own)) = self.replica.agree(cut.clone()).await else { return Err(None) };
        let mut consents = vec![(self.members.me, own)];
        let mut writing = BTreeSet::new();
        let question = CutQuestion::Agree(cut.clone()).encode();
        let mut answers = stream::iter(self.others(members))
            .map(async |peer| {
                (
                    peer,
                    ask_about_cut((&self.members, &self.mesh), peer, &question, ANSWER_MAX).await,
                )
            })
            .buffer_unordered(ASKED_AT_ONCE);
        while let Some((peer, answer)) = answers.next().await {
            match answer.ok().and_then(|answer| CutAnswer::decode(&answer).ok()) {
                Some(CutAnswer::Agreed(consent)) if consent.is_of(&peer, cut) => {
                    consents.push((peer, consent));
                }
                Some(CutAnswer::No(Objection::Writes(writer))) => _ = writing.insert(writer),
                objection => {
                    debug!(?objection, "the members do not agree on a GC watermark yet");
                    return Err(None);
                }
            }
        }
        if writing.is_empty() { Ok(consents) } else { Err(Some(writing)) }
    }

    /// Broadcasts the agreement. Members that miss it learn of it in their next session.
    async fn tell_all(&self, members: &Membership, agreed: Agreed) {
        let told = CutQuestion::Add(agreed).encode();
        let telling = stream::iter(self.others(members))
            .map(|peer| ask_about_cut((&self.members, &self.mesh), peer, &told, ANSWER_MAX))
            .buffer_unordered(ASKED_AT_ONCE);
        telling.for_each(|_| async {}).await;
    }

    fn others(&self, members: &Membership) -> Vec<NodeId> {
        members.current.iter().copied().filter(|node| *node != self.members.me).collect()
    }
}

/// Serves GC requests from other members.
pub(super) async fn answer_cuts(
    questions: Lent<Session>,
    members: Members,
    replica: ReplicaHandle,
    tasks: Tasks,
) {
    let mut questions = questions.lock().await;
    while let Some(Session { from, mut send, mut recv }) = questions.recv().await {
        let (roster, replica) = (members.roster(), replica.clone());
        if !roster.is_current(&from) {
            continue;
        }
        tasks.spawn(async move {
            let kind = StreamKind::Cut;
            let exchange = async {
                let Ok(Some(question)) = read_frame(&mut recv, kind.frame_bytes_max()).await else {
                    return;
                };
                let question = match CutQuestion::decode(&question) {
                    Ok(question) => question,
                    Err(DecodeError::Unknown(_)) => {
                        // This fails only if the requester is gone.
                        let _ = send.reset(StreamCode::Unknown.number().into());
                        return;
                    }
                    Err(_) => return,
                };
                if let Some(answer) = answer(&roster, &replica, question).await {
                    // This fails only if the requester is gone.
                    let _ = write_answer(&mut send, kind, &answer.encode()).await;
                }
            };
            let _ = timeout(ANSWER_MAX, exchange).await;
        });
    }
}

/// Returns the response to a GC request, or `None` if this node is stopping.
async fn answer(
    roster: &Roster,
    replica: &ReplicaHandle,
    question: CutQuestion,
) -> Option<CutAnswer> {
    let yes_or = |yes: bool| match yes {
        true => CutAnswer::Yes,
        false => CutAnswer::No(Objection::Differs),
    };
    Some(match question {
        CutQuestion::Agree(cut) if cut.members != membership(roster).mark() => {
            CutAnswer::No(Objection::Members)
        }
        // A leaving node may hold the only copy of some changes.
        CutQuestion::Agree(_) if replica.is_closed() => CutAnswer::No(Objection::Members),
        CutQuestion::Agree(cut) => {
            replica.agree(cut).await.ok()?.map_or_else(CutAnswer::No, CutAnswer::Agreed)
        }
        CutQuestion::Add(agreed) => yes_or(replica.add(vec![agreed]).await.ok()?),
        CutQuestion::Stand(floor) => {
            yes_or(replica.read(move |replica| replica.stored_floor().rests_on(floor)).await.ok()?)
        }
    })
}

/// Returns the members that must agree, and the ex-members.
fn membership(roster: &Roster) -> Membership {
    let mut membership = Membership::default();
    for member in roster.all() {
        let kind = match member.is_current() {
            true => &mut membership.current,
            false if member.may_object() => &mut membership.objecting,
            false => &mut membership.ended,
        };
        kind.insert(member.id);
    }
    membership
}
