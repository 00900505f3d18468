//! Reconnection: absent members are contacted forever at a bounded rate, so that every partition
//! heals.
//!
//! Of the members that it has not seen yet, a node contacts only those in its active view. It
//! learns about the rest from their tables and, once it has seen most members, by querying the
//! missing ones by ID. A node that reaches no member for a few seconds goes through the whole
//! roster.

use std::time::Duration;

use peerage_types::id::NodeId;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::codec::{FeedRequest, Message, UPDATES_MAX};
use super::timers::LivenessTimer;
use super::{Liveness, State, StateReason, config};
use crate::overlay::{DIALLED_WITHIN, RingIndex, Side, dials_first};

/// Progress of the attempts to reach unseen and absent members.
#[derive(Debug, Default)]
pub(super) struct ReconnectState {
    /// Round-robin cursor: the last unseen member of the active view that was contacted. Each node
    /// starts after its own ID, so that different nodes contact different members.
    last_contacted_unseen: Option<NodeId>,
    last_contacted_absent: Option<NodeId>,
    /// Round-robin cursor: the last unseen member that a peer was asked about by ID.
    last_queried: Option<NodeId>,
    /// When absent members are contacted next.
    away_due: Duration,
    /// When a member last went away or came back.
    last_churn: Duration,
    /// How often a peer's membership table was requested since the roster changed.
    table_requests: u32,
    /// The earliest time for the next such request.
    table_request_due: Duration,
    /// The last time that a member of the startup roster was seen for the first time. A recent
    /// value means that other members are still starting.
    pub(super) last_first_seen: Option<Duration>,
    /// Whether all members that were unseen at the last roster change have joined since this node started.
    are_all_unseen_new: bool,
    /// When the startup view was extended to the full active view.
    pub(super) view_extended_at: Option<Duration>,
}

impl ReconnectState {
    /// Records that a member went away or came back. Absent members are then contacted sooner,
    /// because more changes are likely.
    pub(super) fn record_churn(&mut self, now: Duration) {
        self.last_churn = now;
        self.away_due = self.away_due.min(now + config::SEEK_AWAY);
    }
}

impl Liveness {
    /// Starts looking for unseen members after a roster change.
    pub(super) fn start_discovery(&mut self) {
        if self.table.has_unknown() {
            let are_new =
                self.unknown_members().all(|index| self.table.state_since(index) > self.started);
            self.reconnect.are_all_unseen_new = are_new;
            self.reconnect.table_requests = 0;
            self.reconnect.away_due = self.reconnect.away_due.max(self.now + config::SEEK_AWAY);
            self.timers.set_no_later_than(self.now, LivenessTimer::Reconnect);
            let deadline = self.now + config::unknown_timeout(self.table.len());
            self.timers.set_no_later_than(deadline, LivenessTimer::ExpireUnknown);
        }
    }

    /// Contacts absent members immediately. Called when this node learns that it was considered
    /// down: a partition has probably healed, so the members that it considers down might be
    /// reachable again.
    pub(super) fn reconnect_now(&mut self) {
        self.reconnect.away_due = self.now;
    }

    pub(super) fn schedule_reconnect(&mut self) {
        if self.table.has_unknown() {
            // A joiner contacts its own neighbours. If all members of a large cluster asked about it often,
            // they would only delay that gossip.
            let awaits_joiners =
                self.overlay.active_view().is_partial && self.reconnect.are_all_unseen_new;
            let interval =
                if awaits_joiners { config::NEW_MEMBER_QUERY_DELAY } else { config::SEEK_UNKNOWN };
            let wait = interval * self.timers.health_multiplier();
            self.timers.set_no_later_than(self.now + wait, LivenessTimer::Reconnect);
            // Also wake up when the next table request is due, because the regular reconnect rounds
            // can be far apart on a slow host.
            if self.reconnect.table_request_due > self.now {
                self.timers
                    .set_no_later_than(self.reconnect.table_request_due, LivenessTimer::Reconnect);
            }
        } else if self.absent_count() > 0 {
            self.timers
                .set_no_later_than(self.reconnect.away_due.max(self.now), LivenessTimer::Reconnect);
        }
    }

    pub(super) fn run_reconnect(&mut self) {
        if self.table.has_unknown() {
            let is_starting = self.overlay.is_starting();
            self.contact_unseen_members(if is_starting { usize::MAX } else { config::SEEK_FANOUT });
            self.query_unseen_members();
        }
        if self.now >= self.reconnect.away_due {
            let has_recent_churn = self.now < self.reconnect.last_churn + config::LONG_AWAY;
            let wait = if has_recent_churn { config::SEEK_AWAY } else { config::SEEK_LONG_AWAY };
            self.reconnect.away_due = self.now + wait;
            self.contact_absent_members();
        }
    }

    pub(super) fn announce_to(&mut self, node: NodeId) {
        self.send_message(node, Message::Announce(FeedRequest::Some), Vec::new());
    }

    fn absent_count(&self) -> usize {
        self.table.count_in_state(State::Down) + self.table.count_in_state(State::Left)
    }

    /// Contacts up to `count` unseen members of the active view, in rotation.
    pub(super) fn contact_unseen_members(&mut self, count: usize) {
        let view = &self.overlay.active_view().members;
        let last = self.reconnect.last_contacted_unseen;
        let start = view.partition_point(|node| *node <= last.unwrap_or(self.generation.node));
        let unseen =
            view[start..].iter().chain(&view[..start]).filter(|node| self.should_contact(node));
        for node in unseen.take(count).copied().collect::<Vec<_>>() {
            self.reconnect.last_contacted_unseen = Some(node);
            self.announce_to(node);
        }
    }

    /// Returns whether this node should contact a member of its active view that it has not seen
    /// yet. In a large cluster, the node with the higher ID first waits for the other to dial, to
    /// avoid duplicate connections. A starting node does not, because the other node's dial may have
    /// failed before this one started. It does wait for a member that has joined since.
    fn should_contact(&self, node: &NodeId) -> bool {
        let Some(index) = self.table.index_of(node) else { return false };
        let peer_dials_first = if self.overlay.is_starting() {
            self.table.state_since(index) > self.started
        } else {
            self.overlay.active_view().is_partial && !dials_first(self.generation.node, *node)
        };
        let awaits_dial = peer_dials_first && self.was_added_within(index, DIALLED_WITHIN);
        self.table.current_update(index).is_none() && !awaits_dial
    }

    /// Returns whether an unseen member joined the roster less than `time` ago, scaled by the local
    /// health multiplier.
    fn was_added_within(&self, index: RingIndex, time: Duration) -> bool {
        self.now < self.table.state_since(index) + time * self.timers.health_multiplier()
    }

    /// Contacts a few down or departed members, in rotation. The rate is scaled so that each absent
    /// member is contacted by about [`config::SEEKERS`] nodes per round.
    fn contact_absent_members(&mut self) {
        let alive = self.table.count_in_state(State::Alive);
        // Wait before dialing unseen members outside the active view. On a slow host the first
        // handshakes take seconds, and more dials would only delay them.
        let has_waited =
            self.now >= self.started + config::SEEK_AWAY * self.timers.health_multiplier();
        let unseen_to_contact =
            if alive == 0 && has_waited { self.table.count_in_state(State::Unknown) } else { 0 };
        let share = ((self.absent_count() + unseen_to_contact) * config::SEEKERS) as f64
            / (alive + 1) as f64;
        // Round at random, so that a share below one still takes effect.
        let count = ((share + self.rng.random::<f64>()) as usize).min(config::SEEK_FANOUT);

        let rotation = self.members_in_rotation(self.reconnect.last_contacted_absent);
        let indexes = rotation.filter(|index| match self.table.state(*index) {
            State::Down | State::Left => true,
            State::Unknown => unseen_to_contact > 0,
            State::Alive | State::Suspect => false,
        });
        for node in Vec::from_iter(indexes.take(count).map(|index| self.table.node_id_at(index))) {
            self.reconnect.last_contacted_absent = Some(node);
            self.announce_to(node);
        }
    }

    /// Queries a live member about the members that have not been seen yet.
    /// Asks for its whole table while the unseen do not fit in a datagram and the backoff allows it, for
    /// a random sample while most members are unseen, and otherwise by ID.
    fn query_unseen_members(&mut self) {
        let view = self.overlay.active_view();
        let Some(node) = view.alive.choose(&mut self.rng).copied().or(view.next) else { return };
        let unknown = self.table.count_in_state(State::Unknown);
        if unknown > UPDATES_MAX && self.now >= self.reconnect.table_request_due {
            let wait = config::TABLE_REQUEST_BACKOFF.wait(self.reconnect.table_requests);
            self.reconnect.table_requests += 1;
            self.reconnect.table_request_due = self.now + wait;
            self.send_message(node, Message::Announce(FeedRequest::All), Vec::new());
        } else if unknown > UPDATES_MAX.max(self.table.len() / 2) {
            self.announce_to(node);
        } else {
            self.query_unseen_by_id(node);
        }
    }

    /// Asks `node` about specific unseen members, in rotation. Used once most members are known,
    /// when a random sample of its table would rarely contain the missing ones.
    fn query_unseen_by_id(&mut self, node: NodeId) {
        let indexes = self.members_in_rotation(self.reconnect.last_queried).filter(|&index| {
            self.table.state(index) == State::Unknown && !self.has_just_joined(index)
        });
        let nodes = Vec::from_iter(
            indexes.take(config::QUERIED_BY_ID_MAX).map(|index| self.table.node_id_at(index)),
        );
        self.reconnect.last_queried = nodes.last().copied();
        for part in nodes.chunks(UPDATES_MAX) {
            let request = FeedRequest::These(part.to_vec());
            self.send_message(node, Message::Announce(request), Vec::new());
        }
    }

    fn has_just_joined(&self, index: RingIndex) -> bool {
        self.table.state_since(index) > self.started
            && self.was_added_within(index, config::NEW_MEMBER_QUERY_DELAY)
    }

    /// Iterates once around the ring over all other members, starting after `last`.
    fn members_in_rotation(&self, last: Option<NodeId>) -> impl Iterator<Item = RingIndex> {
        let me = self.table.own_index();
        let from = last.and_then(|node| self.table.index_of(&node)).unwrap_or(me);
        self.table.ring().around(from, Side::After).chain([from]).filter(move |index| *index != me)
    }

    pub(super) fn unknown_members(&self) -> impl Iterator<Item = RingIndex> {
        self.table.other_indexes().filter(|index| self.table.state(*index) == State::Unknown)
    }

    /// Declares down the members that were not seen within the timeout. The timeout is longer if
    /// this host is slow, and always leaves time to respond to members outside the startup view.
    pub(super) fn expire_unknown_members(&mut self) {
        let timeout = config::unknown_timeout(self.table.len()) * self.timers.health_multiplier();
        let extended_at = if self.overlay.is_starting() {
            Some(self.now)
        } else {
            self.reconnect.view_extended_at
        };
        let earliest_deadline =
            extended_at.map_or(Duration::ZERO, |at| at + config::UNKNOWN_TIMEOUT / 2);
        for index in self.unknown_members().collect::<Vec<_>>() {
            let deadline = (self.table.state_since(index) + timeout).max(earliest_deadline);
            if self.now < deadline {
                // Check again within one heartbeat interval, because the timeout shrinks as this
                // host's health recovers.
                let next_check = deadline.min(self.now + config::HEARTBEAT_INTERVAL);
                self.timers.set_no_later_than(next_check, LivenessTimer::ExpireUnknown);
            } else {
                self.set_unseen_member_state(index, State::Down, StateReason::NeverHeard);
            }
        }
    }
}
