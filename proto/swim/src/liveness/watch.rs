//! Heartbeats: each member sends one to its successor on the ring of IDs.
//!
//! One heartbeat monitors both ends. If the sender is dead the receiver misses the heartbeat, and
//! if the receiver is dead the sender misses the transport's acknowledgement. So each member has
//! two monitors, at a cost of two packets per interval. Suresh et al., "Stable and Consistent
//! Membership at Scale with Rapid" (2018), section 4.1, also monitor along rings.
//!
//! Neighbours keep their heartbeats out of phase, so that a member's two monitors check it at
//! different times.
//!
//! If adjacent members fail together, each suspicion makes the monitor probe the next two. A gap of
//! any length is thus found in a logarithmic number of steps.
//!
//! A heartbeat also carries two hashes: one of the members that its sender considers alive, and one
//! of its replica. As long as these match around the ring, no other traffic is needed.

use std::collections::BTreeMap;
use std::time::Duration;

use peerage_types::allowance::Bucket;
use peerage_types::id::NodeId;
use peerage_types::time::Now;
use rand::RngExt;

use super::codec::{Beat, Message, Wanted};
use super::timers::{Alarm, Step};
use super::{Evidence, Liveness, Outputs, State, pace};
use crate::overlay::Side;

/// The state of heartbeat monitoring.
#[derive(Debug, Default)]
pub(super) struct Watch {
    /// The member whose heartbeats are expected.
    expected: Option<NodeId>,
    /// When that member's heartbeat arrived, if one has since this node sent its own.
    beat_heard: Option<Duration>,
    /// The token bucket for [`pace::SHIFTS`].
    shifts: Option<Bucket>,
    /// The members from which a response is awaited, each with its side of the ring and its
    /// remaining probes.
    awaited: BTreeMap<NodeId, (Side, u8)>,
    /// When this node last visited a member of the active view.
    visited: Duration,
    /// The hash of this node's replica.
    mark: u32,
    /// This node's replica hash and the expected member's, at that member's last heartbeat.
    marks: (u32, u32),
    /// Number of consecutive heartbeats in which the expected member's view hash differed.
    other_views: u32,
    /// The difference between the two view hashes, and for how many consecutive heartbeats it has
    /// been the same.
    difference: (u32, u32),
}

impl Watch {
    /// Stops waiting for a member. Returns its side if it was being awaited.
    pub(super) fn forget(&mut self, node: NodeId) -> Option<Side> {
        self.awaited.remove(&node).map(|(side, _)| side)
    }

    /// Compares the view hashes at a heartbeat. Returns whether to request the sender's table.
    fn wants_table(&mut self, own: u32, theirs: u32) -> bool {
        // A view hash is a sum, so updates that both sides received leave the difference unchanged.
        let (difference, (before, beats)) = (own.wrapping_sub(theirs), self.difference);
        let beats = if difference == before { beats.wrapping_add(1) } else { 1 };
        self.difference = (difference, beats);
        self.other_views = if difference == 0 { 0 } else { self.other_views.wrapping_add(1) };
        // A changing difference means that updates are still in transit. A persistent one is
        // retried with exponential backoff.
        let lasts = beats > 1 && beats.is_power_of_two();
        difference != 0 && (lasts || self.other_views.is_multiple_of(pace::COMPARE_BEATS_MAX))
    }
}

impl Liveness {
    /// Sets the replica hash that this node's heartbeats carry. [`Outputs::differs`] reports a
    /// member whose heartbeats carry a different one.
    pub fn mark(&mut self, mark: u32) {
        self.watch.mark = mark;
    }

    /// Reports that the transport acknowledged [`Outputs::beat`] from `node`, with this round-trip
    /// time.
    pub fn confirmed(&mut self, now: Now, node: NodeId, rtt: Duration) -> Outputs {
        if self.wake(now) && self.is_active(&node) {
            self.overlay.measured(node, rtt);
            self.timers.judge_probe(node, true);
            self.note(node).heard = Some(self.now);
            self.end_wait(node);
        }
        self.settle()
    }

    /// Returns the member that this node monitors on one side; see [`pace::STARTING`].
    fn watched(&self, side: Side) -> Option<NodeId> {
        let is_starting =
            self.now < self.started + pace::STARTING && self.table.count(State::Unknown) > 0;
        self.overlay.watched(side).filter(|node| !is_starting || self.overlay.kept().has(node))
    }

    /// Returns whether this node is one of the two monitors of `node`.
    pub(super) fn watches(&self, node: NodeId) -> bool {
        [Side::After, Side::Before].into_iter().any(|side| self.watched(side) == Some(node))
    }

    /// Returns the other monitor of a member that this node monitors.
    pub(super) fn other_watcher(&self, node: NodeId) -> Option<NodeId> {
        let side =
            [Side::After, Side::Before].into_iter().find(|it| self.watched(*it) == Some(node))?;
        let mut behind = self.table.ring().around(self.table.seat(&node)?, side);
        let seat =
            behind.find(|it| *it == self.table.me() || self.table.state(*it) == State::Alive)?;
        (seat != self.table.me()).then(|| self.table.id(seat))
    }

    /// Schedules the heartbeat timers, and resets them if the neighbours have changed.
    pub(super) fn keep_watch(&mut self) {
        if self.table.len() > 1 && !self.timers.is_set(Alarm::Beat) {
            // Randomize the phase, so that nodes that start together do not send together.
            self.timers.set(self.now + pace::BEAT.mul_f64(self.rng.random()), Alarm::Beat);
        }
        let expected = self.watched(Side::Before);
        if std::mem::replace(&mut self.watch.expected, expected) != expected {
            self.expect_beat();
        }
    }

    fn expect_beat(&mut self) {
        match self.watch.expected {
            Some(node) => {
                let deadline = self.now + pace::BEAT + self.patience(pace::BEAT_LATE, &node);
                self.timers.set(deadline, Alarm::Expect);
            }
            None => self.timers.cancel(Alarm::Expect),
        }
    }

    /// Sends the heartbeat, and periodically an extra one to another member of the active view.
    pub(super) fn beat(&mut self) {
        if self.are_others_starting() {
            self.timers.presume_late(pace::health_at_start(self.table.len()));
        }
        if self.table.len() > 1 {
            let due = self.next_beat();
            self.timers.set(due, Alarm::Beat);
        }
        let (life, incarnation) = (self.life, self.incarnation);
        let beat = Beat { life, incarnation, view: self.table.view(&life), mark: self.watch.mark };
        let Some(next) = self.watched(Side::After) else { return };
        self.outputs.beat = Some((next, beat.encode()));
        if self.await_sign(next, Side::After) {
            self.wait_for_watched(next);
        }
        if self.now >= self.watch.visited + pace::VISIT {
            self.visit(&beat);
        }
    }

    /// Returns when the next heartbeat is due: after the usual interval, or sooner to get out of
    /// phase with the predecessor. See [`pace::BEATS_APART`].
    fn next_beat(&mut self) -> Duration {
        let in_step = |heard: &Duration| !pace::BEATS_APART.contains(&(self.now - *heard));
        let shifts = self.watch.shifts.get_or_insert(Bucket::full(pace::SHIFTS, self.now));
        shifts.refill(pace::SHIFTS, self.now);
        let Some(heard) = self.watch.beat_heard.take().filter(|it| in_step(it) && shifts.take())
        else {
            return self.now + pace::BEAT;
        };
        // The offset is random. Otherwise the successor would have to shift too, and so on around
        // the ring forever.
        let due = heard + self.rng.random_range(pace::BEATS_APART);
        if due > self.now { due } else { self.now.max(due + pace::BEAT) }
    }

    /// Sends a heartbeat to the member of the active view that has been idle longest, so that the
    /// transport tests the path to it.
    fn visit(&mut self, beat: &Beat) {
        let watched = [Side::After, Side::Before].map(|side| self.overlay.watched(side));
        let others = self.overlay.kept().alive.iter().filter(|it| !watched.contains(&Some(**it)));
        let spoken = |node: &&NodeId| self.notes.get(node).and_then(|it| it.heard.max(it.visited));
        if let Some(node) = others.min_by_key(spoken).copied() {
            self.note(node).visited = Some(self.now);
            self.outputs.send.push((node, beat.encode()));
        }
        self.watch.visited = self.now;
    }

    /// Handles a missed heartbeat from the predecessor.
    pub(super) fn miss_beat(&mut self) {
        self.watch.expected = self.watched(Side::Before);
        self.expect_beat();
        if let Some(node) = self.watch.expected.filter(|node| self.await_sign(*node, Side::Before))
        {
            self.ask_watched(node);
        }
    }

    /// Starts waiting for a response from a member. Returns `false` if it is already awaited.
    fn await_sign(&mut self, node: NodeId, side: Side) -> bool {
        let is_new = !self.watch.awaited.contains_key(&node);
        self.watch.awaited.entry(node).or_insert((side, pace::WATCH_ASKS));
        is_new
    }

    /// Probes a silent member directly, or starts indirect probing once the direct probes are used
    /// up.
    pub(super) fn ask_watched(&mut self, node: NodeId) {
        match self.watch.awaited.get_mut(&node) {
            None => {}
            Some((_, 0)) => self.doubt(node, Evidence::Missed),
            Some((_, asks_left)) => {
                *asks_left -= 1;
                self.ask(node);
                self.wait_for_watched(node);
            }
        }
    }

    fn wait_for_watched(&mut self, node: NodeId) {
        // A member with no measured round-trip time may be far away, and needs a handshake first.
        let wait = if self.rtt(&node).is_some() { pace::ASK_WATCHED } else { pace::PROBE_TIMEOUT };
        self.wait_for(node, Step::AskWatched, wait);
    }

    /// Probes the next two members on `side`, after a monitored member there was suspected.
    pub(super) fn ask_further(&mut self, side: Side) {
        let room = pace::AWAITED_MAX.saturating_sub(self.watch.awaited.len());
        let seats = self.table.ring().around(self.table.me(), side);
        let alive = seats.filter(|seat| self.table.state(*seat) == State::Alive);
        let free =
            alive.map(|it| self.table.id(it)).filter(|it| !self.watch.awaited.contains_key(it));
        for node in free.take(room.min(2)).collect::<Vec<_>>() {
            self.await_sign(node, side);
            self.ask_watched(node);
        }
    }

    /// Records a sign of life from a member. Any datagram counts.
    pub(super) fn end_wait(&mut self, node: NodeId) {
        if self.watch.forget(node).is_some() {
            self.timers.cancel_all(node, &[Step::AskWatched]);
            if self.note(node).doubt == Some(Evidence::Missed) {
                self.drop_doubt(node);
            }
        }
    }

    /// Resets the heartbeat deadline and compares the sender's hashes with ours. A single mismatch
    /// is ignored, because updates may be in transit.
    pub(super) fn hear_beat(&mut self, beat: &Beat) {
        let (node, marks) = (beat.life.node, (self.watch.mark, beat.mark));
        let is_expected = self.watch.expected == Some(node);
        // Only a heartbeat predicts the next one. Other datagrams must not postpone the deadline.
        if is_expected {
            self.watch.beat_heard = Some(self.now);
            self.expect_beat();
        }
        let lasts = !is_expected || std::mem::replace(&mut self.watch.marks, marks) == marks;
        if marks.0 != marks.1 && lasts {
            self.outputs.differs = Some(node);
        }
        if !is_expected || self.table.count(State::Unknown) > 0 {
            return;
        }
        if self.watch.wants_table(self.table.view(&self.life), beat.view) {
            self.send(node, Message::Announce(Wanted::All), Vec::new());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns at which of 70 heartbeats a table is requested, given the two view hashes at each.
    fn asked_at(views: impl Fn(u32) -> (u32, u32)) -> Vec<u32> {
        let mut watch = Watch::default();
        (1..=70).filter(|beat| watch.wants_table(views(*beat).0, views(*beat).1)).collect()
    }

    #[test]
    fn a_table_is_asked_for_soon_where_a_difference_lasts_and_rarely_while_it_changes() {
        assert_eq!(asked_at(|beat| (beat, beat)), [0; 0]);
        assert_eq!(asked_at(|beat| (beat, beat + 1)), [2, 4, 8, 16, 32, 64]);
        assert_eq!(asked_at(|beat| (beat, 0)), [32, 64]);
        assert_eq!(asked_at(|beat| (beat.min(60), 0)), [32, 61, 63, 64, 67]);
    }
}
