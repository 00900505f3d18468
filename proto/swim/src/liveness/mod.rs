//! Which members are alive, among the members that the roster names.
//!
//! Neighbours on a ring watch each other (`watch`). A member that falls silent is asked, directly
//! and through others, then suspected, and then declared down unless it objects (`doubt`): so far
//! this is SWIM (Das, Gupta, Motivala: "SWIM: Scalable Weakly-consistent Infection-style Process
//! Group Membership Protocol", 2002). News travel over the connections that [`crate::overlay`] keeps
//! (`news`), and neighbours compare what they believe, so that lost news are repaired.
//!
//! What this module promises:
//! - Only members that the roster names are heard, asked or spoken of. A removed node stays out,
//!   whatever others gossip, and every datagram names the peer that it came from as its sender.
//! - Each member is watched by two others, whatever the number of members. Each of the two comes
//!   to a verdict by itself. Only in its first 10 s may a node leave a side unwatched, while its
//!   neighbour on that side is not met.
//! - Among hundreds of members, a node judges up to nine times slower while the others are starting,
//!   for its first minute at most.
//! - A member that the roster names is sought until it is met, and a member that is away is sought
//!   for ever, at a bounded rate: any partition heals by itself (`seeking`).
//! - A node that was declared down wrongly, or whose disk and boot number were rolled back, comes
//!   back by itself under a later life.
//! - A host that stood still does not hold its own deafness against others (`timers`).
//! - Evidence of a death, such as a refused port, makes this node ask sooner, and is never a
//!   verdict by itself.
//! - Nobody but a node itself says that it left (`goodbye`).
//! - An idle node sends one beat of 23 bytes every 0.7 s, and one more every 6 s.
//! - A member with which nothing happens takes 25 bytes of memory.
//!
//! The core holds no clock: every input says what time it is, and [`Liveness::next_deadline`] when
//! [`Liveness::expired`] is to be called. A later call does no harm.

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

/// What is to be done after an input.
#[derive(Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct Outputs {
    /// Datagrams of at most [`DATAGRAM_MAX`] bytes. They may be lost. Where there is no connection,
    /// one is opened.
    pub send: Vec<(NodeId, Vec<u8>)>,
    /// One more datagram, which gets no answer. If the transport confirms its packet, call
    /// [`Liveness::confirmed`] before the next [`Liveness::expired`]; otherwise the member is asked.
    pub beat: Option<(NodeId, Vec<u8>)>,
    /// A member whose replica seems to hold something else: see [`Liveness::mark`].
    pub differs: Option<NodeId>,
    /// What changed.
    pub notify: Vec<LivenessEvent>,
}

/// Why a datagram was not listened to. Nothing changed by it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// Not a liveness datagram of a version that this agent speaks.
    #[error("not a liveness datagram of a version that this agent speaks")]
    Malformed,
    /// It names another sender than the peer that it came from, or another receiver.
    #[error("the datagram names another sender or receiver")]
    Misattributed,
    /// A goodbye that its node did not sign, or one more than its bearer may bring.
    #[error("the goodbye is not signed by its node, or the peer brings too many")]
    Unsigned,
    /// It comes from, or is about, a node that the roster does not name: perhaps not yet.
    #[error("the roster names no such node")]
    Stranger,
}

/// The failure detector of one node.
pub struct Liveness {
    life: Life,
    incarnation: Incarnation,
    now: Duration,
    /// The wall clock at the latest input. It only bounds which lives are believed.
    wall_ms: u64,
    /// When the roster first named other members.
    started: Duration,
    rng: StdRng,
    timers: Timers,
    table: Table,
    /// For the members with which this node has had to do. Bounded by the roster.
    notes: BTreeMap<NodeId, Note>,
    overlay: Overlay,
    watch: Watch,
    news: News,
    seeking: Seeking,
    /// What was said of nodes that the roster does not name yet: when, by whom, and what.
    early: VecDeque<(Duration, NodeId, Claim)>,
    /// Whether this node said goodbye. It is silent from then on.
    gone: bool,
    outputs: Outputs,
}

impl Liveness {
    /// The detector of node `me` in its start number `boot`, which is larger than any before and
    /// not zero. It keeps at most `kept_max` members: see [`crate::overlay`].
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

    /// How every member but this node stands, by id.
    pub fn standings(&self) -> impl Iterator<Item = (NodeId, Standing)> {
        self.table.others().map(|seat| {
            let node = self.table.id(seat);
            (node, self.table.standing(seat, self.notes.get(&node)))
        })
    }

    /// The members with which this node keeps a connection. It may change with every input.
    pub fn kept(&self) -> &Kept {
        self.overlay.kept()
    }

    /// When [`Liveness::expired`] is to be called, on the clock of [`Now::mono`]. It changes with
    /// every input.
    pub fn next_deadline(&self) -> Option<Duration> {
        self.timers.next_deadline()
    }

    /// By how much this host is slower than it should be, from 1 to 9: Lifeguard's local health
    /// multiplier. Work that can wait should wait as many times longer.
    pub fn local_health_multiplier(&self) -> u32 {
        self.timers.multiplier()
    }

    /// The roster names these members; this node may be among them or not.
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

    /// A connection with `node` stands, with this round trip. If the member was away, it is asked at
    /// once.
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

    /// The time of [`Liveness::next_deadline`] has come, or is past.
    pub fn expired(&mut self, now: Now) -> Outputs {
        self.wake(now);
        while let Some(alarm) = self.timers.due(self.now) {
            // An alarm may depend on what the one before it changed.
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

    /// Takes note of the time. Answers whether this node still takes part.
    fn wake(&mut self, now: Now) -> bool {
        // A clock that goes back is a mistake of the shell; standing still is the harmless reading.
        self.now = self.now.max(now.mono);
        self.wall_ms = now.wall_ms;
        self.timers.notice_stall(self.now);
        !self.gone
    }

    /// Ends an input: sets the alarms that the new state asks for.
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

    /// What this node believes of another member, if it knows one of its lives.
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

    /// Sets an alarm about a member: after `base`, or later if the way to the member is long or this
    /// host is slow.
    fn wait_for(&mut self, node: NodeId, step: Step, base: Duration) {
        self.timers.set(self.now + self.patience(base, &node), Alarm::About(node, step));
    }

    fn patience(&self, base: Duration, node: &NodeId) -> Duration {
        self.time_to_answer(base, node) * self.timers.multiplier()
    }

    /// `base`, or longer if the way to the member is long.
    fn time_to_answer(&self, base: Duration, node: &NodeId) -> Duration {
        base.max(self.rtt(node).unwrap_or_default().mul_f64(1.5))
    }

    fn rtt(&self, node: &NodeId) -> Option<Duration> {
        self.overlay.rtt(node).map(|rtt| rtt.min(pace::RTT_MAX))
    }
}
