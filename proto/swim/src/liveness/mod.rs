//! The failure detector: tracks which members of the roster are alive.
//!
//! Neighbours on a ring monitor each other with heartbeats (`heartbeat`). A silent member is probed
//! directly and indirectly, then suspected, and declared down unless it refutes the suspicion
//! (`suspicion`). This follows SWIM (Das, Gupta, Motivala: "SWIM: Scalable Weakly-consistent
//! Infection-style Process Group Membership Protocol", 2002). Updates are gossiped over the active
//! view of [`crate::overlay`] (`broadcast`), and neighbours compare their views to repair lost
//! updates.
//!
//! Guarantees:
//! - Only roster members are listened to, probed or gossiped about. A removed node stays out
//!   whatever others gossip, and each datagram's sender must be the peer that it came from.
//! - Each member is monitored by two others at any cluster size, and each of the two decides
//!   independently. Only in its first 10 s may a node leave one side unmonitored, while it has not
//!   seen that neighbour.
//! - With hundreds of members, timeouts are up to nine times longer while the others are starting,
//!   for at most the node's first minute.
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
//! says when to call [`Liveness::expired`]. Calling it late is harmless.

mod codec;
mod doubt;
mod goodbye;
mod hearing;
mod identity;
mod judging;
mod news;
mod pace;
mod seeking;
mod standing;
mod table;
#[cfg(test)]
mod tests;
mod timers;
mod watch;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use peerage_types::id::NodeId;
use peerage_types::time::Now;
use rand::rngs::StdRng;

use self::codec::{Datagram, Message};
use self::identity::{BOOT_UNMET, Claim, Incarnation, Life};
use self::news::News;
use self::seeking::Seeking;
use self::table::{Note, Table};
use self::timers::{Alarm, Step, Timers};
use self::watch::Watch;
use crate::overlay::{Kept, Overlay, Ring};

pub use self::codec::DATAGRAM_MAX;
pub use self::standing::{Evidence, LivenessEvent, Return, Standing, State, Tried, Why};

/// The actions to perform after an input.
#[derive(Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct Outputs {
    /// Datagrams to send, each at most [`DATAGRAM_MAX`] bytes. Delivery is unreliable. A connection
    /// is opened if there is none.
    pub send: Vec<(NodeId, Vec<u8>)>,
    /// A heartbeat, which gets no reply. If the transport acknowledges its packet, call
    /// [`Liveness::confirmed`] before the next [`Liveness::expired`]; otherwise the member is
    /// probed.
    pub beat: Option<(NodeId, Vec<u8>)>,
    /// A member whose replica appears to differ from ours; see [`Liveness::mark`].
    pub differs: Option<NodeId>,
    /// Member state changes.
    pub notify: Vec<LivenessEvent>,
}

/// The reason that a datagram was rejected. The detector's state is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The datagram is malformed or of an unsupported version.
    #[error("not a liveness datagram of a version that this agent speaks")]
    Malformed,
    /// The sender is not the peer that the datagram came from, or the receiver is another node.
    #[error("the datagram names another sender or receiver")]
    Misattributed,
    /// A leave message has an invalid signature, or its forwarder exceeded the rate limit.
    #[error("the leave message is not signed by its node, or the peer sends too many")]
    Unsigned,
    /// The datagram is from or about a node that is not, or not yet, in the roster.
    #[error("the roster names no such node")]
    Stranger,
}

/// The failure detector of one node.
pub struct Liveness {
    life: Life,
    incarnation: Incarnation,
    now: Duration,
    /// The wall-clock time of the latest input. Only used to bound plausible generations.
    wall_ms: u64,
    /// When the roster first contained other members.
    started: Duration,
    rng: StdRng,
    timers: Timers,
    table: Table,
    /// Extra state for the members that this node has interacted with. Bounded by the roster.
    notes: BTreeMap<NodeId, Note>,
    overlay: Overlay,
    watch: Watch,
    news: News,
    seeking: Seeking,
    /// Updates about nodes that are not in the roster yet, each with its arrival time and sender.
    early: VecDeque<(Duration, NodeId, Claim)>,
    /// Whether this node has sent its leave message. It sends nothing afterwards.
    gone: bool,
    outputs: Outputs,
}

impl Liveness {
    /// Creates the detector for node `me`. `boot` must be non-zero and larger than at any earlier
    /// start. `kept_max` limits the active view; see [`crate::overlay`].
    pub fn new(me: NodeId, boot: u64, kept_max: usize, rng: StdRng) -> Self {
        Self {
            life: Life { node: me, boot: boot.max(BOOT_UNMET + 1), renewal: 0 },
            incarnation: 0,
            now: Duration::ZERO,
            wall_ms: 0,
            started: Duration::ZERO,
            rng,
            timers: Timers::default(),
            table: Table::new(me),
            notes: BTreeMap::new(),
            overlay: Overlay::new(me, kept_max),
            watch: Watch::default(),
            news: News::default(),
            seeking: Seeking::default(),
            early: VecDeque::new(),
            gone: false,
            outputs: Outputs::default(),
        }
    }

    /// Returns the status of every other member, ordered by ID.
    pub fn standings(&self) -> impl Iterator<Item = (NodeId, Standing)> {
        self.table.others().map(|seat| {
            let node = self.table.id(seat);
            (node, self.table.standing(seat, self.notes.get(&node)))
        })
    }

    /// Returns the active view: the members that this node stays connected to. Any input may change
    /// it.
    pub fn kept(&self) -> &Kept {
        self.overlay.kept()
    }

    /// Returns when to call [`Liveness::expired`], on the [`Now::mono`] clock. Any input may change
    /// it.
    pub fn next_deadline(&self) -> Option<Duration> {
        self.timers.next_deadline()
    }

    /// Returns Lifeguard's local health multiplier, from 1 to 9: how much slower than normal this
    /// host is. Deferrable work should wait that many times longer.
    pub fn local_health_multiplier(&self) -> u32 {
        self.timers.multiplier()
    }

    /// Sets the members from the roster. `ring` may or may not contain this node.
    pub fn members(&mut self, now: Now, ring: Ring) -> Outputs {
        if self.wake(now) {
            if self.table.len() == 1 {
                self.started = self.now;
                self.timers.presume_late(pace::health_at_start(ring.ids().len()));
            }
            let queued = self.news.take_queued(&mut self.table);
            for node in self.table.reseat(ring, self.now) {
                self.notes.remove(&node);
                self.timers.cancel_all(node, &Step::ALL);
                self.timers.forget(node);
                self.watch.forget(node);
            }
            self.overlay.members(self.table.ring().clone(), |seat| self.table.presence(seat));
            queued.into_iter().for_each(|node| self.queue(node));
            self.hear_early_claims();
            self.begin_seeking();
        }
        self.settle()
    }

    /// Reports an established connection to `node` and its round-trip time. A member that was away
    /// is contacted immediately.
    pub fn met(&mut self, now: Now, node: NodeId, rtt: Duration) -> Outputs {
        if self.wake(now) && self.table.seat(&node).is_some() {
            self.overlay.measured(node, rtt);
            self.note(node).through = None;
            if !self.is_active(&node) {
                self.announce_to(node);
            }
        }
        self.settle()
    }

    /// Runs the timers that are due. Call it at or after [`Liveness::next_deadline`].
    pub fn expired(&mut self, now: Now) -> Outputs {
        self.wake(now);
        while let Some(alarm) = self.timers.due(self.now) {
            // A timer may depend on the changes made by the previous one.
            self.overlay.settle();
            match alarm {
                Alarm::Beat => self.beat(),
                Alarm::Expect => self.miss_beat(),
                Alarm::Gossip => self.gossip(),
                Alarm::Seek => self.seek(),
                Alarm::GiveUp => self.give_up(),
                Alarm::Challenges => self.follow_challenges(),
                Alarm::About(node, Step::AskWatched) => self.ask_watched(node),
                Alarm::About(node, Step::AskDoubted) => self.ask_doubted(node),
                Alarm::About(node, Step::Accuse) => self.accuse(node),
                Alarm::About(node, Step::Insist) => self.insist(node),
                Alarm::About(node, Step::Verdict) => self.condemn(node),
                Alarm::About(node, Step::CheckVerdict) => self.check_verdict(node),
                Alarm::About(node, Step::LookInto) => self.look_into(node),
            }
        }
        self.settle()
    }

    /// Advances the clock at the start of an input. Returns `false` if this node has left.
    fn wake(&mut self, now: Now) -> bool {
        // Time going backwards is a bug in the caller. Treating it as standing still is harmless.
        self.now = self.now.max(now.mono);
        self.wall_ms = now.wall_ms;
        self.timers.notice_stall(self.now);
        !self.gone
    }

    /// Ends an input: schedules the timers that the new state needs, and returns the outputs.
    fn settle(&mut self) -> Outputs {
        if !self.gone {
            self.overlay.settle();
            self.keep_watch();
            self.keep_gossiping();
            self.keep_seeking();
        }
        std::mem::take(&mut self.outputs)
    }

    fn note(&mut self, node: NodeId) -> &mut Note {
        self.notes.entry(node).or_default()
    }

    /// Returns the current record of another member, if one of its generations is known.
    fn claim(&self, node: &NodeId) -> Option<Claim> {
        self.table.claim(self.table.seat(node)?)
    }

    fn own_claim(&self) -> Claim {
        Claim { life: self.life, incarnation: self.incarnation, state: State::Alive }
    }

    fn is_active(&self, node: &NodeId) -> bool {
        self.claim(node).is_some_and(|claim| claim.state.is_active())
    }

    fn send(&mut self, node: NodeId, message: Message, claims: Vec<Claim>) {
        let dst = self.claim(&node).map_or(Life::unmet(node), |claim| claim.life);
        let (src, incarnation) = (self.life, self.incarnation);
        self.outputs
            .send
            .push((node, Datagram { src, incarnation, dst, message, claims }.encode()));
    }

    /// Sets a timer for a member. `base` is extended for a long round trip or a slow local host.
    fn wait_for(&mut self, node: NodeId, step: Step, base: Duration) {
        self.timers.set(self.now + self.patience(base, &node), Alarm::About(node, step));
    }

    fn patience(&self, base: Duration, node: &NodeId) -> Duration {
        self.time_to_answer(base, node) * self.timers.multiplier()
    }

    /// Returns `base`, or 1.5 round trips to the member if that is longer.
    fn time_to_answer(&self, base: Duration, node: &NodeId) -> Duration {
        base.max(self.rtt(node).unwrap_or_default().mul_f64(1.5))
    }

    fn rtt(&self, node: &NodeId) -> Option<Duration> {
        self.overlay.rtt(node).map(|rtt| rtt.min(pace::RTT_MAX))
    }
}
