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
use super::config::RefusalTimeouts;
use super::timers::{LivenessTimer, ProbeStep};
use super::transition::Cause;
use super::{Evidence, Liveness, Outputs, ProbeAttempts, State, config};

/// The sequence number of an ordinary probe. It is constant because responses are matched by
/// member, not by number.
const ANY_PROBE: u8 = 0;

/// A reserved probe sequence number. In a request for an indirect probe, it signals that the
/// target's port refused the sender's connection.
pub(super) const REFUSED_PROBE: u8 = 255;

impl Liveness {
    /// Reports evidence that `node` has failed.
    ///
    /// The member is probed immediately, directly and indirectly. If it does not respond it is
    /// suspected, and then declared down unless it refutes the suspicion. If its port refused the
    /// connection, that takes 0.2 s, or 0.1 s if it refused a second member too.
    pub fn on_evidence(&mut self, now: Now, node: NodeId, evidence: Evidence) -> Outputs {
        if self.begin_input(now) {
            if evidence == Evidence::Unreachable {
                self.overlay.record_dial_failure(node);
            }
            if evidence != Evidence::Refused || self.should_probe_on_refusal(node) {
                self.start_probing(node, evidence);
            }
        }
        self.finish_input()
    }

    /// Returns whether to start probing `node` after its port refused a connection. Returns `false`
    /// if this node was only relaying another member's probe. If each relay asked further relays,
    /// every node would end up dialing the dead member.
    fn should_probe_on_refusal(&self, node: NodeId) -> bool {
        let view = self.overlay.active_view();
        let is_probing = self.details.get(&node).is_some_and(|details| details.attempts.is_some());
        !view.is_partial || view.contains(&node) || self.is_monitoring(node) || is_probing
    }

    /// Probes an active member, and sets the timer that suspects it. Does nothing if it is already
    /// probed on evidence that is at least as strong.
    pub(super) fn start_probing(&mut self, node: NodeId, evidence: Evidence) {
        let Some(update) = self.known_update(&node).filter(|known| known.state.is_active()) else {
            return;
        };
        let now = self.now;
        let details = self.details_mut(node);
        // A missed heartbeat is confirmed by our own probe and cannot be forged, so the cooldown
        // does not apply.
        let is_trusted = evidence != Evidence::Missed && now < details.trusted_until;
        let is_already_probed = details.evidence.is_some_and(|known| known >= evidence);
        if is_trusted || is_already_probed {
            return;
        }
        details.evidence = Some(evidence);
        self.probe_indirectly(node);
        self.repeat_probe(node);

        let usual_time = match evidence {
            Evidence::Missed => config::INDIRECT_PROBE_TIMEOUT,
            Evidence::Unreachable => config::PROBE_TIMEOUT,
            Evidence::Refused => self.refusal_timeouts(node).probe,
        };
        let probe_time = match (evidence, update.state, self.rtt(&node)) {
            // No probing time is needed: the node that raised the suspicion has already probed the
            // member, and its port refuses this node too.
            (Evidence::Refused, State::Suspect, _) => Duration::ZERO,
            (_, _, None) => usual_time.max(config::RTT_UNMEASURED.mul_f64(1.5)),
            _ => usual_time,
        };
        let factor = self.timers.health_multiplier().max(self.grace_factor(node));
        let deadline = self.now + self.response_timeout(probe_time, &node) * factor;
        self.timers.set(deadline, LivenessTimer::Member(node, ProbeStep::Suspect));
    }

    /// Returns the factor for a member's timeouts after a start. It is 1 if the member's port refused
    /// this node, which a busy host does not do.
    fn grace_factor(&self, node: NodeId) -> u32 {
        match self.details.get(&node).and_then(|details| details.evidence) {
            Some(Evidence::Refused) => 1,
            _ => self.startup_grace_factor(),
        }
    }

    /// Returns the timeouts for a member whose port refused this node.
    fn refusal_timeouts(&self, node: NodeId) -> RefusalTimeouts {
        let Some(details) = self.details.get(&node) else { return config::REFUSED_ONE };
        let is_confirmed = details
            .refusal_reported
            .is_some_and(|reported_at| self.now < reported_at + config::REFUSAL_REPORT_TTL);
        let helpers = details.attempts.iter().flat_map(|(_, tried)| &tried.through);
        let are_near =
            helpers.filter_map(|helper| self.rtt(helper)).all(|rtt| rtt <= config::HELPER_NEAR);
        if is_confirmed && are_near { config::REFUSED_TWO } else { config::REFUSED_ONE }
    }

    /// Handles a direct or forwarded response to a probe.
    pub(super) fn on_probe_ack(&mut self, node: NodeId) {
        let is_answered = true;
        self.timers.record_probe_result(node, is_answered);
        self.monitor.stop_awaiting(node);
        self.confirm_alive(node);
    }

    /// Clears the evidence against a member that proved alive, and ignores further evidence for a
    /// while.
    pub(super) fn confirm_alive(&mut self, node: NodeId) {
        let now = self.now;
        let details = self.details_mut(node);
        // The cooldown follows only evidence that can be forged, and a missed heartbeat cannot be.
        if details.evidence.is_some_and(|evidence| evidence > Evidence::Missed) {
            details.trusted_until = now + config::EVIDENCE_COOLDOWN;
        }
        self.stop_probing(node);
    }

    pub(super) fn stop_probing(&mut self, node: NodeId) {
        let details = self.details_mut(node);
        details.evidence = None;
        details.refusal_reported = None;
        self.timers.cancel_member_timers(
            node,
            &[ProbeStep::ProbeMonitored, ProbeStep::RepeatProbe, ProbeStep::Suspect],
        );
    }

    /// Sends a direct probe. A probe to a suspect includes the suspicion, so that it can refute.
    pub(super) fn send_direct_probe(&mut self, node: NodeId) {
        let suspicion = self.known_update(&node).filter(|update| update.state == State::Suspect);
        self.attempts_mut(node).probes += 1;
        self.send_message(node, Message::Ping(ANY_PROBE), suspicion.into_iter().collect());
    }

    pub(super) fn repeat_probe(&mut self, node: NodeId) {
        self.send_direct_probe(node);
        self.set_member_timer(node, ProbeStep::RepeatProbe, config::PROBE_INTERVAL);
    }

    /// Asks a few members of the active view to probe `node`. If the port of `node` refused this
    /// node and the two are ring neighbours, also asks its other ring neighbour. Unlike a random
    /// relay, that neighbour acts on being refused itself.
    fn probe_indirectly(&mut self, node: NodeId) {
        let Some(target) = self.known_update(&node) else { return };
        let candidates =
            self.overlay.active_view().alive.sample(&mut self.rng, config::HELPERS + 1).copied();
        let mut helpers: Vec<NodeId> =
            candidates.filter(|candidate| *candidate != node).take(config::HELPERS).collect();
        let is_refused = self.details_mut(node).evidence == Some(Evidence::Refused);
        if is_refused && self.overlay.active_view().is_partial {
            helpers.extend(self.other_monitor(node).filter(|monitor| !helpers.contains(monitor)));
        }
        let number = if is_refused { REFUSED_PROBE } else { ANY_PROBE };
        for helper in helpers {
            let through = &mut self.attempts_mut(node).through;
            if through.len() < config::HELPERS_NAMED_MAX && !through.contains(&helper) {
                through.push(helper);
            }
            self.send_message(helper, Message::PingReq(target.generation, number), Vec::new());
        }
    }

    fn attempts_mut(&mut self, node: NodeId) -> &mut ProbeAttempts {
        let now = self.now;
        &mut self.details_mut(node).attempts.get_or_insert((now, ProbeAttempts::default())).1
    }

    /// Suspects a member that answered no probe, and notifies it.
    pub(super) fn suspect_member(&mut self, node: NodeId) {
        let Some(evidence) = self.details_mut(node).evidence else { return };
        let Some(update) = self.known_update(&node) else { return };
        self.timers.cancel_member_timers(node, &[ProbeStep::RepeatProbe]);
        let side = self.monitor.stop_awaiting(node);
        if side.is_some() && evidence != Evidence::Refused {
            let is_answered = false;
            self.timers.record_probe_result(node, is_answered);
        }
        self.apply_update(update.with_state(State::Suspect), Cause::Silence);
        self.ping_suspect(node);
        self.probe_indirectly(node);
        let timeout = match evidence {
            Evidence::Refused => self.refusal_timeouts(node).suspicion,
            _ => config::suspicion_timeout(self.table.len()),
        };
        self.set_suspicion_timer(node, timeout);
        if let Some(side) = side {
            self.probe_next_neighbours(side);
        }
    }

    /// Sets the suspicion timeout. `base` is extended if the round trip to the member is long, or
    /// if this host is slow, seems to be losing packets or has just started.
    fn set_suspicion_timer(&mut self, node: NodeId, base: Duration) {
        let rtt = self.rtt(&node).unwrap_or(config::RTT_UNMEASURED);
        let factor = self.timers.suspicion_multiplier().max(self.grace_factor(node));
        let deadline = self.now + base.max(rtt * 4) * factor;
        self.timers
            .set_no_later_than(deadline, LivenessTimer::Member(node, ProbeStep::DeclareDown));
    }

    pub(super) fn ping_suspect(&mut self, node: NodeId) {
        self.send_direct_probe(node);
        self.set_member_timer(node, ProbeStep::PingSuspect, config::SUSPECT_PING_INTERVAL);
    }

    /// Declares a suspect down. If it has been heard from since it was suspected, waits longer
    /// instead, because its refutation is on the way.
    pub(super) fn declare_down(&mut self, node: NodeId) {
        let Some(index) = self.table.index_of(&node) else { return };
        let Some(update) = self.table.current_update(index) else { return };
        let suspected_at = self.table.state_since(index);
        let details = self.details_mut(node);
        if details.last_heard.is_some_and(|heard_at| heard_at > suspected_at)
            && details.suspicion_extensions < config::SUSPICION_EXTENSIONS_MAX
        {
            details.suspicion_extensions += 1;
            self.send_direct_probe(node);
            return self.set_suspicion_timer(node, config::PROBE_TIMEOUT);
        }
        self.apply_update(update.with_state(State::Down), Cause::Silence);
    }

    /// Handles another member's suspicion of `node`.
    ///
    /// If this node is connected to the suspect, it probes it too. The suspect can then refute at
    /// once, or a refused port gives this node its own evidence. A ring neighbour of the suspect
    /// runs the full failure detection itself, in case the accuser is slow or fails.
    pub(super) fn on_remote_suspicion(&mut self, node: NodeId, was_monitored: bool) {
        // Full probing is limited to connected members and to a few at a time. Each suspicion moves
        // monitoring on to the next member, so a list of false suspicions could otherwise make this
        // node probe the whole ring.
        if self.overlay.active_view().contains(&node) {
            if was_monitored && self.timers.active_probe_count() < config::CHECKS_MAX {
                self.start_probing(node, Evidence::Missed);
            } else {
                self.send_direct_probe(node);
            }
        }
        self.schedule_fallback_probe(node);
    }

    /// Handles a report from `from` that `node` is down, received before `node` has had time to
    /// refute it. This node verifies the report by probing. If that would need a new connection, it
    /// first waits for a second peer's report.
    pub(super) fn on_unverified_down_report(&mut self, from: NodeId, node: NodeId) {
        let is_partial = self.overlay.active_view().is_partial;
        if is_partial {
            self.details_mut(node).first_down_reporter.get_or_insert(from);
        }
        if is_partial && !self.overlay.active_view().contains(&node) {
            let deadline = self.now + config::second_down_report_timeout(self.table.len());
            self.timers
                .set_no_later_than(deadline, LivenessTimer::Member(node, ProbeStep::CheckVerdict));
        } else {
            self.verify_down_report(node);
        }
    }

    /// Probes a member that a peer reported as down before the member had time to refute it.
    /// Postpones the probe if too many are running.
    pub(super) fn verify_down_report(&mut self, node: NodeId) {
        if self.timers.active_probe_count() < config::CHECKS_MAX {
            self.start_probing(node, Evidence::Unreachable);
            if self.details_mut(node).evidence.is_some() {
                // Use a shorter timeout than the full suspicion timeout, because the reporting peer
                // has already waited for a refutation.
                self.set_suspicion_timer(node, config::gossip_refutation_time(self.table.len()));
            }
        } else {
            let timer = LivenessTimer::Member(node, ProbeStep::FallbackProbe);
            self.timers.set_no_later_than(self.now + config::PROBE_TIMEOUT, timer);
        }
    }

    /// Schedules a fallback probe, so that no suspicion lasts forever. Normally the accuser
    /// announces the outcome, but it may stop or its update may be lost.
    fn schedule_fallback_probe(&mut self, node: NodeId) {
        let members = self.table.len();
        let jitter =
            config::FALLBACK_JITTER * members.min(config::FALLBACK_JITTER_MEMBERS_MAX) as u32;
        // The deadline is only an estimate of when the accuser should have decided. Being early is
        // harmless, because it only triggers a probe.
        let wait = config::suspicion_timeout(members) * config::VERDICT_BY_OTHERS;
        let deadline = self.now + wait + jitter.mul_f64(self.rng.random());
        self.timers.set(deadline, LivenessTimer::Member(node, ProbeStep::FallbackProbe));
    }

    pub(super) fn run_fallback_probe(&mut self, node: NodeId) {
        if self.timers.active_probe_count() < config::CHECKS_MAX {
            self.start_probing(node, Evidence::Missed);
            self.schedule_fallback_probe(node);
        } else {
            self.set_member_timer(node, ProbeStep::FallbackProbe, config::PROBE_TIMEOUT);
        }
    }
}
