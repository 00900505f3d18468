//! Gossip: disseminates member updates, sends the membership table on request, and issues
//! challenges.
//!
//! A node gossips every change to its table over the active view. A small batch of updates goes to
//! many members, twice, because failure detection depends on it. With more than 400 members, an
//! update that a member is down first goes to the whole active view. A large batch, as after a cold
//! start, goes to three members once. So do first sightings: updates that a member was seen for the
//! first time. Heartbeats reveal lost updates, and a table exchange repairs them.
//!
//! A peer's table can list a member as down that is alive here, for example if the peer was
//! partitioned. That is no reason for suspicion, so this node forwards the entry as a *challenge*.
//! A live member receives it and moves to a new generation, which everyone accepts. Otherwise this
//! node probes the member.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use peerage_types::id::NodeId;
use rand::RngExt;

use super::codec::{FeedRequest, Message, UPDATES_MAX};
use super::identity::{Generation, MemberUpdate};
use super::table::Table;
use super::timers::LivenessTimer;
use super::{Evidence, Liveness, State, config};
use crate::overlay::{ACTIVE_VIEW_MAX, RingIndex, Side};

/// The outgoing gossip that is waiting to be sent: member updates, transfers of the membership
/// table, and requests for members to prove that they are alive.
#[derive(Debug, Default)]
pub(super) struct BroadcastQueue {
    /// Ring indexes of the members whose state has changed and must be gossiped, without
    /// duplicates.
    queued: VecDeque<RingIndex>,
    /// Whether any queued update is urgent. An update is not urgent if it only says that a member
    /// was seen for the first time.
    pub(super) is_urgent: bool,
    /// The members whose updates were sent in the last round and will be sent once more.
    retransmit: Vec<NodeId>,
    /// The members that the membership table is being sent to, each with the ring index at which
    /// the transfer continues.
    table_transfers: Vec<(NodeId, RingIndex)>,
    /// The members that a peer's table listed as down and that must prove they are alive. Each has
    /// the generation in question and the time at which the challenge began.
    challenged: BTreeMap<NodeId, (Generation, Duration)>,
    /// The challenged members (listed as down by a peer, and asked to prove they are alive) whose
    /// challenge has not been gossiped yet.
    unsent_challenges: VecDeque<NodeId>,
    /// When new gossip was last sent; the next round is scheduled from this time. Retransmissions
    /// do not update it, so that they do not delay an urgent new update.
    last_sent: Option<Duration>,
}

impl BroadcastQueue {
    pub(super) fn enqueue_member(&mut self, index: RingIndex, table: &mut Table) {
        let was_queued = table.set_queued(index, true);
        if !was_queued {
            self.queued.push_back(index);
        }
    }

    /// Drains the queue as node IDs, because the ring indexes are about to change.
    pub(super) fn take_queued_nodes(&mut self, table: &mut Table) -> Vec<NodeId> {
        let indexes = self.take_queued_indexes(usize::MAX, table);
        indexes.into_iter().map(|index| table.node_id_at(index)).collect()
    }

    fn take_queued_indexes(&mut self, count: usize, table: &mut Table) -> Vec<RingIndex> {
        let taken: Vec<RingIndex> = self.queued.drain(..count.min(self.queued.len())).collect();
        for index in &taken {
            table.set_queued(*index, false);
        }
        if self.queued.is_empty() {
            self.queued.shrink_to(UPDATES_MAX);
        }
        taken
    }

    fn is_empty(&self) -> bool {
        self.retransmit.is_empty() && !self.has_new_gossip()
    }

    /// Returns whether anything other than a retransmission is waiting.
    fn has_new_gossip(&self) -> bool {
        !self.queued.is_empty()
            || !self.table_transfers.is_empty()
            || !self.unsent_challenges.is_empty()
    }

    /// Returns whether gossip can be delayed for batching: the batch is not full, and only says
    /// that members were seen for the first time.
    fn can_delay_gossip(&self) -> bool {
        let only_first_sightings = !self.is_urgent && self.retransmit.is_empty();
        let has_capacity = self.queued.len() < config::UPDATES_PER_ROUND;
        only_first_sightings
            && has_capacity
            && self.table_transfers.is_empty()
            && self.unsent_challenges.is_empty()
    }
}

impl Liveness {
    /// Queues an urgent update about a member or about this node.
    pub(super) fn queue_urgent_update(&mut self, node: NodeId) {
        self.broadcasts.is_urgent = true;
        self.queue_update(node);
    }

    /// Queues a member's current state for gossip.
    pub(super) fn queue_update(&mut self, node: NodeId) {
        if let Some(index) = self.table.ring().index_of(&node) {
            self.broadcasts.enqueue_member(index, &mut self.table);
        }
    }

    /// Schedules the next gossip round. The first update after a quiet period is sent at once; a
    /// burst is batched.
    pub(super) fn schedule_gossip(&mut self) {
        if self.broadcasts.is_empty() {
            return;
        }
        let can_delay = self.overlay.active_view().is_partial && self.broadcasts.can_delay_gossip();
        let interval =
            if can_delay { config::FIRST_SEEN_GOSSIP_INTERVAL } else { config::GOSSIP_INTERVAL };
        let earliest = self.broadcasts.last_sent.map_or(self.now, |sent_at| sent_at + interval);
        self.timers.set_no_later_than(earliest.max(self.now), LivenessTimer::Gossip);
    }

    pub(super) fn send_gossip_round(&mut self) {
        if self.broadcasts.has_new_gossip() {
            self.broadcasts.last_sent = Some(self.now);
        }
        self.gossip_updates();
        self.gossip_challenges();
        for (node, from) in std::mem::take(&mut self.broadcasts.table_transfers) {
            let end = self.table.len().min(from + config::UPDATES_PER_ROUND);
            let updates: Vec<MemberUpdate> =
                (from..end).filter_map(|index| self.table.current_update(index)).collect();
            if self.is_alive_or_suspect(&node) {
                self.send_updates(&[node], &Message::Feed, &updates);
                if end < self.table.len() {
                    self.broadcasts.table_transfers.push((node, end));
                }
            }
        }
    }

    fn gossip_updates(&mut self) {
        let mut indexes =
            self.broadcasts.take_queued_indexes(config::UPDATES_PER_ROUND, &mut self.table);
        let is_small_batch = indexes.len() <= UPDATES_MAX;
        let is_urgent = self.broadcasts.is_urgent;
        if self.broadcasts.queued.is_empty() {
            self.broadcasts.is_urgent = false;
        }

        let has_down_update = indexes.iter().any(|index| self.table.state(*index) == State::Down);
        let only_first_sightings = !is_urgent && self.broadcasts.retransmit.is_empty();
        let fanout = if !is_small_batch || only_first_sightings {
            config::FANOUT_OF_MANY
        } else if has_down_update && self.table.len() > config::DOWN_UPDATE_TO_ALL_THRESHOLD {
            ACTIVE_VIEW_MAX
        } else {
            config::FANOUT_OF_FEW
        };

        // A small, urgent batch is sent again in the next round. The previous one joins this round.
        let previous_batch = std::mem::take(&mut self.broadcasts.retransmit);
        if is_small_batch && is_urgent {
            self.broadcasts.retransmit =
                indexes.iter().map(|index| self.table.node_id_at(*index)).collect();
        }
        for index in previous_batch.iter().filter_map(|node| self.table.ring().index_of(node)) {
            if !indexes.contains(&index) {
                indexes.push(index);
            }
        }

        let updates = Vec::from_iter(indexes.into_iter().filter_map(|index| {
            if index == self.table.own_index() {
                return Some(self.own_update());
            }
            self.table.current_update(index).filter(|update| update.state != State::Left)
        }));
        let targets = self.overlay.active_view().gossip_targets(fanout, &mut self.rng);
        self.send_updates(&targets, &Message::Gossip, &updates);
    }

    fn gossip_challenges(&mut self) {
        let BroadcastQueue { unsent_challenges, challenged, .. } = &mut self.broadcasts;
        let nodes =
            unsent_challenges.drain(..unsent_challenges.len().min(config::UPDATES_PER_ROUND));
        let updates: Vec<MemberUpdate> = nodes
            .filter_map(|node| challenged.get(&node))
            .map(|&(generation, _)| MemberUpdate { generation, incarnation: 0, state: State::Down })
            .collect();
        if !updates.is_empty() {
            let targets =
                self.overlay.active_view().gossip_targets(config::FANOUT_OF_MANY, &mut self.rng);
            self.send_updates(&targets, &Message::Feed, &updates);
        }
    }

    fn send_updates(&mut self, nodes: &[NodeId], message: &Message, updates: &[MemberUpdate]) {
        for node in nodes {
            for part in updates.chunks(UPDATES_MAX) {
                self.send_message(*node, message.clone(), part.to_vec());
            }
        }
    }

    /// Responds to a peer's [`Message::Announce`] with the member states that it requests.
    pub(super) fn send_member_states(&mut self, node: NodeId, request: FeedRequest) {
        let is_relevant =
            |update: &MemberUpdate| update.state.is_active() && update.generation.node != node;
        let updates = match request {
            FeedRequest::These(nodes) => nodes
                .iter()
                .filter_map(|node| self.known_update(node))
                .filter(is_relevant)
                .collect(),
            // The gossip rounds send the table. If no transfer can start, a sample has to do.
            FeedRequest::All if self.start_table_transfer(node) => Vec::new(),
            FeedRequest::All | FeedRequest::Some => {
                let from = self.rng.random_range(0..self.table.len());
                let indexes = [from].into_iter().chain(self.table.ring().around(from, Side::After));
                let updates = indexes
                    .take(config::UPDATES_PER_ROUND)
                    .filter_map(|index| self.table.current_update(index));
                updates.filter(is_relevant).take(UPDATES_MAX).collect()
            }
        };
        self.send_message(node, Message::Feed, updates);
    }

    /// Starts sending the whole table to a member. Returns `false` if it received the table
    /// recently, or if too many transfers are running.
    fn start_table_transfer(&mut self, node: NodeId) -> bool {
        let now = self.now;
        let transfers = &self.broadcasts.table_transfers;
        let has_capacity =
            transfers.len() < config::TABLES_MAX && transfers.iter().all(|(to, _)| *to != node);
        let details = self.details_mut(node);
        if !has_capacity || details.table_sent.is_some_and(|at| now < at + config::TABLE_COOLDOWN) {
            return false;
        }
        details.table_sent = Some(now);
        self.broadcasts.table_transfers.push((node, 0));
        true
    }

    /// Handles a peer's table entry that lists a member as down, which might be stale. Gossips the
    /// entry so that the member can refute it, and starts a timer to probe the member otherwise.
    pub(super) fn challenge_member(&mut self, generation: Generation) {
        let is_stale =
            self.known_update(&generation.node).is_none_or(|known| known.generation > generation);
        let challenge = self.broadcasts.challenged.get(&generation.node);
        if is_stale || challenge.is_some_and(|(challenged, _)| *challenged >= generation) {
            return;
        }
        if self.broadcasts.unsent_challenges.len() < self.table.len() {
            self.broadcasts.unsent_challenges.push_back(generation.node);
        }
        self.broadcasts.challenged.insert(generation.node, (generation, self.now));
        self.timers
            .set_no_later_than(self.now + config::CHALLENGE_TIMEOUT, LivenessTimer::Challenges);
    }

    /// Probes the members that a peer's table listed as down and that have not refuted this in
    /// time.
    pub(super) fn probe_unanswered_challenges(&mut self) {
        let timeout = config::CHALLENGE_TIMEOUT * self.timers.health_multiplier();
        for (node, (generation, since)) in std::mem::take(&mut self.broadcasts.challenged) {
            let Some(known) = self.known_update(&node) else { continue };
            if !known.state.is_active() || known.generation > generation {
                continue;
            }
            if self.now < since + timeout || self.timers.active_probe_count() >= config::CHECKS_MAX
            {
                self.broadcasts.challenged.insert(node, (generation, since));
                self.timers
                    .set_no_later_than(self.now + config::PROBE_TIMEOUT, LivenessTimer::Challenges);
            } else {
                self.start_probing(node, Evidence::Missed);
            }
        }
    }
}
