//! Gossip: disseminates member updates, sends the table on request, and issues challenges.
//!
//! A node gossips every change to its table over the active view. A small batch of updates goes to
//! many members, twice, because failure detection depends on it; with more than 400 members, a down
//! update first goes to the whole active view. A large batch, as after a cold start, goes to three
//! members once, and so do first sightings. Heartbeats reveal lost updates, and a table exchange
//! repairs them.
//!
//! A peer's table may list a member as down that is alive here, for example if the peer was
//! partitioned. That is no reason for suspicion, so this node forwards the entry as a *challenge*.
//! A live member receives it and moves to a new generation, which everyone accepts. Otherwise this
//! node probes the member.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use peerage_types::id::NodeId;
use rand::RngExt;

use super::codec::{CLAIMS_MAX, Message, Wanted};
use super::identity::{Claim, Life};
use super::table::Table;
use super::timers::Alarm;
use super::{Evidence, Liveness, State, pace};
use crate::overlay::{KEPT_MAX, Seat, Side};

/// The updates, tables and challenges that are waiting to be sent.
#[derive(Debug, Default)]
pub(super) struct News {
    /// Ring indexes of the changed rows, without duplicates.
    queued: VecDeque<Seat>,
    /// Whether any queued update is more than a first sighting.
    pub(super) is_pressing: bool,
    /// The members whose updates were sent in the last round and will be sent once more.
    again: Vec<NodeId>,
    /// The members that are receiving the table, each with the ring index of its next part.
    feeds: Vec<(NodeId, Seat)>,
    /// The challenged generations, each with the start time of the challenge. Bounded by the
    /// roster.
    challenged: BTreeMap<NodeId, (Life, Duration)>,
    /// The challenges that have not been gossiped yet.
    untold: VecDeque<NodeId>,
    /// When the last gossip was sent. Retransmissions do not count, or a down update would wait
    /// behind the retransmission of its suspicion.
    told: Option<Duration>,
}

impl News {
    pub(super) fn queue(&mut self, seat: Seat, table: &mut Table) {
        if !table.queue(seat, true) {
            self.queued.push_back(seat);
        }
    }

    /// Drains the queue as node IDs, because the ring indexes are about to change.
    pub(super) fn take_queued(&mut self, table: &mut Table) -> Vec<NodeId> {
        self.take(usize::MAX, table).into_iter().map(|seat| table.id(seat)).collect()
    }

    fn take(&mut self, count: usize, table: &mut Table) -> Vec<Seat> {
        let taken: Vec<Seat> = self.queued.drain(..count.min(self.queued.len())).collect();
        taken.iter().for_each(|seat| _ = table.queue(*seat, false));
        if self.queued.is_empty() {
            self.queued.shrink_to(CLAIMS_MAX);
        }
        taken
    }

    fn is_empty(&self) -> bool {
        self.again.is_empty() && !self.has_fresh()
    }

    /// Returns whether anything other than a retransmission is waiting.
    fn has_fresh(&self) -> bool {
        !self.queued.is_empty() || !self.feeds.is_empty() || !self.untold.is_empty()
    }

    /// Returns whether only first sightings are waiting, and the batch is not full.
    fn can_wait(&self) -> bool {
        let are_meetings = !self.is_pressing && self.again.is_empty();
        let has_room = self.queued.len() < pace::TOLD_AT_ONCE;
        are_meetings && has_room && self.feeds.is_empty() && self.untold.is_empty()
    }
}

impl Liveness {
    /// Queues an urgent update about a member or about this node.
    pub(super) fn spread(&mut self, node: NodeId) {
        self.news.is_pressing = true;
        self.queue(node);
    }

    /// Queues a member's row for gossip.
    pub(super) fn queue(&mut self, node: NodeId) {
        if let Some(seat) = self.table.ring().seat(&node) {
            self.news.queue(seat, &mut self.table);
        }
    }

    /// Schedules the next gossip round. The first update after a quiet period is sent at once; a
    /// burst is batched.
    pub(super) fn keep_gossiping(&mut self) {
        if !self.news.is_empty() {
            let gathers = self.overlay.kept().is_partial && self.news.can_wait();
            let pause = if gathers { pace::GOSSIP_OF_MEETINGS } else { pace::GOSSIP };
            let deadline = self.news.told.map_or(self.now, |told| self.now.max(told + pause));
            self.timers.set_by(deadline, Alarm::Gossip);
        }
    }

    pub(super) fn gossip(&mut self) {
        if self.news.has_fresh() {
            self.news.told = Some(self.now);
        }
        self.tell_news();
        self.tell_challenges();
        for (node, from) in std::mem::take(&mut self.news.feeds) {
            let end = self.table.len().min(from + pace::TOLD_AT_ONCE);
            let claims: Vec<Claim> =
                (from..end).filter_map(|seat| self.table.claim(seat)).collect();
            if self.is_active(&node) {
                self.tell(&[node], &Message::Feed, &claims);
                self.news.feeds.extend((end < self.table.len()).then_some((node, end)));
            }
        }
    }

    fn tell_news(&mut self) {
        let mut seats = self.news.take(pace::TOLD_AT_ONCE, &mut self.table);
        let is_few = seats.len() <= CLAIMS_MAX;
        let is_told_again = is_few && self.news.is_pressing;
        let is_told_to_many = is_few && (self.news.is_pressing || !self.news.again.is_empty());
        let has_verdict = seats.iter().any(|seat| self.table.state(*seat) == State::Down);
        self.news.is_pressing &= !self.news.queued.is_empty();
        let again =
            seats.iter().filter(|_| is_told_again).map(|seat| self.table.id(*seat)).collect();
        for node in std::mem::replace(&mut self.news.again, again) {
            seats.extend(self.table.ring().seat(&node).filter(|seat| !seats.contains(seat)));
        }
        let claim = |seat: Seat| match seat == self.table.me() {
            true => Some(self.own_claim()),
            false => self.table.claim(seat).filter(|claim| claim.state != State::Left),
        };
        let claims: Vec<Claim> = seats.into_iter().filter_map(claim).collect();
        let fanout = match is_told_to_many {
            true if has_verdict && self.table.len() > pace::VERDICT_TO_ALL_BEYOND => KEPT_MAX,
            true => pace::FANOUT_OF_FEW,
            false => pace::FANOUT_OF_MANY,
        };
        let relays = self.overlay.kept().relays(fanout, &mut self.rng);
        self.tell(&relays, &Message::Gossip, &claims);
    }

    fn tell_challenges(&mut self) {
        let News { untold, challenged, .. } = &mut self.news;
        let nodes = untold.drain(..untold.len().min(pace::TOLD_AT_ONCE));
        let down =
            |(life, _): &(Life, _)| Claim { life: *life, incarnation: 0, state: State::Down };
        let claims: Vec<Claim> = nodes.filter_map(|node| challenged.get(&node).map(down)).collect();
        if !claims.is_empty() {
            let relays = self.overlay.kept().relays(pace::FANOUT_OF_MANY, &mut self.rng);
            self.tell(&relays, &Message::Feed, &claims);
        }
    }

    fn tell(&mut self, nodes: &[NodeId], message: &Message, claims: &[Claim]) {
        for node in nodes {
            for part in claims.chunks(CLAIMS_MAX) {
                self.send(*node, message.clone(), part.to_vec());
            }
        }
    }

    /// Responds to an announcement with the requested member states.
    pub(super) fn feed(&mut self, node: NodeId, wanted: Wanted) {
        let active = |claim: &Claim| claim.state.is_active() && claim.life.node != node;
        let claims = match wanted {
            Wanted::These(nodes) => {
                nodes.iter().filter_map(|node| self.claim(node)).filter(active).collect()
            }
            Wanted::All if self.begin_table(node) => Vec::new(),
            Wanted::All | Wanted::Some => {
                let from = self.rng.random_range(0..self.table.len());
                let seats = [from].into_iter().chain(self.table.ring().around(from, Side::After));
                let claims = seats.take(pace::TOLD_AT_ONCE).filter_map(|it| self.table.claim(it));
                claims.filter(active).take(CLAIMS_MAX).collect()
            }
        };
        self.send(node, Message::Feed, claims);
    }

    /// Starts sending the whole table to a member. Returns `false` if it received the table
    /// recently, or if too many transfers are running.
    fn begin_table(&mut self, node: NodeId) -> bool {
        let (now, feeds) = (self.now, &self.news.feeds);
        let has_room = feeds.len() < pace::TABLES_MAX && feeds.iter().all(|(to, _)| *to != node);
        let note = self.note(node);
        let begins = has_room && note.fed.is_none_or(|fed| now >= fed + pace::TABLE_REST);
        if begins {
            note.fed = Some(now);
            self.news.feeds.push((node, 0));
        }
        begins
    }

    /// Challenges a generation that a peer's table, rather than recent gossip, lists as down.
    pub(super) fn challenge(&mut self, life: Life) {
        let is_stale = self.claim(&life.node).is_none_or(|known| known.life > life);
        let known = self.news.challenged.get(&life.node);
        if is_stale || known.is_some_and(|(known, _)| *known >= life) {
            return;
        }
        if self.news.untold.len() < self.table.len() {
            self.news.untold.push_back(life.node);
        }
        self.news.challenged.insert(life.node, (life, self.now));
        self.timers.set_by(self.now + pace::CHALLENGE, Alarm::Challenges);
    }

    /// Probes the challenged members that have not moved to a new generation in time.
    pub(super) fn follow_challenges(&mut self) {
        let patience = pace::CHALLENGE * self.timers.multiplier();
        for (node, (life, since)) in std::mem::take(&mut self.news.challenged) {
            let is_open = |known: Claim| known.state.is_active() && known.life <= life;
            if !self.claim(&node).is_some_and(is_open) {
                continue;
            }
            if self.now < since + patience || self.timers.accusations() >= pace::CHECKS_MAX {
                self.news.challenged.insert(node, (life, since));
                self.timers.set_by(self.now + pace::PROBE_TIMEOUT, Alarm::Challenges);
            } else {
                self.doubt(node, Evidence::Missed);
            }
        }
    }
}
