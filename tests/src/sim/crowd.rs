//! Many failure detectors on one simulated network, for what grows with their number: what an idle
//! node sends, how soon all know of a death, how soon all see all after a cold start.
//!
//! The cores are the real ones. The network delays every datagram a little and loses some; time is
//! simulated, so that counts and times are exact and the same for a seed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerage_proto::id::NodeId;
use peerage_proto::liveness::{Evidence, Liveness, LivenessEvent, Outputs, State};
use peerage_proto::overlay::{KEPT_MAX, Ring};
use peerage_proto::time::Now;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// How long a datagram takes, at least and at most.
const LATENCY: std::ops::Range<Duration> = Duration::from_micros(200)..Duration::from_millis(1);

/// The round trip that the transport measures.
const RTT: Duration = Duration::from_millis(1);

/// How long the first datagram between two nodes waits for their handshake.
const HANDSHAKE: Duration = Duration::from_millis(5);

/// After a cold start agents are up within this time of each other.
const STARTS_WITHIN: Duration = Duration::from_secs(1);

enum Event {
    Start(usize),
    Alarm(usize),
    Arrival {
        to: usize,
        from: usize,
        datagram: Vec<u8>,
        is_beat: bool,
    },
    /// The transport confirms a beat.
    Confirmation {
        to: usize,
        from: usize,
    },
    /// A host says that nothing listens on the port.
    Refusal {
        to: usize,
        from: usize,
    },
}

struct Node {
    id: NodeId,
    /// How often its agent was started.
    boot: u64,
    core: Liveness,
    up: bool,
    /// Whether its agent is dead and its host lives.
    refuses: bool,
    /// For when its next alarm is queued.
    alarm: Option<Duration>,
    /// How many others it believes to be alive.
    alive: usize,
    /// The nodes with which it has had a connection.
    connected: BTreeSet<usize>,
    /// On which side of a partition it is.
    side: bool,
}

impl Node {
    fn new(id: NodeId, boot: u64, seed: u64) -> Self {
        Self {
            id,
            boot,
            core: Liveness::new(id, boot, KEPT_MAX, StdRng::seed_from_u64(seed)),
            up: false,
            refuses: false,
            alarm: None,
            alive: 0,
            connected: BTreeSet::new(),
            side: false,
        }
    }
}

/// What all nodes together have sent so far.
#[derive(Debug, Clone, Copy, Default)]
pub struct Sent {
    /// Datagrams.
    pub datagrams: u64,
    /// Their bytes.
    pub bytes: u64,
}

/// The nodes and their network.
pub struct Crowd {
    nodes: Vec<Node>,
    ring: Ring,
    /// By time, then by the order in which they came about.
    queue: BTreeMap<(Duration, u64), Event>,
    next_seq: u64,
    now: Duration,
    rng: StdRng,
    loss: f64,
    sent: Sent,
    /// How often a node that was up was called down.
    false_downs: u64,
    /// When the number of members that a node takes for alive changed last.
    changed: Duration,
    /// The nodes that the host of the agent killed last has refused.
    refused: BTreeSet<usize>,
}

impl Crowd {
    /// A crowd of `nodes` nodes that start within a second, each with all others in its roster. The
    /// network loses the share `loss` of the datagrams.
    pub fn new(nodes: usize, loss: f64, seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let ids: BTreeSet<NodeId> = (0..nodes).map(|_| NodeId(rng.random())).collect();
        let nodes = ids.iter().map(|id| Node::new(*id, 1, rng.random())).collect();
        let mut crowd = Self {
            ring: ids.iter().copied().collect(),
            queue: BTreeMap::new(),
            next_seq: 0,
            now: Duration::ZERO,
            loss,
            sent: Sent::default(),
            false_downs: 0,
            changed: Duration::ZERO,
            refused: BTreeSet::new(),
            rng: StdRng::seed_from_u64(rng.random()),
            nodes,
        };
        for at in 0..crowd.nodes.len() {
            let when = STARTS_WITHIN.mul_f64(crowd.rng.random());
            crowd.enqueue(when, Event::Start(at));
        }
        crowd
    }

    /// The time since the first node could start.
    pub fn now(&self) -> Duration {
        self.now
    }

    /// What was sent so far.
    pub fn sent(&self) -> Sent {
        self.sent
    }

    /// How often a node that was up was called down so far.
    pub fn false_downs(&self) -> u64 {
        self.false_downs
    }

    /// Lets time pass.
    pub fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while self.queue.first_key_value().is_some_and(|((at, _), _)| *at <= end) {
            self.step();
        }
        self.now = end;
    }

    /// Lets time pass until every node that is up takes `alive` others for alive; at most `bound`.
    /// Answers how long it took.
    pub fn until_all_see(&mut self, alive: usize, bound: Duration) -> Option<Duration> {
        let started = self.now;
        while self.nodes.iter().any(|node| node.up && node.alive != alive)
            || self.nodes.iter().all(|node| !node.up)
        {
            // Checking all nodes after each event would take longer than the events.
            for _ in 0..self.nodes.len() {
                if self.now > started + bound {
                    return None;
                }
                self.step();
            }
        }
        Some(self.changed.saturating_sub(started))
    }

    /// How many members the node keeps that keeps most.
    pub fn kept_max(&self) -> usize {
        self.nodes.iter().map(|node| node.core.kept().members.len()).max().unwrap_or(0)
    }

    /// Parts the nodes that `is_apart` names from the others. A partition of no nodes heals.
    pub fn partition(&mut self, mut is_apart: impl FnMut(usize) -> bool) {
        self.nodes.iter_mut().enumerate().for_each(|(at, node)| node.side = is_apart(at));
    }

    /// Kills a node, which says no goodbye.
    pub fn kill(&mut self, at: usize) {
        self.nodes[at].up = false;
    }

    /// Kills the agent of a node. Its host refuses what is sent to it.
    pub fn kill_agent(&mut self, at: usize) {
        self.kill(at);
        self.nodes.iter_mut().enumerate().for_each(|(other, node)| node.refuses = other == at);
        self.refused.clear();
    }

    /// Starts the agent of a killed node anew. It knows the roster, and has no connection.
    pub fn restart(&mut self, at: usize) {
        self.nodes.iter_mut().for_each(|node| _ = node.connected.remove(&at));
        let Node { id, boot, .. } = self.nodes[at];
        self.nodes[at] = Node::new(id, boot + 1, self.rng.random());
        self.start(at);
    }

    /// How many nodes have sent something to the agent that was killed last.
    pub fn refused(&self) -> usize {
        self.refused.len()
    }

    fn step(&mut self) {
        let Some(((at, _), event)) = self.queue.pop_first() else { return };
        self.now = at;
        let now = Now { mono: at, wall_ms: 0 };
        match event {
            Event::Start(at) => self.start(at),
            Event::Alarm(at) => {
                let node = &mut self.nodes[at];
                // Skips an alarm if the core has changed its deadline since the alarm was queued.
                if node.up && node.alarm == Some(self.now) {
                    node.alarm = None;
                    let outputs = node.core.expired(now);
                    self.carry_out(at, outputs);
                }
            }
            Event::Arrival { to, from, datagram, is_beat } if self.nodes[to].up => {
                self.connect(to, from);
                self.connect(from, to);
                if is_beat {
                    self.transmit(to, from, Event::Confirmation { to: from, from: to });
                }
                let from = self.nodes[from].id;
                if let Ok(outputs) = self.nodes[to].core.heard(now, from, &datagram) {
                    self.carry_out(to, outputs);
                }
            }
            Event::Confirmation { to, from } if self.nodes[to].up => {
                let from = self.nodes[from].id;
                let outputs = self.nodes[to].core.confirmed(now, from, RTT);
                self.carry_out(to, outputs);
            }
            Event::Arrival { to, from, .. } if self.nodes[to].refuses => {
                self.refused.insert(from);
                self.transmit(to, from, Event::Refusal { to: from, from: to });
            }
            Event::Refusal { to, from } if self.nodes[to].up => {
                let from = self.nodes[from].id;
                let outputs = self.nodes[to].core.evidence(now, from, Evidence::Refused);
                self.carry_out(to, outputs);
            }
            Event::Arrival { .. } | Event::Confirmation { .. } | Event::Refusal { .. } => {}
        }
    }

    fn start(&mut self, at: usize) {
        self.nodes[at].up = true;
        let now = Now { mono: self.now, wall_ms: 0 };
        let outputs = self.nodes[at].core.members(now, self.ring.clone());
        self.carry_out(at, outputs);
    }

    fn connect(&mut self, at: usize, with: usize) {
        if self.nodes[at].up && self.nodes[at].connected.insert(with) {
            let (now, other) = (Now { mono: self.now, wall_ms: 0 }, self.nodes[with].id);
            let outputs = self.nodes[at].core.met(now, other, RTT);
            self.carry_out(at, outputs);
        }
    }

    fn transmit(&mut self, from: usize, to: usize, event: Event) {
        if self.nodes[from].side == self.nodes[to].side && !self.rng.random_bool(self.loss) {
            let wait =
                if self.nodes[from].connected.contains(&to) { Duration::ZERO } else { HANDSHAKE };
            let arrives = self.now + wait + self.rng.random_range(LATENCY);
            self.enqueue(arrives, event);
        }
    }

    fn seat(&self, node: &NodeId) -> usize {
        self.ring.seat(node).expect("a node speaks only of members")
    }

    fn carry_out(&mut self, at: usize, outputs: Outputs) {
        for LivenessEvent { node, from, to, .. } in outputs.notify {
            let counts = |state: State| usize::from(state.is_active());
            self.nodes[at].alive = self.nodes[at].alive + counts(to) - counts(from);
            if counts(to) != counts(from) {
                self.changed = self.now;
            }
            if to == State::Down {
                let other = &self.nodes[self.seat(&node)];
                self.false_downs += u64::from(other.up && other.side == self.nodes[at].side);
            }
        }
        let plain = outputs.send.into_iter().map(|sent| (sent, false));
        for ((to, datagram), is_beat) in plain.chain(outputs.beat.map(|sent| (sent, true))) {
            self.sent.datagrams += 1;
            self.sent.bytes += datagram.len() as u64;
            let to = self.seat(&to);
            self.transmit(at, to, Event::Arrival { to, from: at, datagram, is_beat });
        }
        let node = &mut self.nodes[at];
        let next = node.core.next_deadline().map(|deadline| deadline.max(self.now));
        if next != node.alarm {
            node.alarm = next;
            if let Some(deadline) = next {
                self.enqueue(deadline, Event::Alarm(at));
            }
        }
    }

    fn enqueue(&mut self, at: Duration, event: Event) {
        self.queue.insert((at, self.next_seq), event);
        self.next_seq += 1;
    }
}
