//! Judging: a claim is taken over into the table, with the reason why the member stands so.

use std::time::Duration;

use peerage_types::id::NodeId;

use super::identity::{Claim, INCARNATION_LEFT, Life};
use super::timers::Step;
use super::{Evidence, Liveness, LivenessEvent, Return, State, Tried, Why, pace};
use crate::overlay::Seat;

/// What led to a change.
#[derive(Clone, Copy)]
pub(super) enum Cause {
    Told(NodeId),
    Silence,
}

impl Liveness {
    /// Believes a claim about another member, unless a later one is known. Answers whether it was
    /// news. News are passed on, except a goodbye, which travels with its signature.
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
        // A verdict on a member that was not alive here is taken unchecked. Others would count it as a second one.
        if claim.state.is_active() || (claim.state == State::Down && from.is_active()) {
            self.news.is_pressing |= known.is_some() || claim.state != State::Alive;
            self.news.queue(seat, &mut self.table);
        }
        if from == State::Suspect {
            // That suspicion has ended, also where a new one follows it.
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

    /// Gives a member of which no life is known a new state.
    pub(super) fn mark_unmet(&mut self, seat: Seat, state: State, why: Why) {
        let (life, from) = (Life::unmet(self.table.id(seat)), self.table.state(seat));
        self.table.put(seat, Claim { life, incarnation: 0, state });
        self.changed(seat, from, why);
    }

    /// Answers what another member says of this node.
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

    /// Takes up a later life if a peer speaks of a life of this node that is later than the present
    /// one: this node's disk and boot number were rolled back, and nobody would listen to it.
    pub(super) fn outlive(&mut self, told: &Life) {
        if *told > self.life && told.is_credible(self.wall_ms) {
            self.take_up(told.successor());
        }
    }

    /// Takes up the next life, since the present one was declared down.
    pub(super) fn renew(&mut self) {
        self.take_up(self.life.successor());
    }

    fn take_up(&mut self, life: Life) {
        (self.life, self.incarnation) = (life, 0);
        self.spread(life.node);
        self.seek_soon();
    }

    /// Why a member is about to change into the state `to`.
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

    /// Acts on the new state of a member, and tells of it.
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
        // Most members are only met, and need no note.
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
