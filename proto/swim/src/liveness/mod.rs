//! The failure detector: tracks which members of the roster are alive.
//!
//! Neighbours on a ring monitor each other with heartbeats (`heartbeat`). A silent member is probed
//! directly and indirectly, then suspected, and declared down unless it refutes the suspicion
//! (`suspicion`). This follows SWIM (Das, Gupta, Motivala: "SWIM: Scalable Weakly-consistent
//! Infection-style Process Group Membership Protocol", 2002). Updates are gossiped over the active
//! view of [`crate::overlay`] (`broadcast`), and neighbours compare their views to repair lost
//! updates.
//!
//! A member starts as [`State::Unknown`], and then moves from `Alive` through `Suspect` to `Down`, or
//! to `Left`. It returns from `Suspect` by refuting, and from `Down` or `Left` only under a new
//! generation (`identity`). `receive` handles datagrams, and `transition` applies updates to `table`.
//!
//! Guarantees:
//! - Only roster members are listened to, probed or gossiped about. A removed node stays out
//!   whatever others gossip, and each datagram's sender must be the peer that it came from.
//! - Each member is monitored by two others at any cluster size, and each of the two decides
//!   independently. Only in its first 10 s may a node leave one side unmonitored, while it has not
//!   seen that neighbour.
//! - With hundreds of members, timeouts are up to nine times longer while the others are starting,
//!   for at most the node's first minute. For a minute after the last has started, a silent member
//!   still gets up to five times as long to respond.
//! - Members not yet seen are contacted until they respond, and down members are contacted forever
//!   at a bounded rate, so every partition heals (`reconnect`).
//! - A node that was wrongly declared down, or whose disk and boot number were rolled back, rejoins
//!   automatically under a later generation.
//! - A host that stalled does not blame others for the messages that it missed (`timers`).
//! - Evidence of a failure, such as a refused port, only triggers an earlier probe, and never
//!   declares a member down by itself.
//! - Only a node itself can announce that it left (`leave`).
//! - An idle node sends one 23-byte heartbeat every 0.7 s, and one more every 6 s.
//! - An uneventful member takes 25 bytes of memory.
//!
//! The detector has no clock. Every input carries the current time, and [`Liveness::next_deadline`]
//! says when to call [`Liveness::on_timeout`]. Calling it late is harmless.

mod broadcast;
mod codec;
mod config;
mod heartbeat;
mod identity;
mod leave;
mod receive;
mod reconnect;
mod startup;
mod status;
mod suspicion;
mod table;
#[cfg(test)]
mod tests;
mod timers;
mod transition;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use peerage_types::id::NodeId;
use peerage_types::time::Now;
use peerage_types::token_bucket::{RateLimit, TokenBucket};
use rand::rngs::StdRng;

use self::broadcast::BroadcastQueue;
use self::codec::{Datagram, Message};
use self::heartbeat::HeartbeatMonitor;
use self::identity::{BOOT_UNKNOWN, Generation, Incarnation, MemberUpdate};
use self::receive::EarlyUpdate;
use self::reconnect::ReconnectState;
use self::table::{MemberDetails, Table};
use self::timers::{LivenessTimer, ProbeStep, Timers};
use crate::overlay::{ActiveView, Overlay, Ring};

pub use self::codec::DATAGRAM_MAX;
pub use self::status::{
    Evidence, LivenessEvent, MemberStatus, ProbeAttempts, RecoveryKind, State, StateReason,
};

/// The actions to perform after an input.
#[derive(Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct Outputs {
    /// Datagrams to send, each at most [`DATAGRAM_MAX`] bytes. Delivery is unreliable. A connection
    /// is opened if there is none.
    pub send: Vec<(NodeId, Vec<u8>)>,
    /// A heartbeat datagram and its recipient. The recipient sends no reply. If the transport
    /// acknowledges the packet, call [`Liveness::on_heartbeat_acked`] before the next
    /// [`Liveness::on_timeout`]; otherwise the recipient is probed as a possible failure.
    pub beat: Option<(NodeId, Vec<u8>)>,
    /// A member whose replica appears to differ from ours; see [`Liveness::set_replica_hash`].
    pub differs: Option<NodeId>,
    /// Member state changes.
    pub notify: Vec<LivenessEvent>,
}

/// The reason that a datagram was rejected. The detector's state is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LivenessError {
    /// The datagram is malformed or of an unsupported version.
    #[error("the failure detector message is from an unsupported version")]
    Malformed,
    /// The datagram names a sender other than the peer that it came from, or is addressed to
    /// another node.
    #[error("the packet is addressed to or from another node")]
    Misattributed,
    /// A leave message has an invalid signature, or its forwarder exceeded the rate limit.
    #[error(
        "a departure message was ignored: it is not signed by its node, or the peer sends too \
         many"
    )]
    Unsigned,
    /// The datagram is from or about a node that is not, or not yet, in the roster.
    #[error("the node is not a member")]
    Stranger,
}

/// The failure detector of one node.
pub struct Liveness {
    generation: Generation,
    incarnation: Incarnation,
    now: Duration,
    /// The wall-clock time of the latest input, in Unix milliseconds. Used only to reject
    /// implausibly large restart counters in gossip.
    wall_ms: u64,
    /// When the roster first contained other members.
    started: Duration,
    /// When the roster last grew.
    last_join: Duration,
    rng: StdRng,
    timers: Timers,
    table: Table,
    /// Extra state for the members that this node has interacted with. Has at most one entry per
    /// member.
    details: BTreeMap<NodeId, MemberDetails>,
    overlay: Overlay,
    monitor: HeartbeatMonitor,
    broadcasts: BroadcastQueue,
    reconnect: ReconnectState,
    early_updates: VecDeque<EarlyUpdate>,
    /// Whether this node has sent its leave message. It sends nothing afterwards.
    has_left: bool,
    outputs: Outputs,
}

impl Liveness {
    /// Creates the detector for node `me`. `boot` identifies this run of the agent: it must be
    /// non-zero and larger than in any earlier run. `active_view_max` limits the number of members
    /// to stay connected to; see [`crate::overlay`].
    pub fn new(me: NodeId, boot: u64, active_view_max: usize, rng: StdRng) -> Self {
        Self {
            generation: Generation { node: me, boot: boot.max(BOOT_UNKNOWN + 1), renewal: 0 },
            incarnation: 0,
            now: Duration::ZERO,
            wall_ms: 0,
            started: Duration::ZERO,
            last_join: Duration::ZERO,
            rng,
            timers: Timers::default(),
            table: Table::new(me),
            details: BTreeMap::new(),
            overlay: Overlay::new(me, active_view_max),
            monitor: HeartbeatMonitor::default(),
            broadcasts: BroadcastQueue::default(),
            reconnect: ReconnectState::default(),
            early_updates: VecDeque::new(),
            has_left: false,
            outputs: Outputs::default(),
        }
    }

    /// Returns the status of every other member, ordered by ID.
    pub fn statuses(&self) -> impl Iterator<Item = (NodeId, MemberStatus)> {
        self.table.other_indexes().map(|index| {
            let node = self.table.node_id_at(index);
            (node, self.table.status(index, self.details.get(&node)))
        })
    }

    /// Returns the active view: the members that this node stays connected to. It can change with
    /// every call that passes an input to the detector.
    pub fn active_view(&self) -> &ActiveView {
        self.overlay.active_view()
    }

    /// Returns when to call [`Liveness::on_timeout`], on the [`Now::mono`] clock. Query it again
    /// after every input, because any input can change it.
    pub fn next_deadline(&self) -> Option<Duration> {
        self.timers.next_deadline()
    }

    /// Returns Lifeguard's local health multiplier, from 1 to 9: how much slower than normal this
    /// host is. Deferrable work should wait that many times longer.
    pub fn local_health_multiplier(&self) -> u32 {
        self.timers.health_multiplier()
    }

    /// Sets the cluster's members. This node is added to `ring` if it is missing.
    pub fn set_members(&mut self, now: Now, ring: Ring) -> Outputs {
        if self.begin_input(now) {
            let was_alone = self.table.len() == 1;
            if was_alone {
                self.started = self.now;
                self.timers.raise_health_score(config::initial_health_score(ring.ids().len()));
                self.begin_startup_view(ring.ids().len());
            }
            let size_before = self.table.len();
            let queued = self.broadcasts.take_queued_nodes(&mut self.table);
            let removed = self.table.set_ring(ring, self.now);
            for node in removed {
                self.details.remove(&node);
                self.timers.cancel_member_timers(node, &ProbeStep::ALL);
                self.timers.forget_member(node);
                self.monitor.stop_awaiting(node);
            }
            if self.table.len() > size_before {
                self.last_join = self.now;
            }
            self.overlay.set_members(self.table.ring().clone(), |index| self.table.presence(index));
            for node in queued {
                self.queue_update(node);
            }
            self.apply_early_updates();
            self.start_discovery();
        }
        self.finish_input()
    }

    /// Reports an established connection to `node` and its round-trip time. If the member is not
    /// considered alive, this node announces itself to it immediately.
    pub fn on_connected(&mut self, now: Now, node: NodeId, rtt: Duration) -> Outputs {
        if self.begin_input(now) && self.table.index_of(&node).is_some() {
            self.overlay.record_rtt(node, rtt);
            self.details_mut(node).relayed_by = None;
            if !self.is_alive_or_suspect(&node) {
                self.announce_to(node);
            }
        }
        self.finish_input()
    }

    /// Runs the timers that are due. Call it at or after [`Liveness::next_deadline`].
    pub fn on_timeout(&mut self, now: Now) -> Outputs {
        // The result does not matter: a node that has left has no timers.
        self.begin_input(now);
        while let Some(timer) = self.timers.pop_due(self.now) {
            // Refresh the active view before each timer, because the previous timer might have
            // changed a member's state.
            self.overlay.refresh();
            match timer {
                LivenessTimer::Heartbeat => self.send_heartbeat(),
                LivenessTimer::HeartbeatDeadline => self.on_missed_heartbeat(),
                LivenessTimer::Gossip => self.send_gossip_round(),
                LivenessTimer::Reconnect => self.run_reconnect(),
                LivenessTimer::ExtendView => self.extend_view_if_due(),
                LivenessTimer::ExpireUnknown => self.expire_unknown_members(),
                LivenessTimer::Challenges => self.probe_unanswered_challenges(),
                LivenessTimer::Member(node, step) => match step {
                    ProbeStep::ProbeMonitored => self.probe_monitored_neighbour(node),
                    ProbeStep::RepeatProbe => self.repeat_probe(node),
                    ProbeStep::Suspect => self.suspect_member(node),
                    ProbeStep::PingSuspect => self.ping_suspect(node),
                    ProbeStep::DeclareDown => self.declare_down(node),
                    ProbeStep::CheckVerdict => self.verify_down_report(node),
                    ProbeStep::FallbackProbe => self.run_fallback_probe(node),
                },
            }
        }
        self.finish_input()
    }

    /// Advances the clock at the start of an input. Returns `false` if this node has left.
    fn begin_input(&mut self, now: Now) -> bool {
        // Time going backwards is a bug in the caller. Treating it as standing still is harmless.
        self.now = self.now.max(now.mono);
        self.wall_ms = now.wall_ms;
        self.timers.detect_stall(self.now);
        !self.has_left
    }

    /// Ends an input: schedules the timers that the new state needs, and returns the outputs.
    fn finish_input(&mut self) -> Outputs {
        if !self.has_left {
            self.overlay.refresh();
            self.schedule_heartbeats();
            self.schedule_gossip();
            self.schedule_reconnect();
        }
        std::mem::take(&mut self.outputs)
    }

    fn details_mut(&mut self, node: NodeId) -> &mut MemberDetails {
        self.details.entry(node).or_default()
    }

    /// Returns the latest known state of another member, or `None` if this node has never heard of
    /// it running.
    fn known_update(&self, node: &NodeId) -> Option<MemberUpdate> {
        self.table.current_update(self.table.index_of(node)?)
    }

    fn own_update(&self) -> MemberUpdate {
        MemberUpdate {
            generation: self.generation,
            incarnation: self.incarnation,
            state: State::Alive,
        }
    }

    fn is_alive_or_suspect(&self, node: &NodeId) -> bool {
        self.known_update(node).is_some_and(|update| update.state.is_active())
    }

    fn send_message(&mut self, node: NodeId, message: Message, updates: Vec<MemberUpdate>) {
        let dst =
            self.known_update(&node).map_or(Generation::unknown(node), |update| update.generation);
        let datagram =
            Datagram { src: self.generation, incarnation: self.incarnation, dst, message, updates };
        self.outputs.send.push((node, datagram.encode()));
    }

    /// Sets a timer for a member. `base` is extended for a long round trip or a slow local host.
    fn set_member_timer(&mut self, node: NodeId, step: ProbeStep, base: Duration) {
        self.timers
            .set(self.now + self.scaled_timeout(base, &node), LivenessTimer::Member(node, step));
    }

    fn scaled_timeout(&self, base: Duration, node: &NodeId) -> Duration {
        self.response_timeout(base, node) * self.timers.health_multiplier()
    }

    /// Returns `base`, or 1.5 round trips to the member if that is longer.
    fn response_timeout(&self, base: Duration, node: &NodeId) -> Duration {
        base.max(self.rtt(node).unwrap_or_default().mul_f64(1.5))
    }

    fn rtt(&self, node: &NodeId) -> Option<Duration> {
        self.overlay.rtt(node).map(|rtt| rtt.min(config::RTT_MAX))
    }
}

/// Takes a token from a bucket that is created on first use. Returns whether one was available.
fn take_token(bucket: &mut Option<TokenBucket>, limit: RateLimit, now: Duration) -> bool {
    let bucket = bucket.get_or_insert(TokenBucket::full(limit, now));
    bucket.refill(limit, now);
    bucket.take()
}
