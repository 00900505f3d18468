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
    /// Applies an update about another member, unless a later one is known. New updates are gossiped,
    /// except a leave, which travels as its own signed message.
    pub(super) fn apply_update(&mut self, update: MemberUpdate, cause: Cause) {
        let node = update.generation.node;
        let Some(index) = self.table.index_of(&node) else { return };
        let current = self.table.current_update(index);
        let from = self.table.state(index);
        if current.is_some_and(|current| !update.overrides(&current)) {
            return;
        }

        // These depend on the old state, so they are computed before the update is stored.
        let restarted =
            current.is_some_and(|current| current.generation.boot != update.generation.boot);
        let is_back_from_restart = restarted && update.state == State::Alive;
        let is_change = from != update.state || is_back_from_restart;
        let reason =
            is_change.then(|| self.transition_reason(index, update.state, restarted, cause));
        let was_monitored = update.state == State::Suspect && self.is_monitoring(node);
        self.table.store_update(index, update);

        // If this node never saw the member alive, it accepts a report that the member is down
        // without checking. It must not gossip that report, because others would count it as
        // independent confirmation.
        let went_down = update.state == State::Down && from.is_active();
        if update.state.is_active() || went_down {
            let is_first_sighting = current.is_none() && update.state == State::Alive;
            self.broadcasts.is_urgent |= !is_first_sighting;
            self.broadcasts.enqueue_member(index, &mut self.table);
        }
        if from == State::Suspect {
            // Cancel the timers of the previous suspicion, even if this update starts a new one.
            let steps = [
                ProbeStep::PingSuspect,
                ProbeStep::DeclareDown,
                ProbeStep::CheckVerdict,
                ProbeStep::FallbackProbe,
            ];
            self.timers.cancel_member_timers(node, &steps);
            self.details_mut(node).first_down_reporter = None;
            if update.state == State::Suspect {
                self.table.set_since(index, self.now);
                self.stop_probing(node);
            }
        }
        if let Some(reason) = reason {
            self.on_state_changed(index, from, reason);
        }
        if let (State::Suspect, Cause::ReportedBy(_)) = (update.state, cause) {
            self.on_remote_suspicion(node, was_monitored);
        }
    }

    /// Changes the state of a member that this node has never heard of running.
    pub(super) fn set_unseen_member_state(
        &mut self,
        index: RingIndex,
        state: State,
        reason: StateReason,
    ) {
        let generation = Generation::unknown(self.table.node_id_at(index));
        let from = self.table.state(index);
        self.table.store_update(index, MemberUpdate { generation, incarnation: 0, state });
        self.on_state_changed(index, from, reason);
    }

    /// Handles an update about this node, refuting it if necessary.
    pub(super) fn handle_update_about_self(&mut self, update: MemberUpdate) {
        if update.generation > self.generation {
            return self.advance_generation_past(&update.generation);
        }
        if update.generation < self.generation {
            // A report that an earlier generation failed is answered with the current one.
            if update.state == State::Alive {
                return;
            }
        } else if update.state == State::Alive && update.incarnation <= self.incarnation {
            return;
        } else if matches!(update.state, State::Down | State::Left)
            || update.incarnation >= INCARNATION_LEFT - 1
        {
            // A higher incarnation refutes only a suspicion, and must stay below `INCARNATION_LEFT`.
            self.renew_generation();
        } else {
            self.incarnation = self.incarnation.max(update.incarnation + 1);
        }
        self.queue_urgent_update(self.generation.node);
    }

    /// Moves this node to a generation after `reported`, if a peer knows a later one than this node
    /// is using. That happens when this node's disk was rolled back, and peers would otherwise
    /// ignore its messages as outdated.
    pub(super) fn advance_generation_past(&mut self, reported: &Generation) {
        if *reported > self.generation && reported.is_plausible(self.wall_ms) {
            self.adopt_generation(reported.successor());
        }
    }

    /// Rejoins under the next generation, because peers have declared the current one down.
    pub(super) fn renew_generation(&mut self) {
        self.adopt_generation(self.generation.successor());
    }

    fn adopt_generation(&mut self, generation: Generation) {
        self.generation = generation;
        self.incarnation = 0;
        self.queue_urgent_update(generation.node);
        self.reconnect_now();
    }

    /// Returns the reason for a member's upcoming change to the state `to`.
    fn transition_reason(
        &self,
        index: RingIndex,
        to: State,
        restarted: bool,
        cause: Cause,
    ) -> StateReason {
        let from = self.table.state(index);
        if to == State::Alive && self.table.current_update(index).is_none() {
            return StateReason::Met;
        }
        let details = self.details.get(&self.table.node_id_at(index));
        match (to, cause) {
            (State::Alive, _) if restarted || !from.is_active() => {
                let how = if restarted {
                    RecoveryKind::Restarted
                } else if details.is_some_and(|details| details.considered_us_down) {
                    RecoveryKind::CutOff
                } else {
                    RecoveryKind::SameBoot
                };
                let away = self.now - self.table.state_since(index);
                let after = if from.is_active() { Duration::ZERO } else { away };
                StateReason::Back { after, how }
            }
            (State::Alive, _) => StateReason::Answered,
            (State::Left, _) => StateReason::Goodbye,
            (_, Cause::ReportedBy(by)) => {
                let last_heard = details.and_then(|details| details.last_heard);
                let silent = last_heard.map(|heard_at| self.now - heard_at);
                let silent = silent.filter(|silent| *silent < config::VISIT_INTERVAL);
                StateReason::Reported { by, silent }
            }
            _ => {
                let tried = match details.and_then(|details| details.attempts.clone()) {
                    Some((since, tried)) => ProbeAttempts { over: self.now - since, ..tried },
                    None => ProbeAttempts::default(),
                };
                if details.is_some_and(|details| details.evidence == Some(Evidence::Refused)) {
                    StateReason::Refused { tried }
                } else {
                    StateReason::NoAnswer { tried }
                }
            }
        }
    }

    /// Applies the side effects of a member's state change, and emits the event.
    fn on_state_changed(&mut self, index: RingIndex, from: State, reason: StateReason) {
        let node = self.table.node_id_at(index);
        let to = self.table.state(index);
        let is_first_sighting = from == State::Unknown && to == State::Alive;
        let is_of_startup_roster = self.table.state_since(index) <= self.started;
        if is_first_sighting && is_of_startup_roster {
            self.reconnect.last_first_seen = Some(self.now);
        }
        self.table.set_since(index, self.now);
        self.overlay.set_presence(index, self.table.presence(index));
        if !to.is_active() || matches!(from, State::Down | State::Left) {
            self.reconnect.record_churn(self.now);
        }
        // Skip this for a member's first appearance. Most members never change state again, so no
        // extra state is allocated for them.
        if !is_first_sighting {
            self.monitor.stop_awaiting(node);
            self.timers.cancel_member_timers(node, &[ProbeStep::ProbeMonitored]);
            match to {
                State::Suspect => {}
                State::Alive if from == State::Suspect => self.confirm_alive(node),
                _ => self.stop_probing(node),
            }
            let details = self.details_mut(node);
            details.reason = Some(reason.clone());
            details.suspicion_extensions = 0;
            match to {
                State::Alive => {
                    details.considered_us_down = false;
                    details.attempts = None;
                }
                State::Down | State::Left => details.relayed_by = None,
                _ => {}
            }
        }
        self.outputs.notify.push(LivenessEvent { node, from, to, why: reason });
    }
}
