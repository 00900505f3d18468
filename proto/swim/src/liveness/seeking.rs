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

use super::codec::{CLAIMS_MAX, Message, Wanted};
use super::timers::Alarm;
use super::{Liveness, State, Why, pace};
use crate::overlay::{DIALLED_WITHIN, Seat, Side, dials_first};

/// Progress of the attempts to reach unseen and absent members.
#[derive(Debug, Default)]
pub(super) struct Seeking {
    /// Round-robin cursors for the active view and (below) for absent members. Each node starts
    /// after its own ID, so that different nodes contact different members.
    last_kept: Option<NodeId>,
    last_away: Option<NodeId>,
    /// Round-robin cursor for the unseen members that are queried by ID.
    last_named: Option<NodeId>,
    /// When absent members are contacted next.
    away_due: Duration,
    /// When a member last went away or came back.
    moved: Duration,
    /// The number of table requests since the roster changed, and the earliest time for the next.
    tables: (u32, Duration),
    /// When this node last saw a member of its initial roster for the first time.
    pub(super) met: Option<Duration>,
}

impl Seeking {
    /// Records that a member went away or came back, so others may follow.
    pub(super) fn moved(&mut self, now: Duration) {
        self.moved = now;
        self.away_due = self.away_due.min(now + pace::SEEK_AWAY);
    }
}

impl Liveness {
    /// Starts looking for unseen members after a roster change.
    pub(super) fn begin_seeking(&mut self) {
        if self.table.count(State::Unknown) > 0 {
            self.seeking.tables.0 = 0;
            self.seeking.away_due = self.seeking.away_due.max(self.now + pace::SEEK_AWAY);
            self.timers.set_by(self.now, Alarm::Seek);
            self.timers.set_by(self.now + pace::unknown_patience(self.table.len()), Alarm::GiveUp);
        }
    }

    /// Returns whether other members appear to be starting too: some are unseen, and one appeared
    /// recently. Their hosts are then busy, so this node keeps its longer startup timeouts.
    pub(super) fn are_others_starting(&self) -> bool {
        self.table.count(State::Unknown) > 0
            && self.seeking.met.is_some_and(|met| self.now < met + pace::UNKNOWN_PATIENCE)
            && self.now < self.started + pace::ALL_STARTED
    }

    /// Contacts absent members immediately. This node was considered down, so the members that it
    /// considers down may be reachable again too.
    pub(super) fn seek_soon(&mut self) {
        self.seeking.away_due = self.now;
    }

    pub(super) fn keep_seeking(&mut self) {
        if self.table.count(State::Unknown) > 0 {
            let wait = pace::SEEK_UNKNOWN * self.timers.multiplier();
            self.timers.set_by(self.now + wait, Alarm::Seek);
            // Request the next table on time, even if the regular rounds are far apart.
            if self.seeking.tables.1 > self.now {
                self.timers.set_by(self.seeking.tables.1, Alarm::Seek);
            }
        } else if self.away() > 0 {
            self.timers.set_by(self.seeking.away_due.max(self.now), Alarm::Seek);
        }
    }

    pub(super) fn seek(&mut self) {
        if self.table.count(State::Unknown) > 0 {
            self.seek_kept();
            self.ask_around();
        }
        if self.now >= self.seeking.away_due {
            let lately = self.now < self.seeking.moved + pace::LONG_AWAY;
            let wait = if lately { pace::SEEK_AWAY } else { pace::SEEK_LONG_AWAY };
            self.seeking.away_due = self.now + wait;
            self.seek_away();
        }
    }

    pub(super) fn announce_to(&mut self, node: NodeId) {
        self.send(node, Message::Announce(Wanted::Some), Vec::new());
    }

    fn away(&self) -> usize {
        self.table.count(State::Down) + self.table.count(State::Left)
    }

    /// Contacts a few unseen members of the active view, in rotation.
    fn seek_kept(&mut self) {
        let (kept, last) = (&self.overlay.kept().members, self.seeking.last_kept);
        let turn = kept.partition_point(|node| *node <= last.unwrap_or(self.life.node));
        let unmet = kept[turn..].iter().chain(&kept[..turn]).filter(|it| self.is_called(it));
        for node in unmet.take(pace::SEEK_FANOUT).copied().collect::<Vec<_>>() {
            self.seeking.last_kept = Some(node);
            self.announce_to(node);
        }
    }

    /// Returns whether this node should contact an unseen member of its active view. That opens a
    /// connection, so with a partial view it first waits if the other side is meant to dial.
    fn is_called(&self, node: &NodeId) -> bool {
        let Some(seat) = self.table.seat(node) else { return false };
        let waits = self.overlay.kept().is_partial
            && !dials_first(self.life.node, *node)
            && self.is_named_within(seat, DIALLED_WITHIN);
        self.table.claim(seat).is_none() && !waits
    }

    /// Returns whether an unseen member joined the roster less than `time` ago, scaled by the local
    /// health multiplier.
    fn is_named_within(&self, seat: Seat, time: Duration) -> bool {
        self.now < self.table.since(seat) + time * self.timers.multiplier()
    }

    /// Contacts a few absent members, in rotation. If many nodes look for few members, each does so
    /// less often.
    fn seek_away(&mut self) {
        let alive = self.table.count(State::Alive);
        // On a slow host the first handshakes take seconds, and more dials would only delay them.
        let has_waited = self.now >= self.started + pace::SEEK_AWAY * self.timers.multiplier();
        let unmet = if alive == 0 && has_waited { self.table.count(State::Unknown) } else { 0 };
        let share = ((self.away() + unmet) * pace::SEEKERS) as f64 / (alive + 1) as f64;
        let count = ((share + self.rng.random::<f64>()) as usize).min(pace::SEEK_FANOUT);
        let is_sought = |seat: &Seat| match self.table.state(*seat) {
            State::Down | State::Left => true,
            State::Unknown => unmet > 0,
            State::Alive | State::Suspect => false,
        };
        let seats = self.in_turn(self.seeking.last_away).filter(is_sought);
        for node in seats.take(count).map(|seat| self.table.id(seat)).collect::<Vec<_>>() {
            self.seeking.last_away = Some(node);
            self.announce_to(node);
        }
    }

    /// Queries a live member about the members that have not been seen yet.
    fn ask_around(&mut self) {
        let kept = self.overlay.kept();
        let Some(node) = kept.alive.choose(&mut self.rng).copied().or(kept.next) else { return };
        let ((asked, due), unknown) = (self.seeking.tables, self.table.count(State::Unknown));
        if unknown > CLAIMS_MAX && self.now >= due {
            self.seeking.tables = (asked + 1, self.now + pace::BETWEEN_TABLES.wait(asked));
            self.send(node, Message::Announce(Wanted::All), Vec::new());
        } else if unknown > CLAIMS_MAX.max(self.table.len() / 2) {
            self.announce_to(node);
        } else {
            self.ask_by_name(node);
        }
    }

    /// Queries `node` for unseen members by ID, in rotation. Once most members are known, a random
    /// part of its table would rarely contain the rest.
    fn ask_by_name(&mut self, node: NodeId) {
        let has_just_joined = |seat| {
            self.table.since(seat) > self.started && self.is_named_within(seat, pace::NEWS_FIRST)
        };
        let is_sought =
            |seat: &Seat| self.table.state(*seat) == State::Unknown && !has_just_joined(*seat);
        let seats = self.in_turn(self.seeking.last_named).filter(is_sought);
        let nodes = Vec::from_iter(seats.take(pace::ASKED_BY_NAME).map(|seat| self.table.id(seat)));
        self.seeking.last_named = nodes.last().copied();
        for part in nodes.chunks(CLAIMS_MAX) {
            self.send(node, Message::Announce(Wanted::These(part.to_vec())), Vec::new());
        }
    }

    /// Iterates once around the ring over all other members, starting after `last`.
    fn in_turn(&self, last: Option<NodeId>) -> impl Iterator<Item = Seat> {
        let me = self.table.me();
        let from = last.and_then(|node| self.table.seat(&node)).unwrap_or(me);
        self.table.ring().around(from, Side::After).chain([from]).filter(move |seat| *seat != me)
    }

    fn unknown(&self) -> impl Iterator<Item = Seat> {
        self.table.others().filter(|seat| self.table.state(*seat) == State::Unknown)
    }

    /// Declares down the members that were not seen in time. They get longer if this host is slow.
    pub(super) fn give_up(&mut self) {
        let patience = pace::unknown_patience(self.table.len()) * self.timers.multiplier();
        for seat in self.unknown().collect::<Vec<_>>() {
            let deadline = self.table.since(seat) + patience;
            if self.now < deadline {
                // The timeout may shrink after the next heartbeat.
                self.timers.set_by(deadline.min(self.now + pace::BEAT), Alarm::GiveUp);
            } else {
                self.mark_unmet(seat, State::Down, Why::NeverHeard);
            }
        }
    }
}
