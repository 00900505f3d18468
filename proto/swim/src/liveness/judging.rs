//! State transitions: applies member updates to the table, and records the reason for each change.

use std::time::Duration;

use peerage_types::id::NodeId;

use super::identity::{Claim, INCARNATION_LEFT, Life};
use super::timers::Step;
use super::{Evidence, Liveness, LivenessEvent, Return, State, Tried, Why, pace};
use crate::overlay::Seat;

/// The source of a state change: a peer's report, or this node's own unanswered probes.
#[derive(Clone, Copy)]
pub(super) enum Cause {
    Told(NodeId),
    Silence,
}

impl Liveness {
    /// Applies an update about another member, unless a later one is known. Returns whether it was
    /// new. New updates are gossiped, except a leave, which travels as its own signed message.
    pub(super) fn apply(&mut self, claim: Claim, cause: Cause) -> bool {
        let node = claim.life.node;
        let Some(seat) = self.table.seat(&node) else { return false };
        let (known, from) = (self.table.claim(seat), self.table.state(seat));
        if known.is_some_and(|known| !claim.overrides(&known)) {
            return false;
        }
        let restarted = known.is_some_and(|known| known.life.boot != claim.life.boot);
        let is_change = from != claim.state || (restarted && claim.state == State::Alive);
        let why = is_change.then(|| self.why(seat, claim.state, restarted, cause));
        let was_watched = claim.state == State::Suspect && self.watches(node);
        self.table.put(seat, claim);
        // A down report for a member that was not alive here is accepted unverified. It is not
        // gossiped, because others would count it as independent confirmation.
        if claim.state.is_active() || (claim.state == State::Down && from.is_active()) {
            self.news.is_pressing |= known.is_some() || claim.state != State::Alive;
            self.news.queue(seat, &mut self.table);
        }
        if from == State::Suspect {
            // The previous suspicion has ended, even if a new one follows.
            let steps = [Step::Insist, Step::Verdict, Step::CheckVerdict, Step::LookInto];
            self.timers.cancel_all(node, &steps);
            self.note(node).condemned_by = None;
            if claim.state == State::Suspect {
                self.table.date(seat, self.now);
                self.drop_doubt(node);
            }
        }
        if let Some(why) = why {
            self.changed(seat, from, why);
        }
        if let (State::Suspect, Cause::Told(_)) = (claim.state, cause) {
            self.hear_suspicion(node, was_watched);
        }
        true
    }

    /// Changes the state of a member whose generation is unknown.
    pub(super) fn mark_unmet(&mut self, seat: Seat, state: State, why: Why) {
        let (life, from) = (Life::unmet(self.table.id(seat)), self.table.state(seat));
        self.table.put(seat, Claim { life, incarnation: 0, state });
        self.changed(seat, from, why);
    }

    /// Handles an update about this node, refuting it if necessary.
    pub(super) fn object(&mut self, claim: Claim) {
        if claim.life > self.life {
            return self.outlive(&claim.life);
        }
        let is_present = claim.life == self.life;
        match claim.state {
            State::Alive if !is_present || claim.incarnation <= self.incarnation => return,
            State::Down | State::Left if is_present => self.renew(),
            _ if is_present && claim.incarnation >= INCARNATION_LEFT - 1 => self.renew(),
            _ if is_present => self.incarnation = self.incarnation.max(claim.incarnation + 1),
            _ => {}
        }
        self.spread(self.life.node);
    }

    /// Advances past `reported` if a peer knows a later generation of this node than the current
    /// one. That means that the disk and boot number were rolled back, and peers would ignore this
    /// node.
    pub(super) fn outlive(&mut self, told: &Life) {
        if *told > self.life && told.is_credible(self.wall_ms) {
            self.take_up(told.successor());
        }
    }

    /// Moves to the next generation because the current one was declared down.
    pub(super) fn renew(&mut self) {
        self.take_up(self.life.successor());
    }

    fn take_up(&mut self, life: Life) {
        (self.life, self.incarnation) = (life, 0);
        self.spread(life.node);
        self.seek_soon();
    }

    /// Returns the reason for a member's upcoming change to the state `to`.
    fn why(&self, seat: Seat, to: State, restarted: bool, cause: Cause) -> Why {
        let from = self.table.state(seat);
        if to == State::Alive && self.table.claim(seat).is_none() {
            return Why::Met;
        }
        let note = self.notes.get(&self.table.id(seat));
        let tried = || match note.and_then(|note| note.tried.clone()) {
            Some((since, tried)) => Tried { over: self.now - since, ..tried },
            None => Tried::default(),
        };
        match (to, cause) {
            (State::Alive, _) if restarted || !from.is_active() => {
                let away = self.now - self.table.since(seat);
                let how = match (restarted, note.is_some_and(|note| note.missed_us)) {
                    (true, _) => Return::Restarted,
                    (false, true) => Return::CutOff,
                    (false, false) => Return::SameBoot,
                };
                Why::Back { after: if from.is_active() { Duration::ZERO } else { away }, how }
            }
            (State::Alive, _) => Why::Answered,
            (State::Left, _) => Why::Goodbye,
            (_, Cause::Told(by)) => {
                let silent = note.and_then(|note| note.heard).map(|heard| self.now - heard);
                Why::Told { by, silent: silent.filter(|silent| *silent < pace::VISIT) }
            }
            _ if note.is_some_and(|note| note.doubt == Some(Evidence::Refused)) => {
                Why::Refused { tried: tried() }
            }
            _ => Why::NoAnswer { tried: tried() },
        }
    }

    /// Applies the side effects of a member's state change, and emits the event.
    fn changed(&mut self, seat: Seat, from: State, why: Why) {
        let (node, to) = (self.table.id(seat), self.table.state(seat));
        if (from, to) == (State::Unknown, State::Alive) && self.table.since(seat) <= self.started {
            self.seeking.met = Some(self.now);
        }
        self.table.date(seat, self.now);
        self.overlay.stands(seat, self.table.presence(seat));
        if !to.is_active() || matches!(from, State::Down | State::Left) {
            self.seeking.moved(self.now);
        }
        // Most members are only ever seen for the first time, and need no extra state.
        if (from, to) != (State::Unknown, State::Alive) {
            self.watch.forget(node);
            self.timers.cancel_all(node, &[Step::AskWatched]);
            match to {
                State::Suspect => {}
                State::Alive if from == State::Suspect => self.vindicate(node),
                _ => self.drop_doubt(node),
            }
            let note = self.note(node);
            (note.why, note.reprieves) = (Some(why.clone()), 0);
            match to {
                State::Alive => (note.missed_us, note.tried) = (false, None),
                State::Down | State::Left => note.through = None,
                _ => {}
            }
        }
        self.outputs.notify.push(LivenessEvent { node, from, to, why });
    }
}
