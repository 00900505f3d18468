//! Seeking: members that are away are asked for ever, at a bounded rate, so that any partition heals.
//!
//! Of the members that were not met yet, a node asks only those that it keeps, and hears of the rest
//! from them: from their tables, and once it has met most members, by naming the missing ones.
//! A node that reaches no member at all for some seconds goes through the whole roster.

use std::time::Duration;

use peerage_types::id::NodeId;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::codec::{CLAIMS_MAX, Message, Wanted};
use super::timers::Alarm;
use super::{Liveness, State, Why, pace};
use crate::overlay::{DIALLED_WITHIN, Seat, Side, dials_first};

/// How far a node has come with its seeking.
#[derive(Debug, Default)]
pub(super) struct Seeking {
    /// The kept member and the member that is away which were asked last. Each node begins behind
    /// its own id, so that different nodes ask different members.
    last_kept: Option<NodeId>,
    last_away: Option<NodeId>,
    /// The missing member that this node named to a peer last.
    last_named: Option<NodeId>,
    /// When members that are away are asked next.
    away_due: Duration,
    /// When a member went away or came back last.
    moved: Duration,
    /// How often the whole table was asked for since the roster changed, and when that may be done
    /// again.
    tables: (u32, Duration),
    /// When this node last met one of the members that the roster named at its start.
    pub(super) met: Option<Duration>,
}

impl Seeking {
    /// A member went away or came back, so others may follow.
    pub(super) fn moved(&mut self, now: Duration) {
        self.moved = now;
        self.away_due = self.away_due.min(now + pace::SEEK_AWAY);
    }
}

impl Liveness {
    /// The roster has changed.
    pub(super) fn begin_seeking(&mut self) {
        if self.table.count(State::Unknown) > 0 {
            self.seeking.tables.0 = 0;
            self.seeking.away_due = self.seeking.away_due.max(self.now + pace::SEEK_AWAY);
            self.timers.set_by(self.now, Alarm::Seek);
            self.timers.set_by(self.now + pace::unknown_patience(self.table.len()), Alarm::GiveUp);
        }
    }

    /// Whether the other members seem to be starting, too: some are not met yet, and one was met a
    /// moment ago. Their hosts are busy then, so this node stays as patient as it was at its start.
    pub(super) fn are_others_starting(&self) -> bool {
        self.table.count(State::Unknown) > 0
            && self.seeking.met.is_some_and(|met| self.now < met + pace::UNKNOWN_PATIENCE)
            && self.now < self.started + pace::ALL_STARTED
    }

    /// This node was taken for down, so the members that it takes for down may be back, too.
    pub(super) fn seek_soon(&mut self) {
        self.seeking.away_due = self.now;
    }

    pub(super) fn keep_seeking(&mut self) {
        if self.table.count(State::Unknown) > 0 {
            let wait = pace::SEEK_UNKNOWN * self.timers.multiplier();
            self.timers.set_by(self.now + wait, Alarm::Seek);
            // The next table is asked for in time, also where the turns are far apart.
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

    /// Asks a few kept members that were not met yet, in turn.
    fn seek_kept(&mut self) {
        let (kept, last) = (&self.overlay.kept().members, self.seeking.last_kept);
        let turn = kept.partition_point(|node| *node <= last.unwrap_or(self.life.node));
        let unmet = kept[turn..].iter().chain(&kept[..turn]).filter(|it| self.is_called(it));
        for node in unmet.take(pace::SEEK_FANOUT).copied().collect::<Vec<_>>() {
            self.seeking.last_kept = Some(node);
            self.announce_to(node);
        }
    }

    /// Whether a kept member is not met yet, and this node is to call it. A call dials, so among many
    /// members it waits for a member that dials first.
    fn is_called(&self, node: &NodeId) -> bool {
        let Some(seat) = self.table.seat(node) else { return false };
        let waits = self.overlay.kept().is_partial
            && !dials_first(self.life.node, *node)
            && self.is_named_within(seat, DIALLED_WITHIN);
        self.table.claim(seat).is_none() && !waits
    }

    /// Whether the roster first named a member that is not met yet less than this time ago.
    fn is_named_within(&self, seat: Seat, time: Duration) -> bool {
        self.now < self.table.since(seat) + time * self.timers.multiplier()
    }

    /// Asks a few members that are away, in turn. Where many nodes seek few members, each of them
    /// asks more rarely.
    fn seek_away(&mut self) {
        let alive = self.table.count(State::Alive);
        // On a late host the first handshakes take seconds, and more dials would only delay them.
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

    /// Asks a member that is alive about the members that were not met yet.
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

    /// Names members that were not met yet to `node`, in turn. Where most members are met, a random part
    /// of its table would seldom hold the others.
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

    /// All other members, once around the ring, beginning behind the one that had the last turn.
    fn in_turn(&self, last: Option<NodeId>) -> impl Iterator<Item = Seat> {
        let me = self.table.me();
        let from = last.and_then(|node| self.table.seat(&node)).unwrap_or(me);
        self.table.ring().around(from, Side::After).chain([from]).filter(move |seat| *seat != me)
    }

    fn unknown(&self) -> impl Iterator<Item = Seat> {
        self.table.others().filter(|seat| self.table.state(*seat) == State::Unknown)
    }

    /// Declares the members down that nobody met in time. Where this host is late, they have more
    /// time.
    pub(super) fn give_up(&mut self) {
        let patience = pace::unknown_patience(self.table.len()) * self.timers.multiplier();
        for seat in self.unknown().collect::<Vec<_>>() {
            let deadline = self.table.since(seat) + patience;
            if self.now < deadline {
                // The patience may be shorter after the next beat.
                self.timers.set_by(deadline.min(self.now + pace::BEAT), Alarm::GiveUp);
            } else {
                self.mark_unmet(seat, State::Down, Why::NeverHeard);
            }
        }
    }
}
