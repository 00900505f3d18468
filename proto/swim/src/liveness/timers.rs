//! The detector's timer queue, and its compensation for stalls of the local host.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerage_types::id::NodeId;

/// How late a timer may fire before the host counts as stalled.
const STALL: Duration = Duration::from_millis(60);

/// The worst local health score, which is the multiplier minus 1 (Lifeguard's saturation limit).
const HEALTH_WORST: u32 = 8;

/// The most that unanswered probes add to the suspicion timeout multiplier. A fully isolated node
/// still declares the last member down 4.5 s after probing it.
const DEAFNESS_WORST: u32 = 4;

/// A timer of the detector. Each value is scheduled at most once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Alarm {
    /// Send a heartbeat.
    Beat,
    /// Probe the member whose heartbeat is overdue.
    Expect,
    /// Send the queued updates.
    Gossip,
    /// Contact unseen and absent members.
    Seek,
    /// Declare down the roster members that were never seen.
    GiveUp,
    /// Probe the challenged members that have not responded.
    Challenges,
    /// Take the next step for an unresponsive member.
    About(NodeId, Step),
}

/// A step between a missed heartbeat and declaring a member down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    /// Probe a monitored member.
    AskWatched,
    /// Probe a member that there is evidence against.
    AskDoubted,
    /// Suspect that member.
    Accuse,
    /// Notify a suspect so that it can refute.
    Insist,
    /// Declare a suspect down.
    Verdict,
    /// Probe a suspect that only one peer has reported as down.
    CheckVerdict,
    /// Probe a member that others suspect, because no outcome has arrived.
    LookInto,
}

impl Step {
    pub(super) const ALL: [Self; 7] = [
        Self::AskWatched,
        Self::AskDoubted,
        Self::Accuse,
        Self::Insist,
        Self::Verdict,
        Self::CheckVerdict,
        Self::LookInto,
    ];
}

/// The timers ordered by deadline, and the local health derived from how promptly they fire.
#[derive(Debug, Default)]
pub(super) struct Timers {
    queue: BTreeSet<(Duration, Alarm)>,
    deadlines: BTreeMap<Alarm, Duration>,
    /// The number of pending [`Step::Accuse`] timers.
    accusations: usize,
    health: u32,
    /// The members that failed to answer a probe since the last answered one.
    missed: BTreeSet<NodeId>,
    deafness: u32,
}

impl Timers {
    /// Schedules a timer, replacing its previous deadline.
    pub(super) fn set(&mut self, deadline: Duration, alarm: Alarm) {
        self.cancel(alarm);
        self.queue.insert((deadline, alarm));
        self.deadlines.insert(alarm, deadline);
        self.accusations += usize::from(matches!(alarm, Alarm::About(_, Step::Accuse)));
    }

    /// Schedules a timer, unless it is already set for an earlier time.
    pub(super) fn set_by(&mut self, deadline: Duration, alarm: Alarm) {
        if self.deadlines.get(&alarm).is_none_or(|set| deadline < *set) {
            self.set(deadline, alarm);
        }
    }

    pub(super) fn cancel(&mut self, alarm: Alarm) {
        if let Some(deadline) = self.deadlines.remove(&alarm) {
            self.queue.remove(&(deadline, alarm));
            self.accusations -= usize::from(matches!(alarm, Alarm::About(_, Step::Accuse)));
        }
    }

    pub(super) fn cancel_all(&mut self, node: NodeId, steps: &[Step]) {
        steps.iter().for_each(|step| self.cancel(Alarm::About(node, *step)));
    }

    pub(super) fn is_set(&self, alarm: Alarm) -> bool {
        self.deadlines.contains_key(&alarm)
    }

    /// Returns the number of members that are being probed but are not suspected yet.
    pub(super) fn accusations(&self) -> usize {
        self.accusations
    }

    pub(super) fn next_deadline(&self) -> Option<Duration> {
        self.queue.first().map(|(deadline, _)| *deadline)
    }

    /// Removes and returns the next timer that is due.
    pub(super) fn due(&mut self, now: Duration) -> Option<Alarm> {
        let (_, alarm) = *self.queue.first().filter(|(deadline, _)| *deadline <= now)?;
        self.cancel(alarm);
        if alarm == Alarm::Beat {
            self.health = self.health.saturating_sub(1);
        }
        Some(alarm)
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    /// Detects a stall of this host: a timer is overdue by [`STALL`] or more.
    ///
    /// The host was not receiving during the stall, so the silence is not held against any member
    /// and all timers are shifted by its length. Repeated stalls lengthen the timeouts up to
    /// ninefold. This is the Local Health Multiplier of Dadgar et al., "Lifeguard: Local Health
    /// Awareness for More Accurate Failure Detection" (2018), section IV-A.
    pub(super) fn notice_stall(&mut self, now: Duration) {
        let Some(late) = self.next_deadline().and_then(|due| now.checked_sub(due)) else {
            return;
        };
        if late < STALL {
            return;
        }
        // One step more than the next heartbeat will subtract.
        self.health = (self.health + 2).min(HEALTH_WORST);
        // The heartbeat is not postponed, because its receiver has already waited long enough.
        let moved = self.deadlines.iter_mut().filter(|(alarm, _)| **alarm != Alarm::Beat);
        moved.for_each(|(_, deadline)| *deadline += late);
        self.deadlines.entry(Alarm::Beat).and_modify(|deadline| *deadline = now.max(*deadline));
        self.queue = self.deadlines.iter().map(|(alarm, deadline)| (*deadline, *alarm)).collect();
    }

    /// Raises the local health score to at least `health`. It recovers as heartbeats are sent on
    /// time.
    pub(super) fn presume_late(&mut self, health: u32) {
        self.health = self.health.max(health.min(HEALTH_WORST));
    }

    /// Records the outcome of a probe.
    ///
    /// One silent member may itself be at fault, but several in a row suggest that this host is
    /// isolated or not receiving. So each further failure lengthens the suspicion timeout, and each
    /// response shortens it. These are Lifeguard's failed probes, counted only if one member cannot
    /// explain them. The probe rate is unaffected, so a truly isolated host finds out in bounded
    /// time.
    pub(super) fn judge_probe(&mut self, node: NodeId, answered: bool) {
        if answered {
            self.missed.clear();
            self.deafness = self.deafness.saturating_sub(1);
        } else if self.missed.insert(node) && self.missed.len() > 1 {
            self.deafness = (self.deafness + 1).min(DEAFNESS_WORST);
        }
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        self.missed.remove(&node);
    }

    /// Returns the factor for the suspicion timeout.
    pub(super) fn verdict_multiplier(&self) -> u32 {
        1 + (self.health + self.deafness).min(HEALTH_WORST)
    }

    /// Returns the local health multiplier for all other timeouts.
    pub(super) fn multiplier(&self) -> u32 {
        1 + self.health
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_stall_moves_all_alarms_and_keeps_their_distance() {
        let mut timers = Timers::default();
        timers.set(100 * MS, Alarm::Seek);
        timers.set(300 * MS, Alarm::Gossip);
        timers.notice_stall(5_000 * MS);
        assert_eq!(timers.due(5_000 * MS), Some(Alarm::Seek));
        assert_eq!(timers.due(5_199 * MS), None);
        assert_eq!(timers.due(5_200 * MS), Some(Alarm::Gossip));
        assert!(timers.multiplier() > 1);
    }

    #[test]
    fn only_several_silent_members_in_a_row_make_a_verdict_slower() {
        let mut timers = Timers::default();
        let id = |n: u8| NodeId([n; 32]);
        for _ in 0..5 {
            timers.judge_probe(id(1), false);
        }
        assert_eq!(timers.verdict_multiplier(), 1, "it may well be dead");
        timers.judge_probe(id(2), false);
        assert_eq!(timers.verdict_multiplier(), 2);
        timers.judge_probe(id(3), true);
        assert_eq!(timers.verdict_multiplier(), 1);
        for n in 0..100 {
            timers.judge_probe(id(n), false);
        }
        assert_eq!(timers.verdict_multiplier(), 1 + DEAFNESS_WORST);
        assert_eq!(timers.multiplier(), 1, "it goes on asking");
    }

    #[test]
    fn health_comes_back_with_beats_in_time() {
        let mut timers = Timers::default();
        for n in 0..20 {
            timers.set(n * 1_000 * MS, Alarm::Seek);
            timers.notice_stall((n * 1_000 + 500) * MS);
            assert!(timers.due((n * 1_000 + 500) * MS).is_some());
        }
        assert_eq!(timers.multiplier(), 1 + HEALTH_WORST);
        for n in 0..10 {
            timers.set(n * MS, Alarm::Beat);
            timers.due(n * MS);
        }
        assert_eq!(timers.multiplier(), 1);
    }
}
