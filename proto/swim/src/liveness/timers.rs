//! The core's own alarm clock: what is due when, and what a stall of this host does to it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerage_types::id::NodeId;

/// How late an alarm may be served before this host counts as stalled.
const STALL: Duration = Duration::from_millis(60);

/// The worst local health, as the multiplier's excess over 1 (Lifeguard's saturation value).
const HEALTH_WORST: u32 = 8;

/// The most that probes without an answer add to the multiplier of verdicts: a node that is cut off
/// from all others still declares the last of them down 4.5 s after it asked.
const DEAFNESS_WORST: u32 = 4;

/// What is to be done at a time. Each alarm is set once at most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Alarm {
    /// Send a beat.
    Beat,
    /// Ask the member whose beat has not come.
    Expect,
    /// Spread the news, while there are any.
    Gossip,
    /// Ask members that are away.
    Seek,
    /// Stop waiting for members that the roster named and nobody met.
    GiveUp,
    /// Ask the challenged members that have not answered.
    Challenges,
    /// Take the next step with a member that gives no sign of life.
    About(NodeId, Step),
}

/// A step from a missed beat to a verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    /// Ask a watched member.
    AskWatched,
    /// Ask a member against which there is evidence.
    AskDoubted,
    /// Suspect that member.
    Accuse,
    /// Tell a suspect that it is suspected, and ask it to object.
    Insist,
    /// Declare a suspect down.
    Verdict,
    /// Ask a suspect that only one peer calls down.
    CheckVerdict,
    /// Ask a member that others suspect, since they did not come to a verdict.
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

/// Alarms in the order of their deadlines, and how well this host serves them.
#[derive(Debug, Default)]
pub(super) struct Timers {
    queue: BTreeSet<(Duration, Alarm)>,
    deadlines: BTreeMap<Alarm, Duration>,
    /// How many alarms are of [`Step::Accuse`].
    accusations: usize,
    health: u32,
    /// The members whose probes had no answer since a probe was answered last.
    missed: BTreeSet<NodeId>,
    deafness: u32,
}

impl Timers {
    /// Sets an alarm, in place of the time for which it was set before.
    pub(super) fn set(&mut self, deadline: Duration, alarm: Alarm) {
        self.cancel(alarm);
        self.queue.insert((deadline, alarm));
        self.deadlines.insert(alarm, deadline);
        self.accusations += usize::from(matches!(alarm, Alarm::About(_, Step::Accuse)));
    }

    /// Sets an alarm, unless it is set for an earlier time.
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

    /// How many members are being checked in private.
    pub(super) fn accusations(&self) -> usize {
        self.accusations
    }

    pub(super) fn next_deadline(&self) -> Option<Duration> {
        self.queue.first().map(|(deadline, _)| *deadline)
    }

    /// Takes the next alarm that is due.
    pub(super) fn due(&mut self, now: Duration) -> Option<Alarm> {
        let (_, alarm) = *self.queue.first().filter(|(deadline, _)| *deadline <= now)?;
        self.cancel(alarm);
        if alarm == Alarm::Beat {
            self.health = self.health.saturating_sub(1);
        }
        Some(alarm)
    }

    /// How many alarms are set.
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    /// Notices that this host stood still: an alarm waits since longer than [`STALL`]. During the
    /// stall this host did not listen, so the silence counts against nobody: all alarms move by the
    /// length of the stall. A host that stalls again and again judges slower, up to ninefold: the
    /// Local Health Multiplier of Dadgar et al., "Lifeguard: Local Health Awareness for More
    /// Accurate Failure Detection" (2018), section IV-A.
    pub(super) fn notice_stall(&mut self, now: Duration) {
        let Some(late) = self.next_deadline().and_then(|due| now.checked_sub(due)) else {
            return;
        };
        if late < STALL {
            return;
        }
        // One step more than the next beat will take off.
        self.health = (self.health + 2).min(HEALTH_WORST);
        // A beat is not put off: the member that expects it has waited long enough.
        let moved = self.deadlines.iter_mut().filter(|(alarm, _)| **alarm != Alarm::Beat);
        moved.for_each(|(_, deadline)| *deadline += late);
        self.deadlines.entry(Alarm::Beat).and_modify(|deadline| *deadline = now.max(*deadline));
        self.queue = self.deadlines.iter().map(|(alarm, deadline)| (*deadline, *alarm)).collect();
    }

    /// Assumes that this host is late by so many steps, until it shows otherwise.
    pub(super) fn presume_late(&mut self, health: u32) {
        self.health = self.health.max(health.min(HEALTH_WORST));
    }

    /// Takes note of what became of a probe. If one member does not answer, the fault may be its
    /// own. If several members in a row do not answer, this host may be cut off or deaf, so each
    /// further one makes its verdicts slower, and each answer makes them quicker: Lifeguard's
    /// failed probes, counted only where they cannot be the fault of one member. Questions go on at
    /// their pace, so that a host that is truly alone finds out in bounded time.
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

    /// How many times as long as usual this host waits before a verdict.
    pub(super) fn verdict_multiplier(&self) -> u32 {
        1 + (self.health + self.deafness).min(HEALTH_WORST)
    }

    /// How many times as long as usual this host waits for others.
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
