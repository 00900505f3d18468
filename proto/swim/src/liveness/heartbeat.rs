//! Heartbeats: each member sends one to its successor on the ring of IDs.
//!
//! One heartbeat monitors both ends. If the sender is dead the receiver misses the heartbeat, and
//! if the receiver is dead the sender misses the transport's acknowledgement. So each member has
//! two monitors, at a cost of two packets per interval. Suresh et al., "Stable and Consistent
//! Membership at Scale with Rapid" (2018), section 4.1, also monitor along rings.
//!
//! Neighbours keep their heartbeats out of phase, so that a member's two monitors check it at
//! different times.
//!
//! If adjacent members fail together, each suspicion makes the monitor probe the next two. A gap of
//! any length is thus found in a logarithmic number of steps.
//!
//! A heartbeat also carries two hashes: one of the members that its sender considers alive, and one
//! of its replica. As long as these match around the ring, no other traffic is needed.

use std::collections::BTreeMap;
use std::time::Duration;

use peerage_types::id::NodeId;
use peerage_types::time::Now;
use peerage_types::token_bucket::TokenBucket;
use rand::RngExt;

use super::codec::{FeedRequest, Heartbeat, Message};
use super::timers::{LivenessTimer, ProbeStep};
use super::{Evidence, Liveness, Outputs, State, config};
use crate::overlay::{SIDES, Side};

/// The state of heartbeat monitoring.
#[derive(Debug, Default)]
pub(super) struct HeartbeatMonitor {
    /// The member whose heartbeats are expected.
    expected_sender: Option<NodeId>,
    /// When the expected member's last heartbeat arrived. Cleared each time this node sends its own
    /// heartbeat.
    heartbeat_received: Option<Duration>,
    /// The token bucket for [`config::PHASE_SHIFT_LIMIT`].
    phase_shift_limiter: Option<TokenBucket>,
    /// The members from which a response is awaited, each with its side of the ring and its
    /// remaining probes.
    awaited: BTreeMap<NodeId, (Side, u8)>,
    /// When this node last sent an extra heartbeat to a connected member that is not a ring
    /// neighbour.
    last_extra_heartbeat: Duration,
    /// The hash of this node's replica.
    replica_hash: u32,
    /// The replica hashes of this node and of its ring predecessor, as of the predecessor's last
    /// heartbeat.
    last_replica_hashes: (u32, u32),
    /// Number of consecutive heartbeats in which the ring predecessor disagreed with this node on
    /// which members are alive.
    view_mismatches: u32,
    /// This node's hash of the live members minus its predecessor's.
    view_difference: u32,
    /// Number of consecutive heartbeats with the same `view_difference`.
    view_difference_streak: u32,
}

impl HeartbeatMonitor {
    /// Stops waiting for a response from a member. Returns the member's side of the ring if a
    /// response was awaited.
    pub(super) fn stop_awaiting(&mut self, node: NodeId) -> Option<Side> {
        self.awaited.remove(&node).map(|(side, _)| side)
    }

    /// Compares this node's hash of the live members with the one in a received heartbeat. Returns
    /// whether to request the sender's membership table.
    fn should_request_table(&mut self, own: u32, theirs: u32) -> bool {
        // Each hash is a sum over the live members, so an update that both nodes received leaves
        // the difference unchanged.
        let difference = own.wrapping_sub(theirs);
        let is_unchanged = difference == self.view_difference;
        let streak = if is_unchanged { self.view_difference_streak.wrapping_add(1) } else { 1 };
        self.view_difference = difference;
        self.view_difference_streak = streak;
        self.view_mismatches =
            if difference == 0 { 0 } else { self.view_mismatches.wrapping_add(1) };
        // If the difference keeps changing, updates are still in transit. If it stays the same,
        // request the table, with exponential backoff.
        let is_retry_due = streak > 1 && streak.is_power_of_two();
        let has_waited_too_long =
            self.view_mismatches.is_multiple_of(config::COMPARE_HEARTBEATS_MAX);
        difference != 0 && (is_retry_due || has_waited_too_long)
    }
}

impl Liveness {
    /// Sets the replica hash that this node's heartbeats carry. [`Outputs::differs`] reports a
    /// member whose heartbeats carry a different one.
    pub fn set_replica_hash(&mut self, hash: u32) {
        self.monitor.replica_hash = hash;
    }

    /// Reports that the transport acknowledged [`Outputs::beat`] from `node`, with this round-trip
    /// time.
    pub fn on_heartbeat_acked(&mut self, now: Now, node: NodeId, rtt: Duration) -> Outputs {
        if self.begin_input(now) && self.is_alive_or_suspect(&node) {
            self.overlay.record_rtt(node, rtt);
            let is_answered = true;
            self.timers.record_probe_result(node, is_answered);
            self.details_mut(node).last_heard = Some(self.now);
            self.on_sign_of_life(node);
        }
        self.finish_input()
    }

    /// Returns the ring neighbour that this node monitors on one side. During
    /// [`config::STARTUP_PERIOD`], a neighbour outside the active view is not monitored.
    fn monitored_neighbour(&self, side: Side) -> Option<NodeId> {
        let is_starting =
            self.now < self.started + config::STARTUP_PERIOD && self.table.has_unknown();
        self.overlay
            .monitored_neighbour(side)
            .filter(|node| !is_starting || self.overlay.active_view().contains(node))
    }

    /// Returns whether this node is one of the two ring neighbours that monitor `node`.
    pub(super) fn is_monitoring(&self, node: NodeId) -> bool {
        self.monitored_side(node).is_some()
    }

    fn monitored_side(&self, node: NodeId) -> Option<Side> {
        SIDES.into_iter().find(|side| self.monitored_neighbour(*side) == Some(node))
    }

    /// Each member is monitored by its two ring neighbours. If this node is one of those for
    /// `node`, returns the other.
    pub(super) fn other_monitor(&self, node: NodeId) -> Option<NodeId> {
        let side = self.monitored_side(node)?;
        let mut beyond = self.table.ring().around(self.table.index_of(&node)?, side);
        let index = beyond.find(|index| {
            *index == self.table.own_index() || self.table.state(*index) == State::Alive
        })?;
        (index != self.table.own_index()).then(|| self.table.node_id_at(index))
    }

    /// Schedules the heartbeat timers, and resets them if the neighbours have changed.
    pub(super) fn schedule_heartbeats(&mut self) {
        if self.table.len() > 1 && !self.timers.is_set(LivenessTimer::Heartbeat) {
            // Randomize the phase, so that nodes that start together do not send together.
            let delay = config::HEARTBEAT_INTERVAL.mul_f64(self.rng.random());
            self.timers.set(self.now + delay, LivenessTimer::Heartbeat);
        }
        let expected = self.monitored_neighbour(Side::Before);
        if self.monitor.expected_sender != expected {
            self.monitor.expected_sender = expected;
            self.reset_heartbeat_deadline();
        }
    }

    fn reset_heartbeat_deadline(&mut self) {
        match self.monitor.expected_sender {
            Some(node) => {
                let deadline = self.now
                    + config::HEARTBEAT_INTERVAL
                    + self.scaled_timeout(config::HEARTBEAT_GRACE, &node);
                self.timers.set(deadline, LivenessTimer::HeartbeatDeadline);
            }
            None => self.timers.cancel(LivenessTimer::HeartbeatDeadline),
        }
    }

    /// Sends the heartbeat, and periodically an extra one to another member of the active view.
    pub(super) fn send_heartbeat(&mut self) {
        if self.are_others_starting() {
            self.timers.raise_health_score(config::initial_health_score(self.table.len()));
        }
        if self.table.len() > 1 {
            let due = self.next_heartbeat_time();
            self.timers.set(due, LivenessTimer::Heartbeat);
        }
        let heartbeat = Heartbeat {
            generation: self.generation,
            incarnation: self.incarnation,
            view: self.table.view_hash(&self.generation),
            replica_hash: self.monitor.replica_hash,
        };
        let Some(next) = self.monitored_neighbour(Side::After) else { return };
        self.outputs.beat = Some((next, heartbeat.encode()));
        if self.await_response(next, Side::After) {
            self.set_direct_probe_timer(next);
        }
        if self.now >= self.monitor.last_extra_heartbeat + config::VISIT_INTERVAL {
            self.send_extra_heartbeat(&heartbeat);
        }
    }

    /// Returns when the next heartbeat is due: after the usual interval, or sooner to get out of
    /// phase with the predecessor. See [`config::HEARTBEAT_OFFSET`].
    fn next_heartbeat_time(&mut self) -> Duration {
        let limit = config::PHASE_SHIFT_LIMIT;
        let limiter =
            self.monitor.phase_shift_limiter.get_or_insert(TokenBucket::full(limit, self.now));
        limiter.refill(limit, self.now);

        let usual_time = self.now + config::HEARTBEAT_INTERVAL;
        let Some(received_at) = self.monitor.heartbeat_received.take() else { return usual_time };
        let is_out_of_phase = config::HEARTBEAT_OFFSET.contains(&(self.now - received_at));
        if is_out_of_phase || !limiter.take() {
            return usual_time;
        }
        // Pick a random offset. With a fixed one, the successor would have to shift its heartbeat
        // too, and so on around the ring forever.
        let due = received_at + self.rng.random_range(config::HEARTBEAT_OFFSET);
        if due > self.now { due } else { self.now.max(due + config::HEARTBEAT_INTERVAL) }
    }

    /// Sends a heartbeat to the member of the active view that has been idle longest, so that the
    /// transport tests the path to it.
    fn send_extra_heartbeat(&mut self, heartbeat: &Heartbeat) {
        let watched = SIDES.map(|side| self.overlay.monitored_neighbour(side));
        let others =
            self.overlay.active_view().alive.iter().filter(|node| !watched.contains(&Some(**node)));
        // `None` sorts first, so a member without any contact is chosen before the others.
        let longest_silent = others.min_by_key(|node| {
            let details = self.details.get(node)?;
            details.last_heard.max(details.last_extra_heartbeat)
        });
        if let Some(&node) = longest_silent {
            self.details_mut(node).last_extra_heartbeat = Some(self.now);
            self.outputs.send.push((node, heartbeat.encode()));
        }
        self.monitor.last_extra_heartbeat = self.now;
    }

    /// Handles a missed heartbeat from the predecessor.
    pub(super) fn on_missed_heartbeat(&mut self) {
        self.monitor.expected_sender = self.monitored_neighbour(Side::Before);
        self.reset_heartbeat_deadline();
        if let Some(node) = self.monitor.expected_sender
            && self.await_response(node, Side::Before)
        {
            self.probe_monitored_neighbour(node);
        }
    }

    /// Starts waiting for a response from a member. Returns `false` if it is already awaited.
    fn await_response(&mut self, node: NodeId, side: Side) -> bool {
        let is_new = !self.monitor.awaited.contains_key(&node);
        self.monitor.awaited.entry(node).or_insert((side, config::DIRECT_PROBES));
        is_new
    }

    /// Probes a silent member directly, or starts indirect probing once the direct probes are used
    /// up.
    pub(super) fn probe_monitored_neighbour(&mut self, node: NodeId) {
        match self.monitor.awaited.get_mut(&node) {
            None => {}
            Some((_, 0)) => self.start_probing(node, Evidence::Missed),
            Some((_, probes_left)) => {
                *probes_left -= 1;
                self.send_direct_probe(node);
                self.set_direct_probe_timer(node);
            }
        }
    }

    fn set_direct_probe_timer(&mut self, node: NodeId) {
        // Wait longer for a member with no measured round-trip time, because it might be distant
        // and needs a handshake first.
        let is_measured = self.rtt(&node).is_some();
        let wait = if is_measured { config::DIRECT_PROBE_TIMEOUT } else { config::PROBE_TIMEOUT };
        self.set_member_timer(node, ProbeStep::ProbeMonitored, wait);
    }

    /// Probes the next two members on `side`, after a monitored member there was suspected.
    pub(super) fn probe_next_neighbours(&mut self, side: Side) {
        let capacity = config::AWAITED_MAX.saturating_sub(self.monitor.awaited.len());
        let indexes = self.table.ring().around(self.table.own_index(), side);
        let alive = indexes.filter(|index| self.table.state(*index) == State::Alive);
        let not_awaited = alive
            .map(|index| self.table.node_id_at(index))
            .filter(|node| !self.monitor.awaited.contains_key(node));
        for node in not_awaited.take(capacity.min(2)).collect::<Vec<_>>() {
            self.await_response(node, side);
            self.probe_monitored_neighbour(node);
        }
    }

    /// Records a sign of life from a member. Any datagram counts.
    pub(super) fn on_sign_of_life(&mut self, node: NodeId) {
        if self.monitor.stop_awaiting(node).is_some() {
            self.timers.cancel_member_timers(node, &[ProbeStep::ProbeMonitored]);
            if self.details_mut(node).evidence == Some(Evidence::Missed) {
                self.stop_probing(node);
            }
        }
    }

    /// Resets the heartbeat deadline and compares the sender's hashes with ours. A single mismatch
    /// is ignored, because updates may be in transit.
    pub(super) fn handle_heartbeat(&mut self, heartbeat: &Heartbeat) {
        let node = heartbeat.generation.node;
        let own_hash = self.monitor.replica_hash;
        let replicas_differ = own_hash != heartbeat.replica_hash;
        if self.monitor.expected_sender != Some(node) {
            // An extra heartbeat is too rare to wait for a second mismatch.
            if replicas_differ {
                self.outputs.differs = Some(node);
            }
            return;
        }

        // Only a heartbeat predicts the next one. Other datagrams must not postpone the deadline.
        self.monitor.heartbeat_received = Some(self.now);
        self.reset_heartbeat_deadline();

        let hashes = (own_hash, heartbeat.replica_hash);
        if replicas_differ && self.monitor.last_replica_hashes == hashes {
            self.outputs.differs = Some(node);
        }
        self.monitor.last_replica_hashes = hashes;

        let own_view = self.table.view_hash(&self.generation);
        if !self.table.has_unknown() && self.monitor.should_request_table(own_view, heartbeat.view)
        {
            self.send_message(node, Message::Announce(FeedRequest::All), Vec::new());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates 70 heartbeats and returns the numbers of those that trigger a table request.
    /// `views` gives the local and remote membership hash for each.
    fn heartbeats_that_request_table(views: impl Fn(u32) -> (u32, u32)) -> Vec<u32> {
        let mut monitor = HeartbeatMonitor::default();
        (1..=70)
            .filter(|heartbeat| {
                monitor.should_request_table(views(*heartbeat).0, views(*heartbeat).1)
            })
            .collect()
    }

    #[test]
    fn table_requests_back_off_and_ignore_changing_views() {
        assert_eq!(heartbeats_that_request_table(|heartbeat| (heartbeat, heartbeat)), [0; 0]);
        assert_eq!(
            heartbeats_that_request_table(|heartbeat| (heartbeat, heartbeat + 1)),
            [2, 4, 8, 16, 32, 64]
        );
        assert_eq!(heartbeats_that_request_table(|heartbeat| (heartbeat, 0)), [32, 64]);
        assert_eq!(
            heartbeats_that_request_table(|heartbeat| (heartbeat.min(60), 0)),
            [32, 61, 63, 64, 67]
        );
    }
}
