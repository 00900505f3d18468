//! Watching: each member sends a beat to the member that comes next by id.
//!
//! One beat serves both ends. The receiver misses it when the sender is dead, and the sender misses
//! the transport's confirmation when the receiver is dead. So two members watch each member, for two
//! packets in a period. Suresh et al., "Stable and Consistent Membership at Scale with Rapid" (2018),
//! section 4.1, watch on rings, too.
//!
//! Neighbours keep their beats out of step, so that the two watchers of a member do not look at the
//! same moment.
//!
//! Where neighbours die together, each member that is accused makes its watcher ask the next two.
//! So a gap of any length is found in a logarithmic number of steps.
//!
//! A beat also carries two numbers: one for whom its sender takes for alive, and one for what its
//! replica holds. While the numbers agree around the ring, nothing else has to be said.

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

/// What a node keeps in mind about its watch.
#[derive(Debug, Default)]
pub(super) struct Watch {
    /// The member whose beats are expected.
    expected: Option<NodeId>,
    /// When a beat of that member came, if one came since the last beat of this node.
    beat_heard: Option<Duration>,
    /// What is left of [`pace::SHIFTS`].
    shifts: Option<Bucket>,
    /// The members from which a sign of life is awaited: on which side each stands, and how often
    /// it will still be asked.
    awaited: BTreeMap<NodeId, (Side, u8)>,
    /// When a kept member was visited last.
    visited: Duration,
    /// The number for what this node's replica holds.
    mark: u32,
    /// This node's mark and that of the expected member, at its last beat.
    marks: (u32, u32),
    /// In how many beats in a row the expected member had another view.
    other_views: u32,
    /// The difference between this node's view and that member's, and in how many beats in a row it was so.
    difference: (u32, u32),
}

impl Watch {
    /// Awaits nothing from this member any more. Returns its side if something was awaited.
    pub(super) fn forget(&mut self, node: NodeId) -> Option<Side> {
        self.awaited.remove(&node).map(|(side, _)| side)
    }

    /// Takes note of this node's view and that of the expected member, at a beat. Answers whether this
    /// node asks for that member's table.
    fn wants_table(&mut self, own: u32, theirs: u32) -> bool {
        // A view is a sum, so news that both have heard leave the difference as it is.
        let (difference, (before, beats)) = (own.wrapping_sub(theirs), self.difference);
        let beats = if difference == before { beats.wrapping_add(1) } else { 1 };
        self.difference = (difference, beats);
        self.other_views = if difference == 0 { 0 } else { self.other_views.wrapping_add(1) };
        // While the difference changes, news are still on their way. A difference that a table does not
        // end is looked at ever more rarely.
        let lasts = beats > 1 && beats.is_power_of_two();
        difference != 0 && (lasts || self.other_views.is_multiple_of(pace::COMPARE_BEATS_MAX))
    }
}

impl Liveness {
    /// The beats of this node carry this number from now on. It stands for what the replica holds;
    /// [`Outputs::differs`] names a member whose beats carry another one.
    pub fn mark(&mut self, mark: u32) {
        self.watch.mark = mark;
    }

    /// The transport has confirmed that [`Outputs::beat`] arrived at `node`, and measures this round
    /// trip.
    pub fn confirmed(&mut self, now: Now, node: NodeId, rtt: Duration) -> Outputs {
        if self.wake(now) && self.is_active(&node) {
            self.overlay.measured(node, rtt);
            self.timers.judge_probe(node, true);
            self.note(node).heard = Some(self.now);
            self.end_wait(node);
        }
        self.settle()
    }

    /// The member that this node watches on one side: see [`pace::STARTING`].
    fn watched(&self, side: Side) -> Option<NodeId> {
        let is_starting =
            self.now < self.started + pace::STARTING && self.table.count(State::Unknown) > 0;
        self.overlay.watched(side).filter(|node| !is_starting || self.overlay.kept().has(node))
    }

    /// Whether this node is one of the two that watch a member.
    pub(super) fn watches(&self, node: NodeId) -> bool {
        [Side::After, Side::Before].into_iter().any(|side| self.watched(side) == Some(node))
    }

    /// If this node watches a member: the member that watches it from the other side.
    pub(super) fn other_watcher(&self, node: NodeId) -> Option<NodeId> {
        let side =
            [Side::After, Side::Before].into_iter().find(|it| self.watched(*it) == Some(node))?;
        let mut behind = self.table.ring().around(self.table.seat(&node)?, side);
        let seat =
            behind.find(|it| *it == self.table.me() || self.table.state(*it) == State::Alive)?;
        (seat != self.table.me()).then(|| self.table.id(seat))
    }

    /// Sets the alarms of the watch, where the neighbours have changed.
    pub(super) fn keep_watch(&mut self) {
        if self.table.len() > 1 && !self.timers.is_set(Alarm::Beat) {
            // Nodes that start together do not beat together.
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

    /// Sends the beat, and now and then one more to another kept member.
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

    /// When the next beat is due: after the usual time, or sooner if this node must get out of step with
    /// the member before it. See [`pace::BEATS_APART`].
    fn next_beat(&mut self) -> Duration {
        let in_step = |heard: &Duration| !pace::BEATS_APART.contains(&(self.now - *heard));
        let shifts = self.watch.shifts.get_or_insert(Bucket::full(pace::SHIFTS, self.now));
        shifts.refill(pace::SHIFTS, self.now);
        let Some(heard) = self.watch.beat_heard.take().filter(|it| in_step(it) && shifts.take())
        else {
            return self.now + pace::BEAT;
        };
        // The time is drawn, or the next member would have to move, too, and so on around the ring for ever.
        let due = heard + self.rng.random_range(pace::BEATS_APART);
        if due > self.now { due } else { self.now.max(due + pace::BEAT) }
    }

    /// Sends a beat to the kept member with which this node has not spoken for the longest time. The
    /// transport then finds out whether the path to that member still works.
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

    /// The beat of the member before this node did not come.
    pub(super) fn miss_beat(&mut self) {
        self.watch.expected = self.watched(Side::Before);
        self.expect_beat();
        if let Some(node) = self.watch.expected.filter(|node| self.await_sign(*node, Side::Before))
        {
            self.ask_watched(node);
        }
    }

    /// Begins to await a sign of life from a member. Answers `false` if one is awaited already.
    fn await_sign(&mut self, node: NodeId, side: Side) -> bool {
        let is_new = !self.watch.awaited.contains_key(&node);
        self.watch.awaited.entry(node).or_insert((side, pace::WATCH_ASKS));
        is_new
    }

    /// Asks a member that gave no sign of life, or doubts it when it was asked often enough.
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
        // A member whose round trip was never measured may be far away, and needs a handshake first.
        let wait = if self.rtt(&node).is_some() { pace::ASK_WATCHED } else { pace::PROBE_TIMEOUT };
        self.wait_for(node, Step::AskWatched, wait);
    }

    /// A watched member on this side was accused: asks the next ones behind it.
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

    /// A member gave a sign of life. Any datagram is one.
    pub(super) fn end_wait(&mut self, node: NodeId) {
        if self.watch.forget(node).is_some() {
            self.timers.cancel_all(node, &[Step::AskWatched]);
            if self.note(node).doubt == Some(Evidence::Missed) {
                self.drop_doubt(node);
            }
        }
    }

    /// Expects the next beat, and compares the numbers of this one with those of this node. One
    /// difference means nothing, since news may be on their way.
    pub(super) fn hear_beat(&mut self, beat: &Beat) {
        let (node, marks) = (beat.life.node, (self.watch.mark, beat.mark));
        let is_expected = self.watch.expected == Some(node);
        // Only a beat tells when the next one is due. Other datagrams would put off the deadline.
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

    /// At which of 70 beats a node asks for a table, where the two views are so at each beat.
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
