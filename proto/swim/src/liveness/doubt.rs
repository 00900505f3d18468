//! Probing and suspicion: the path from evidence of a failure to declaring a member down.
//!
//! A missed heartbeat may be a lost packet. A refused port may be caused by a restarting agent, a
//! firewall between two hosts, or a forged packet. So this node first probes the member, repeatedly
//! and also through others, without gossiping anything. Only a member that does not respond is
//! suspected. It is notified, and declared down unless it refutes the suspicion in time. That
//! timeout is shorter after a refusal than after silence, and shortest if two members were refused.
//!
//! Further evidence against a member that responds is ignored for a while, so an attacker can cause
//! nothing more than probes.

use std::time::Duration;

use peerage_types::id::NodeId;
use peerage_types::time::Now;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::codec::Message;
use super::judging::Cause;
use super::pace::Grace;
use super::timers::{Alarm, Step};
use super::{Evidence, Liveness, Outputs, State, Tried, pace};

/// The probe number that this node uses. Responses are matched by member, not by number.
const ANY_PROBE: u8 = 0;

/// The probe number that informs a helper that the member's port refused the sender.
pub(super) const REFUSED_PROBE: u8 = 255;

impl Liveness {
    /// Reports evidence that `node` has failed.
    ///
    /// The member is probed immediately, directly and indirectly. If it does not respond it is
    /// suspected, and declared down unless it refutes: 0.2 s after a refusal, or 0.1 s if a second
    /// member was refused too.
    pub fn evidence(&mut self, now: Now, node: NodeId, evidence: Evidence) -> Outputs {
        if self.wake(now) {
            if evidence == Evidence::Unreachable {
                self.overlay.unreached(node);
            }
            if evidence != Evidence::Refused || self.heeds_refusal(node) {
                self.doubt(node, evidence);
            }
        }
        self.settle()
    }

    /// Returns whether a refused port should start a probe. A helper that forwards a probe is
    /// refused too; if it recruited its own helpers, every node would dial the dead member.
    fn heeds_refusal(&self, node: NodeId) -> bool {
        let kept = self.overlay.kept();
        let is_asked = self.notes.get(&node).is_some_and(|note| note.tried.is_some());
        !kept.is_partial || kept.has(&node) || self.watches(node) || is_asked
    }

    pub(super) fn doubt(&mut self, node: NodeId, evidence: Evidence) {
        let Some(claim) = self.claim(&node).filter(|claim| claim.state.is_active()) else { return };
        let now = self.now;
        let note = self.note(node);
        // A missed heartbeat is confirmed by our own probe and cannot be forged, so the cooldown
        // does not apply.
        let is_trusted = evidence != Evidence::Missed && now < note.trusted_until;
        if is_trusted || note.doubt >= Some(evidence) {
            return;
        }
        note.doubt = Some(evidence);
        self.ask_others(node);
        self.ask_doubted(node);
        let private = match evidence {
            Evidence::Missed => pace::PROBE_THROUGH,
            Evidence::Unreachable => pace::PROBE_TIMEOUT,
            Evidence::Refused => self.grace(node).probe,
        };
        let private = match (evidence, claim.state, self.rtt(&node)) {
            // The node that raised the suspicion has already probed, and the port refuses us too.
            (Evidence::Refused, State::Suspect, _) => Duration::ZERO,
            (_, _, None) => private.max(pace::RTT_UNMEASURED.mul_f64(1.5)),
            _ => private,
        };
        self.wait_for(node, Step::Accuse, private);
    }

    /// Returns the timeouts for a member whose port refused this node.
    fn grace(&self, node: NodeId) -> Grace {
        let Some(note) = self.notes.get(&node) else { return pace::REFUSED_ONE };
        let is_confirmed =
            note.refused_peer.is_some_and(|said| self.now < said + pace::REFUSAL_COUNTS);
        let helpers = note.tried.iter().flat_map(|(_, tried)| &tried.through);
        let are_near = helpers.filter_map(|it| self.rtt(it)).all(|rtt| rtt <= pace::HELPER_NEAR);
        if is_confirmed && are_near { pace::REFUSED_TWO } else { pace::REFUSED_ONE }
    }

    /// Handles a direct or forwarded response to a probe.
    pub(super) fn answered(&mut self, node: NodeId) {
        self.timers.judge_probe(node, true);
        self.watch.forget(node);
        self.vindicate(node);
    }

    /// Clears the evidence against a member that proved alive, and ignores further evidence for a
    /// while.
    pub(super) fn vindicate(&mut self, node: NodeId) {
        let now = self.now;
        let note = self.note(node);
        if note.doubt > Some(Evidence::Missed) {
            note.trusted_until = now + pace::EVIDENCE_REST;
        }
        self.drop_doubt(node);
    }

    pub(super) fn drop_doubt(&mut self, node: NodeId) {
        let note = self.note(node);
        (note.doubt, note.refused_peer) = (None, None);
        self.timers.cancel_all(node, &[Step::AskWatched, Step::AskDoubted, Step::Accuse]);
    }

    /// Sends a direct probe. A probe to a suspect includes the suspicion, so that it can refute.
    pub(super) fn ask(&mut self, node: NodeId) {
        let suspicion = self.claim(&node).filter(|claim| claim.state == State::Suspect);
        self.tried(node).probes += 1;
        self.send(node, Message::Ping(ANY_PROBE), suspicion.into_iter().collect());
    }

    pub(super) fn ask_doubted(&mut self, node: NodeId) {
        self.ask(node);
        self.wait_for(node, Step::AskDoubted, pace::ASK_DOUBTED);
    }

    /// Asks a few members of the active view to probe `node`. After a refusal, a monitor of the
    /// member also asks the other monitor, which acts on its own refusal while other helpers may
    /// not.
    fn ask_others(&mut self, node: NodeId) {
        let Some(target) = self.claim(&node) else { return };
        let drawn = self.overlay.kept().alive.sample(&mut self.rng, pace::HELPERS + 1).copied();
        let mut helpers: Vec<NodeId> = drawn.filter(|it| *it != node).take(pace::HELPERS).collect();
        let is_refused = self.note(node).doubt == Some(Evidence::Refused);
        if is_refused && self.overlay.kept().is_partial {
            helpers.extend(self.other_watcher(node).filter(|it| !helpers.contains(it)));
        }
        let number = if is_refused { REFUSED_PROBE } else { ANY_PROBE };
        for helper in helpers {
            let through = &mut self.tried(node).through;
            if through.len() < pace::HELPERS_NAMED_MAX && !through.contains(&helper) {
                through.push(helper);
            }
            self.send(helper, Message::PingReq(target.life, number), Vec::new());
        }
    }

    fn tried(&mut self, node: NodeId) -> &mut Tried {
        let now = self.now;
        &mut self.note(node).tried.get_or_insert((now, Tried::default())).1
    }

    /// Suspects a member that answered no probe, and notifies it.
    pub(super) fn accuse(&mut self, node: NodeId) {
        let (Some(claim), Some(evidence)) = (self.claim(&node), self.note(node).doubt) else {
            return;
        };
        self.timers.cancel_all(node, &[Step::AskDoubted]);
        let side = self.watch.forget(node);
        if side.is_some() && evidence != Evidence::Refused {
            self.timers.judge_probe(node, false);
        }
        self.apply(claim.but(State::Suspect), Cause::Silence);
        self.insist(node);
        self.ask_others(node);
        match evidence {
            Evidence::Refused => self.await_objection(node, self.grace(node).suspicion),
            _ => self.await_objection(node, pace::suspicion(self.table.len())),
        }
        side.into_iter().for_each(|side| self.ask_further(side));
    }

    /// Sets the suspicion timeout. `base` is extended for a long round trip, or if this host is
    /// slow or may be missing packets.
    fn await_objection(&mut self, node: NodeId, base: Duration) {
        let rtt = self.rtt(&node).unwrap_or(pace::RTT_UNMEASURED);
        let wait = base.max(rtt * 4) * self.timers.verdict_multiplier();
        self.timers.set_by(self.now + wait, Alarm::About(node, Step::Verdict));
    }

    pub(super) fn insist(&mut self, node: NodeId) {
        self.ask(node);
        self.wait_for(node, Step::Insist, pace::INSIST);
    }

    /// Declares a suspect down. If it has been heard from since it was suspected, waits longer
    /// instead, because its refutation is on the way.
    pub(super) fn condemn(&mut self, node: NodeId) {
        let Some(seat) = self.table.seat(&node) else { return };
        let (Some(claim), since) = (self.table.claim(seat), self.table.since(seat)) else { return };
        let note = self.note(node);
        if note.heard > Some(since) && note.reprieves < pace::REPRIEVES_MAX {
            note.reprieves += 1;
            self.ask(node);
            return self.await_objection(node, pace::PROBE_TIMEOUT);
        }
        self.apply(claim.but(State::Down), Cause::Silence);
    }

    /// Handles another member's suspicion of `node`.
    ///
    /// A suspect in the active view is probed too, so that it can refute at once and a refused port
    /// gives this node its own evidence. The suspect's other monitor decides independently, because
    /// the accuser may be slow or fail.
    pub(super) fn hear_suspicion(&mut self, node: NodeId, was_watched: bool) {
        // When a monitored member is suspected, monitoring moves to the next one. A list of false
        // suspicions must not make this node probe the whole ring.
        match self.overlay.kept().has(&node) {
            true if was_watched && self.timers.accusations() < pace::CHECKS_MAX => {
                self.doubt(node, Evidence::Missed);
            }
            true => self.ask(node),
            false => {}
        }
        self.expect_verdict(node);
    }

    /// Handles a premature report from `from` that a suspect is down. Probing a member outside the
    /// active view needs a handshake, so in that case this node first waits for a second report.
    pub(super) fn hear_early_verdict(&mut self, from: NodeId, node: NodeId) {
        let is_partial = self.overlay.kept().is_partial;
        if is_partial {
            self.note(node).condemned_by.get_or_insert(from);
        }
        if is_partial && !self.overlay.kept().has(&node) {
            let deadline = self.now + pace::second_verdict(self.table.len());
            self.timers.set_by(deadline, Alarm::About(node, Step::CheckVerdict));
        } else {
            self.check_verdict(node);
        }
    }

    /// Verifies a premature down report by probing, now or shortly if too many probes are running.
    pub(super) fn check_verdict(&mut self, node: NodeId) {
        if self.timers.accusations() < pace::CHECKS_MAX {
            self.doubt(node, Evidence::Unreachable);
            if self.note(node).doubt.is_some() {
                // Part of the suspicion timeout has already elapsed on the member that declared it
                // down.
                self.await_objection(node, pace::objection_by_news(self.table.len()));
            }
        } else {
            self.timers.set_by(self.now + pace::PROBE_TIMEOUT, Alarm::About(node, Step::LookInto));
        }
    }

    /// Schedules a fallback probe, so that no suspicion lasts forever. Normally the accuser
    /// announces the outcome, but it may stop or its update may be lost.
    fn expect_verdict(&mut self, node: NodeId) {
        let members = self.table.len();
        let apart = pace::LOOKERS_APART * members.min(pace::LOOKERS_MAX) as u32;
        // The deadline only triggers a probe, so it does no harm if it is early.
        let wait = pace::suspicion(members) * pace::VERDICT_BY_OTHERS;
        let deadline = self.now + wait + apart.mul_f64(self.rng.random());
        self.timers.set(deadline, Alarm::About(node, Step::LookInto));
    }

    pub(super) fn look_into(&mut self, node: NodeId) {
        if self.timers.accusations() < pace::CHECKS_MAX {
            self.doubt(node, Evidence::Missed);
            self.expect_verdict(node);
        } else {
            self.wait_for(node, Step::LookInto, pace::PROBE_TIMEOUT);
        }
    }
}
