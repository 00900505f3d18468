//! From a doubt to a verdict.
//!
//! A missed beat may be a lost packet. A refused port may come from an agent that starts anew, from
//! a firewall between two hosts, or from a forger. So this node first checks in private: it asks the
//! member directly, more than once, and through others. Only a member that gives no answer is
//! suspected. It is told so, and declared down if it does not object: after a refusal sooner than for
//! silence alone, and soonest where two members were refused. A member that answers is not doubted
//! again for a while, so nobody can make this node do more than ask.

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

/// The number in the questions of this node. It matches answers to members, not to questions.
const ANY_PROBE: u8 = 0;

/// The number by which a node tells a helper that the port of the member refused it.
pub(super) const REFUSED_PROBE: u8 = 255;

impl Liveness {
    /// There is evidence that `node` died. It is asked at once, directly and through others. If it
    /// does not answer it is suspected, and declared down if it does not object: 0.2 s after a
    /// refusal, or 0.1 s where a second member was refused, too.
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

    /// Whether a refused port makes this node doubt the member. A helper that passes a question on is
    /// refused, too. If it asked helpers of its own, all nodes would dial the dead member.
    fn heeds_refusal(&self, node: NodeId) -> bool {
        let kept = self.overlay.kept();
        let is_asked = self.notes.get(&node).is_some_and(|note| note.tried.is_some());
        !kept.is_partial || kept.has(&node) || self.watches(node) || is_asked
    }

    pub(super) fn doubt(&mut self, node: NodeId, evidence: Evidence) {
        let Some(claim) = self.claim(&node).filter(|claim| claim.state.is_active()) else { return };
        let now = self.now;
        let note = self.note(node);
        // This node found a missed beat by its own question, so nobody can forge it.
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
            // Whoever suspects it has asked in private, and here its port refuses, too.
            (Evidence::Refused, State::Suspect, _) => Duration::ZERO,
            (_, _, None) => private.max(pace::RTT_UNMEASURED.mul_f64(1.5)),
            _ => private,
        };
        self.wait_for(node, Step::Accuse, private);
    }

    /// How long a member has to answer whose port refused this node.
    fn grace(&self, node: NodeId) -> Grace {
        let Some(note) = self.notes.get(&node) else { return pace::REFUSED_ONE };
        let is_confirmed =
            note.refused_peer.is_some_and(|said| self.now < said + pace::REFUSAL_COUNTS);
        let helpers = note.tried.iter().flat_map(|(_, tried)| &tried.through);
        let are_near = helpers.filter_map(|it| self.rtt(it)).all(|rtt| rtt <= pace::HELPER_NEAR);
        if is_confirmed && are_near { pace::REFUSED_TWO } else { pace::REFUSED_ONE }
    }

    /// The member answered a question, itself or through another member.
    pub(super) fn answered(&mut self, node: NodeId) {
        self.timers.judge_probe(node, true);
        self.watch.forget(node);
        self.vindicate(node);
    }

    /// The member lives: drops the evidence against it, and ignores further evidence for a while.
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

    /// Asks a member directly. A suspect is told that it is suspected, so that it can object.
    pub(super) fn ask(&mut self, node: NodeId) {
        let suspicion = self.claim(&node).filter(|claim| claim.state == State::Suspect);
        self.tried(node).probes += 1;
        self.send(node, Message::Ping(ANY_PROBE), suspicion.into_iter().collect());
    }

    pub(super) fn ask_doubted(&mut self, node: NodeId) {
        self.ask(node);
        self.wait_for(node, Step::AskDoubted, pace::ASK_DOUBTED);
    }

    /// Asks a few kept members to try. After a refusal, a watcher of the member asks the other one, too:
    /// that one heeds a refusal of its own, which other helpers may not.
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

    /// Nobody got an answer: the member is suspected, and told so.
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

    /// Sets the time of the verdict: after `base`, or later if the way to the suspect is long, or
    /// this host slow or perhaps deaf.
    fn await_objection(&mut self, node: NodeId, base: Duration) {
        let rtt = self.rtt(&node).unwrap_or(pace::RTT_UNMEASURED);
        let wait = base.max(rtt * 4) * self.timers.verdict_multiplier();
        self.timers.set_by(self.now + wait, Alarm::About(node, Step::Verdict));
    }

    pub(super) fn insist(&mut self, node: NodeId) {
        self.ask(node);
        self.wait_for(node, Step::Insist, pace::INSIST);
    }

    /// Declares a suspect down, unless it was heard from since it was suspected: then its objection
    /// is on the way.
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

    /// Another member suspects this one. If it is kept, this node asks it, too. So the suspect can
    /// object at once, and if its port refuses, this node has evidence of its own. The other watcher
    /// of the suspect comes to a verdict of its own, since the accuser may be slow, or die.
    pub(super) fn hear_suspicion(&mut self, node: NodeId, was_watched: bool) {
        // When a watched member is suspected, the next one is watched: a list of false suspicions
        // must not make this node doubt the whole ring.
        match self.overlay.kept().has(&node) {
            true if was_watched && self.timers.accusations() < pace::CHECKS_MAX => {
                self.doubt(node, Evidence::Missed);
            }
            true => self.ask(node),
            false => {}
        }
        self.expect_verdict(node);
    }

    /// The peer `from` says too early that a suspect is down. To check a member that is not kept takes
    /// a handshake, so this node first waits whether a second peer says the same.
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

    /// Checks a verdict that came too early: at once, or a moment later if this node checks many members
    /// already.
    pub(super) fn check_verdict(&mut self, node: NodeId) {
        if self.timers.accusations() < pace::CHECKS_MAX {
            self.doubt(node, Evidence::Unreachable);
            if self.note(node).doubt.is_some() {
                // The suspect has had part of its time from the member that declared it down.
                self.await_objection(node, pace::objection_by_news(self.table.len()));
            }
        } else {
            self.timers.set_by(self.now + pace::PROBE_TIMEOUT, Alarm::About(node, Step::LookInto));
        }
    }

    /// The member that accused another passes the verdict. Where it does not, because it stopped or
    /// its change of mind got lost, this node looks into it itself, so that no suspicion lasts for
    /// ever.
    fn expect_verdict(&mut self, node: NodeId) {
        let members = self.table.len();
        let apart = pace::LOOKERS_APART * members.min(pace::LOOKERS_MAX) as u32;
        // At the deadline this node only asks a question, so it may come too early.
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
