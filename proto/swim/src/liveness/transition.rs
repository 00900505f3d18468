//! State transitions: applies member updates to the table, and records the reason for each change.

use std::time::Duration;

use peerage_types::id::NodeId;

use super::identity::{Generation, INCARNATION_LEFT, MemberUpdate};
use super::timers::ProbeStep;
use super::{
    Evidence, Liveness, LivenessEvent, ProbeAttempts, RecoveryKind, State, StateReason, config,
};
use crate::overlay::RingIndex;

/// The source of a state change: a peer's report, or this node's own unanswered probes.
#[derive(Clone, Copy)]
pub(super) enum Cause {
    ReportedBy(NodeId),
    Silence,
}

impl Liveness {
    /// Applies an update about another member, unless a later one is known. Returns whether it was
    /// new. New updates are gossiped, except a leave, which travels as its own signed message.
    pub(super) fn apply(&mut self, claim: MemberUpdate, cause: Cause) -> bool {
        let node = claim.generation.node;
        let Some(seat) = self.table.index_of(&node) else { return false };
        let (known, from) = (self.table.get(seat), self.table.state(seat));
        if known.is_some_and(|known| !claim.overrides(&known)) {
            return false;
        }
        let restarted = known.is_some_and(|known| known.generation.boot != claim.generation.boot);
        let is_change = from != claim.state || (restarted && claim.state == State::Alive);
        let why = is_change.then(|| self.transition_reason(seat, claim.state, restarted, cause));
        let was_watched = claim.state == State::Suspect && self.monitors(node);
        self.table.put(seat, claim);
        // If this node never saw the member alive, it accepts a report that the member is down
        // without checking. It must not gossip that report, because others would count it as
        // independent confirmation.
        if claim.state.is_active() || (claim.state == State::Down && from.is_active()) {
            self.broadcasts.is_urgent |= known.is_some() || claim.state != State::Alive;
            self.broadcasts.queue(seat, &mut self.table);
        }
        if from == State::Suspect {
            // Cancel the timers of the previous suspicion, even if this update starts a new one.
            let steps = [
                ProbeStep::PingSuspect,
                ProbeStep::DeclareDown,
                ProbeStep::CheckVerdict,
                ProbeStep::FallbackProbe,
            ];
            self.timers.cancel_all(node, &steps);
            self.details_mut(node).first_down_reporter = None;
            if claim.state == State::Suspect {
                self.table.set_since(seat, self.now);
                self.stop_probing(node);
            }
        }
        if let Some(why) = why {
            self.on_state_changed(seat, from, why);
        }
        if let (State::Suspect, Cause::ReportedBy(_)) = (claim.state, cause) {
            self.on_remote_suspicion(node, was_watched);
        }
        true
    }

    /// Changes the state of a member that this node has never heard of running.
    pub(super) fn set_unseen_state(&mut self, seat: RingIndex, state: State, why: StateReason) {
        let (life, from) = (Generation::unknown(self.table.id(seat)), self.table.state(seat));
        self.table.put(seat, MemberUpdate { generation: life, incarnation: 0, state });
        self.on_state_changed(seat, from, why);
    }

    /// Handles an update about this node, refuting it if necessary.
    pub(super) fn refute(&mut self, claim: MemberUpdate) {
        if claim.generation > self.generation {
            return self.advance_past(&claim.generation);
        }
        let is_present = claim.generation == self.generation;
        match claim.state {
            State::Alive if !is_present || claim.incarnation <= self.incarnation => return,
            State::Down | State::Left if is_present => self.renew(),
            _ if is_present && claim.incarnation >= INCARNATION_LEFT - 1 => self.renew(),
            _ if is_present => self.incarnation = self.incarnation.max(claim.incarnation + 1),
            _ => {}
        }
        self.broadcast(self.generation.node);
    }

    /// Moves this node to a generation after `reported`, if a peer knows a later one than this node
    /// is using. That happens when this node's disk was rolled back, and peers would otherwise
    /// ignore its messages as outdated.
    pub(super) fn advance_past(&mut self, reported: &Generation) {
        if *reported > self.generation && reported.is_credible(self.wall_ms) {
            self.adopt_generation(reported.successor());
        }
    }

    /// Rejoins under the next generation, because peers have declared the current one down.
    pub(super) fn renew(&mut self) {
        self.adopt_generation(self.generation.successor());
    }

    fn adopt_generation(&mut self, life: Generation) {
        (self.generation, self.incarnation) = (life, 0);
        self.broadcast(life.node);
        self.reconnect_now();
    }

    /// Returns the reason for a member's upcoming change to the state `to`.
    fn transition_reason(
        &self,
        seat: RingIndex,
        to: State,
        restarted: bool,
        cause: Cause,
    ) -> StateReason {
        let from = self.table.state(seat);
        if to == State::Alive && self.table.get(seat).is_none() {
            return StateReason::Met;
        }
        let note = self.details.get(&self.table.id(seat));
        let tried = || match note.and_then(|note| note.attempts.clone()) {
            Some((since, tried)) => ProbeAttempts { over: self.now - since, ..tried },
            None => ProbeAttempts::default(),
        };
        match (to, cause) {
            (State::Alive, _) if restarted || !from.is_active() => {
                let away = self.now - self.table.since(seat);
                let how = match (restarted, note.is_some_and(|note| note.missed_us)) {
                    (true, _) => RecoveryKind::Restarted,
                    (false, true) => RecoveryKind::CutOff,
                    (false, false) => RecoveryKind::SameBoot,
                };
                StateReason::Back {
                    after: if from.is_active() { Duration::ZERO } else { away },
                    how,
                }
            }
            (State::Alive, _) => StateReason::Answered,
            (State::Left, _) => StateReason::Goodbye,
            (_, Cause::ReportedBy(by)) => {
                let silent = note.and_then(|note| note.last_heard).map(|heard| self.now - heard);
                StateReason::Told {
                    by,
                    silent: silent.filter(|silent| *silent < config::VISIT_INTERVAL),
                }
            }
            _ if note.is_some_and(|note| note.evidence == Some(Evidence::Refused)) => {
                StateReason::Refused { tried: tried() }
            }
            _ => StateReason::NoAnswer { tried: tried() },
        }
    }

    /// Applies the side effects of a member's state change, and emits the event.
    fn on_state_changed(&mut self, seat: RingIndex, from: State, why: StateReason) {
        let (node, to) = (self.table.id(seat), self.table.state(seat));
        if (from, to) == (State::Unknown, State::Alive) && self.table.since(seat) <= self.started {
            self.reconnect.last_first_seen = Some(self.now);
        }
        self.table.set_since(seat, self.now);
        self.overlay.set_presence(seat, self.table.presence(seat));
        if !to.is_active() || matches!(from, State::Down | State::Left) {
            self.reconnect.record_churn(self.now);
        }
        // Skip this for a member's first appearance. Most members never change state again, so no
        // extra state is allocated for them.
        if (from, to) != (State::Unknown, State::Alive) {
            self.monitor.forget(node);
            self.timers.cancel_all(node, &[ProbeStep::ProbeMonitored]);
            match to {
                State::Suspect => {}
                State::Alive if from == State::Suspect => self.confirm_alive(node),
                _ => self.stop_probing(node),
            }
            let note = self.details_mut(node);
            (note.reason, note.reprieves) = (Some(why.clone()), 0);
            match to {
                State::Alive => (note.missed_us, note.attempts) = (false, None),
                State::Down | State::Left => note.through = None,
                _ => {}
            }
        }
        self.outputs.notify.push(LivenessEvent { node, from, to, why });
    }
}
