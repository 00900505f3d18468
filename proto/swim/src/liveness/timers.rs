//! The detector's timer queue, and its compensation for stalls of the local host.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerage_types::id::NodeId;

/// How late a timer may fire before the host counts as stalled.
const STALL_THRESHOLD: Duration = Duration::from_millis(60);

/// The worst local health score (the saturation limit in the Lifeguard paper). Timeouts are
/// multiplied by the score plus 1.
const HEALTH_WORST: u32 = 8;

/// Maximum amount that unanswered probes add to the multiplier of the suspicion timeout. With this
/// cap, a fully isolated node still declares a member down 4.5 s after probing it.
const PROBE_PENALTY_MAX: u32 = 4;

/// A timer of the detector. Each value is scheduled at most once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LivenessTimer {
    /// Send a heartbeat.
    Heartbeat,
    /// Probe the member whose heartbeat is overdue.
    HeartbeatDeadline,
    /// Send the queued updates.
    Gossip,
    /// Contact unseen and absent members.
    Reconnect,
    /// Extend the active view from the few members of the startup view to its full size.
    ExtendView,
    /// Declare down the roster members that were never seen.
    ExpireUnknown,
    /// Probe the members that a peer's table listed as down and that have not refuted this.
    Challenges,
    /// Take the next step for an unresponsive member.
    Member(NodeId, ProbeStep),
}

/// A step between a missed heartbeat and declaring a member down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ProbeStep {
    /// Probe a monitored member.
    ProbeMonitored,
    /// Probe a member that there is evidence against.
    RepeatProbe,
    /// Mark the member as suspect, because it has not answered the probes.
    Suspect,
    /// Notify a suspect so that it can refute.
    PingSuspect,
    /// Declare a suspect down.
    DeclareDown,
    /// Probe a suspect that only one peer has reported as down.
    CheckVerdict,
    /// Probe a member that another node suspects, because that node never announced the outcome.
    FallbackProbe,
}

impl ProbeStep {
    pub(super) const ALL: [Self; 7] = [
        Self::ProbeMonitored,
        Self::RepeatProbe,
        Self::Suspect,
        Self::PingSuspect,
        Self::DeclareDown,
        Self::CheckVerdict,
        Self::FallbackProbe,
    ];
}

/// The timers ordered by deadline, and the local health derived from how promptly they fire.
#[derive(Debug, Default)]
pub(super) struct Timers {
    queue: BTreeSet<(Duration, LivenessTimer)>,
    deadlines: BTreeMap<LivenessTimer, Duration>,
    /// The number of pending [`ProbeStep::Suspect`] timers.
    active_probes: usize,
    health: u32,
    /// The members that failed to answer a probe since the last answered one.
    silent_members: BTreeSet<NodeId>,
    probe_penalty: u32,
}

impl Timers {
    /// Schedules a timer, replacing its previous deadline.
    pub(super) fn set(&mut self, deadline: Duration, timer: LivenessTimer) {
        self.cancel(timer);
        self.queue.insert((deadline, timer));
        self.deadlines.insert(timer, deadline);
        self.active_probes +=
            usize::from(matches!(timer, LivenessTimer::Member(_, ProbeStep::Suspect)));
    }

    /// Schedules a timer, unless it is already set for an earlier time.
    pub(super) fn set_no_later_than(&mut self, deadline: Duration, timer: LivenessTimer) {
        if self.deadlines.get(&timer).is_none_or(|set| deadline < *set) {
            self.set(deadline, timer);
        }
    }

    pub(super) fn cancel(&mut self, timer: LivenessTimer) {
        if let Some(deadline) = self.deadlines.remove(&timer) {
            self.queue.remove(&(deadline, timer));
            self.active_probes -=
                usize::from(matches!(timer, LivenessTimer::Member(_, ProbeStep::Suspect)));
        }
    }

    pub(super) fn cancel_member_timers(&mut self, node: NodeId, steps: &[ProbeStep]) {
        steps.iter().for_each(|step| self.cancel(LivenessTimer::Member(node, *step)));
    }

    pub(super) fn is_set(&self, timer: LivenessTimer) -> bool {
        self.deadlines.contains_key(&timer)
    }

    /// Returns the number of members that are being probed but are not suspected yet.
    pub(super) fn active_probe_count(&self) -> usize {
        self.active_probes
    }

    pub(super) fn next_deadline(&self) -> Option<Duration> {
        self.queue.first().map(|(deadline, _)| *deadline)
    }

    /// Removes and returns the next timer that is due.
    pub(super) fn pop_due(&mut self, now: Duration) -> Option<LivenessTimer> {
        let (_, timer) = *self.queue.first().filter(|(deadline, _)| *deadline <= now)?;
        self.cancel(timer);
        if timer == LivenessTimer::Heartbeat {
            self.health = self.health.saturating_sub(1);
        }
        Some(timer)
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    /// Detects a stall of this host: a timer is overdue by [`STALL_THRESHOLD`] or more.
    ///
    /// The host was not receiving during the stall, so the silence is not held against any member
    /// and all timers are shifted by its length. Repeated stalls lengthen the timeouts up to
    /// ninefold. This is the Local Health Multiplier of Dadgar et al., "Lifeguard: Local Health
    /// Awareness for More Accurate Failure Detection" (2018), section IV-A.
    pub(super) fn detect_stall(&mut self, now: Duration) {
        let Some(late) = self.next_deadline().and_then(|due| now.checked_sub(due)) else {
            return;
        };
        if late < STALL_THRESHOLD {
            return;
        }
        // Add 2 for a net increase of 1, because the next heartbeat subtracts 1.
        self.health = (self.health + 2).min(HEALTH_WORST);
        // Postpone all timers by the length of the stall, except the heartbeat, which its receiver
        // is already waiting for.
        for (timer, deadline) in &mut self.deadlines {
            *deadline = match timer {
                LivenessTimer::Heartbeat => now.max(*deadline),
                _ => *deadline + late,
            };
        }
        self.queue = self.deadlines.iter().map(|(timer, deadline)| (*deadline, *timer)).collect();
    }

    /// Raises the local health score to at least `health`; a higher score means a slower host and
    /// longer timeouts. The score drops again as heartbeats are sent on time.
    pub(super) fn raise_health_score(&mut self, health: u32) {
        self.health = self.health.max(health.min(HEALTH_WORST));
    }

    /// Records whether `node` answered a probe.
    ///
    /// One silent member has probably failed, but several in a row suggest that this host is
    /// isolated. So each further silent member lengthens the suspicion timeout, and each response
    /// shortens it. This is Lifeguard's penalty for failed probes. The probe rate is unaffected, so
    /// a truly isolated host finds out in bounded time.
    pub(super) fn record_probe_result(&mut self, node: NodeId, answered: bool) {
        if answered {
            self.silent_members.clear();
            self.probe_penalty = self.probe_penalty.saturating_sub(1);
        } else if self.silent_members.insert(node) && self.silent_members.len() > 1 {
            self.probe_penalty = (self.probe_penalty + 1).min(PROBE_PENALTY_MAX);
        }
    }

    pub(super) fn forget_member(&mut self, node: NodeId) {
        self.silent_members.remove(&node);
    }

    /// Returns the factor for the suspicion timeout.
    pub(super) fn suspicion_multiplier(&self) -> u32 {
        1 + (self.health + self.probe_penalty).min(HEALTH_WORST)
    }

    /// Returns the local health multiplier, which scales all timeouts except the suspicion timeout.
    pub(super) fn health_multiplier(&self) -> u32 {
        1 + self.health
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn stall_shifts_all_timers_equally() {
        let mut timers = Timers::default();
        timers.set(100 * MS, LivenessTimer::Reconnect);
        timers.set(300 * MS, LivenessTimer::Gossip);
        timers.detect_stall(5_000 * MS);
        assert_eq!(timers.pop_due(5_000 * MS), Some(LivenessTimer::Reconnect));
        assert_eq!(timers.pop_due(5_199 * MS), None);
        assert_eq!(timers.pop_due(5_200 * MS), Some(LivenessTimer::Gossip));
        assert!(timers.health_multiplier() > 1);
    }

    #[test]
    fn only_consecutive_silent_members_extend_suspicion() {
        let mut timers = Timers::default();
        let id = |n: u8| NodeId([n; 32]);
        for _ in 0..5 {
            timers.record_probe_result(id(1), false);
        }
        assert_eq!(timers.suspicion_multiplier(), 1, "it may well be dead");
        timers.record_probe_result(id(2), false);
        assert_eq!(timers.suspicion_multiplier(), 2);
        timers.record_probe_result(id(3), true);
        assert_eq!(timers.suspicion_multiplier(), 1);
        for n in 0..100 {
            timers.record_probe_result(id(n), false);
        }
        assert_eq!(timers.suspicion_multiplier(), 1 + PROBE_PENALTY_MAX);
        assert_eq!(timers.health_multiplier(), 1, "it goes on asking");
    }

    #[test]
    fn health_recovers_with_timely_heartbeats() {
        let mut timers = Timers::default();
        for n in 0..20 {
            timers.set(n * 1_000 * MS, LivenessTimer::Reconnect);
            timers.detect_stall((n * 1_000 + 500) * MS);
            assert!(timers.pop_due((n * 1_000 + 500) * MS).is_some());
        }
        assert_eq!(timers.health_multiplier(), 1 + HEALTH_WORST);
        for n in 0..10 {
            timers.set(n * MS, LivenessTimer::Heartbeat);
            timers.pop_due(n * MS);
        }
        assert_eq!(timers.health_multiplier(), 1);
    }
}
