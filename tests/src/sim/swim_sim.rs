//! Simulates many SWIM failure detectors to measure how they scale: idle traffic, detection time,
//! and convergence after a cold start.
//!
//! The detectors are the real sans-IO cores. The network delays every datagram and drops some. Time
//! is simulated, so counts and times are exact and reproducible from the seed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerage_swim::liveness::{Evidence, Liveness, LivenessEvent, Outputs, State};
use peerage_swim::overlay::{ACTIVE_VIEW_MAX, Ring};
use peerage_types::id::NodeId;
use peerage_types::time::Now;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// Range of the one-way delay of a datagram.
const LATENCY: std::ops::Range<Duration> = Duration::from_micros(200)..Duration::from_millis(1);

/// The round-trip time that the transport reports.
const RTT: Duration = Duration::from_millis(1);

/// Extra delay of the first datagram between two nodes, for the handshake.
const HANDSHAKE: Duration = Duration::from_millis(5);

/// Window in which all agents start after a cold start.
const START_WINDOW: Duration = Duration::from_secs(1);

enum Event {
    Start(usize),
    Timer(usize),
    Arrival {
        to: usize,
        from: usize,
        datagram: Vec<u8>,
        is_heartbeat: bool,
    },
    /// The transport acknowledges a heartbeat.
    Ack {
        to: usize,
        from: usize,
    },
    /// An ICMP port unreachable error arrives.
    Refusal {
        to: usize,
        from: usize,
    },
}

struct Node {
    id: NodeId,
    /// Number of times the agent has started.
    start_count: u64,
    core: Liveness,
    up: bool,
    /// Whether the agent is dead but its host is up, so that its port refuses packets.
    refuses_packets: bool,
    /// The deadline of the queued timer.
    timer: Option<Duration>,
    /// Number of other nodes that this node considers alive.
    alive_count: usize,
    /// The nodes that this node has connected to.
    connected: BTreeSet<usize>,
    /// The size of the active view when the node last connected to its members.
    view_size: usize,
    /// Which of the two sides of a network partition this node is on.
    side: bool,
    /// The end of the node's latest stall.
    stalled_until: Duration,
}

impl Node {
    fn new(id: NodeId, start_count: u64, seed: u64) -> Self {
        Self {
            id,
            start_count,
            core: Liveness::new(id, start_count, ACTIVE_VIEW_MAX, StdRng::seed_from_u64(seed)),
            up: false,
            refuses_packets: false,
            timer: None,
            alive_count: 0,
            connected: BTreeSet::new(),
            view_size: 0,
            side: false,
            stalled_until: Duration::ZERO,
        }
    }
}

/// Total traffic sent by all nodes.
#[derive(Debug, Clone, Copy, Default)]
pub struct SentTraffic {
    /// Number of datagrams.
    pub datagrams: u64,
    /// Total size of the datagrams, in bytes.
    pub bytes: u64,
}

/// A simulated cluster of failure detectors and their network.
pub struct SwimSim {
    nodes: Vec<Node>,
    ring: Ring,
    /// Pending events, ordered by time and then by insertion.
    queue: BTreeMap<(Duration, u64), Event>,
    next_seq: u64,
    now: Duration,
    rng: StdRng,
    loss: f64,
    sent: SentTraffic,
    /// Number of times a reachable, running node was declared down.
    false_downs: u64,
    /// When any node's count of live members last changed.
    last_change_time: Duration,
    /// The nodes that have sent a packet to the most recently killed agent and got "port
    /// unreachable" from its host.
    refused: BTreeSet<usize>,
}

impl SwimSim {
    /// Creates `nodes` nodes that start within a second, each with the full roster. The network
    /// drops the fraction `loss` of all datagrams.
    pub fn new(nodes: usize, loss: f64, seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let ids: BTreeSet<NodeId> = (0..nodes).map(|_| NodeId(rng.random())).collect();
        let nodes = ids.iter().map(|id| Node::new(*id, 1, rng.random())).collect();
        let mut sim = Self {
            ring: ids.iter().copied().collect(),
            queue: BTreeMap::new(),
            next_seq: 0,
            now: Duration::ZERO,
            loss,
            sent: SentTraffic::default(),
            false_downs: 0,
            last_change_time: Duration::ZERO,
            refused: BTreeSet::new(),
            rng: StdRng::seed_from_u64(rng.random()),
            nodes,
        };
        for at in 0..sim.nodes.len() {
            let when = START_WINDOW.mul_f64(sim.rng.random());
            sim.enqueue(when, Event::Start(at));
        }
        sim
    }

    /// Returns the simulated time since the start.
    pub fn now(&self) -> Duration {
        self.now
    }

    /// Returns the traffic sent so far.
    pub fn sent_traffic(&self) -> SentTraffic {
        self.sent
    }

    /// Returns the number of times a running node was declared down.
    pub fn false_downs(&self) -> u64 {
        self.false_downs
    }

    /// Advances the simulation by `time`.
    pub fn advance(&mut self, time: Duration) {
        let end = self.now + time;
        while self.queue.first_key_value().is_some_and(|((at, _), _)| *at <= end) {
            self.process_next_event();
        }
        self.now = end;
    }

    /// Runs the simulation until every running node sees exactly `alive` other nodes as alive.
    /// Returns the time taken, or `None` on timeout.
    pub fn run_until_all_see_alive(&mut self, alive: usize, timeout: Duration) -> Option<Duration> {
        let started = self.now;
        while self.nodes.iter().any(|node| node.up && node.alive_count != alive)
            || self.nodes.iter().all(|node| !node.up)
        {
            // Process a batch of events between checks, because checking all nodes after each event
            // would dominate the run time.
            for _ in 0..self.nodes.len() {
                if self.now > started + timeout {
                    return None;
                }
                self.process_next_event();
            }
        }
        Some(self.last_change_time.saturating_sub(started))
    }

    /// Returns the size of the largest active view.
    pub fn active_view_max(&self) -> usize {
        self.nodes.iter().map(|node| node.core.active_view().members.len()).max().unwrap_or(0)
    }

    /// Partitions the nodes selected by `is_apart` from the rest. Selecting none heals the
    /// partition.
    pub fn partition(&mut self, mut is_apart: impl FnMut(usize) -> bool) {
        self.nodes.iter_mut().enumerate().for_each(|(at, node)| node.side = is_apart(at));
    }

    /// Stalls a node, as when its host is overloaded. Its packets and timers wait until the stall ends.
    pub fn stall_node(&mut self, index: usize, duration: Duration) {
        self.nodes[index].stalled_until = self.now + duration;
    }

    /// Kills a node's host, without a leave message.
    pub fn kill_host(&mut self, index: usize) {
        self.nodes[index].up = false;
    }

    /// Kills a node's agent. Its host then refuses packets.
    pub fn kill_agent(&mut self, index: usize) {
        self.kill_host(index);
        self.nodes
            .iter_mut()
            .enumerate()
            .for_each(|(other, node)| node.refuses_packets = other == index);
        self.refused.clear();
    }

    /// Restarts a killed node, with the full roster and no connections.
    pub fn restart_node(&mut self, index: usize) {
        self.nodes.iter_mut().for_each(|node| _ = node.connected.remove(&index));
        let Node { id, start_count, .. } = self.nodes[index];
        self.nodes[index] = Node::new(id, start_count + 1, self.rng.random());
        self.start_node(index);
    }

    /// Returns the number of nodes that have sent a packet to the most recently killed agent.
    pub fn refused_count(&self) -> usize {
        self.refused.len()
    }

    fn process_next_event(&mut self) {
        let Some(((at, _), event)) = self.queue.pop_first() else { return };
        self.now = at;
        let (Event::Start(index)
        | Event::Timer(index)
        | Event::Arrival { to: index, .. }
        | Event::Ack { to: index, .. }
        | Event::Refusal { to: index, .. }) = event;
        let node = &mut self.nodes[index];
        if at < node.stalled_until {
            let end = node.stalled_until;
            if matches!(event, Event::Timer(_)) && node.timer == Some(at) {
                node.timer = Some(end);
            }
            return self.enqueue(end, event);
        }
        let now = Now { mono: at, wall_ms: 0 };
        match event {
            Event::Start(at) => self.start_node(at),
            Event::Timer(at) => {
                let node = &mut self.nodes[at];
                // Skip the timer if the core has changed its deadline since it was queued.
                if node.up && node.timer == Some(self.now) {
                    node.timer = None;
                    let outputs = node.core.on_timeout(now);
                    self.apply_outputs(at, outputs);
                }
            }
            Event::Arrival { to, from, datagram, is_heartbeat } if self.nodes[to].up => {
                self.connect_nodes(to, from);
                self.connect_nodes(from, to);
                if is_heartbeat {
                    self.transmit(to, from, Event::Ack { to: from, from: to });
                }
                let from = self.nodes[from].id;
                if let Ok(outputs) = self.nodes[to].core.on_datagram(now, from, &datagram) {
                    self.apply_outputs(to, outputs);
                }
            }
            Event::Ack { to, from } if self.nodes[to].up => {
                let from = self.nodes[from].id;
                let outputs = self.nodes[to].core.on_heartbeat_acked(now, from, RTT);
                self.apply_outputs(to, outputs);
            }
            Event::Arrival { to, from, .. } if self.nodes[to].refuses_packets => {
                self.refused.insert(from);
                self.transmit(to, from, Event::Refusal { to: from, from: to });
            }
            Event::Refusal { to, from } if self.nodes[to].up => {
                let from = self.nodes[from].id;
                let outputs = self.nodes[to].core.on_evidence(now, from, Evidence::Refused);
                self.apply_outputs(to, outputs);
            }
            Event::Arrival { .. } | Event::Ack { .. } | Event::Refusal { .. } => {}
        }
    }

    fn start_node(&mut self, index: usize) {
        self.nodes[index].up = true;
        let now = Now { mono: self.now, wall_ms: 0 };
        let outputs = self.nodes[index].core.set_members(now, self.ring.clone());
        self.apply_outputs(index, outputs);
    }

    fn connect_nodes(&mut self, index: usize, with: usize) {
        if self.nodes[index].up && self.nodes[index].connected.insert(with) {
            let (now, other) = (Now { mono: self.now, wall_ms: 0 }, self.nodes[with].id);
            let outputs = self.nodes[index].core.on_connected(now, other, RTT);
            self.apply_outputs(index, outputs);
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

    fn index_of(&self, node: &NodeId) -> usize {
        self.ring.index_of(node).expect("a node speaks only of members")
    }

    fn apply_outputs(&mut self, index: usize, outputs: Outputs) {
        for LivenessEvent { node, from, to, .. } in outputs.notify {
            let counts = |state: State| usize::from(state.is_active());
            self.nodes[index].alive_count =
                self.nodes[index].alive_count + counts(to) - counts(from);
            if counts(to) != counts(from) {
                self.last_change_time = self.now;
            }
            if to == State::Down {
                let other = &self.nodes[self.index_of(&node)];
                self.false_downs += u64::from(other.up && other.side == self.nodes[index].side);
            }
        }
        let plain = outputs.send.into_iter().map(|sent| (sent, false));
        for ((to, datagram), is_heartbeat) in plain.chain(outputs.beat.map(|sent| (sent, true))) {
            self.sent.datagrams += 1;
            self.sent.bytes += datagram.len() as u64;
            let to = self.index_of(&to);
            self.transmit(index, to, Event::Arrival { to, from: index, datagram, is_heartbeat });
        }
        let node = &mut self.nodes[index];
        let next = node.core.next_deadline().map(|deadline| deadline.max(self.now));
        if next != node.timer {
            node.timer = next;
            if let Some(deadline) = next {
                self.enqueue(deadline, Event::Timer(index));
            }
        }
        self.connect_active_view(index);
    }

    /// Connects a node to the live members of its active view if that has grown, as the agent does.
    fn connect_active_view(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let view = node.core.active_view();
        if std::mem::replace(&mut node.view_size, view.members.len()) < view.members.len() {
            for peer in view.alive.clone() {
                let peer = self.index_of(&peer);
                if self.nodes[peer].up && self.nodes[peer].side == self.nodes[index].side {
                    self.connect_nodes(index, peer);
                    self.connect_nodes(peer, index);
                }
            }
        }
    }

    fn enqueue(&mut self, at: Duration, event: Event) {
        self.queue.insert((at, self.next_seq), event);
        self.next_seq += 1;
    }
}
