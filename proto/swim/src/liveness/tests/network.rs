//! A simulated network of failure detectors, without sockets.

use std::sync::LazyLock;

use peerage_types::identity::Keypair;

use super::*;

/// Maximum number of nodes in a network.
const NODES_MAX: u8 = 32;

/// The nodes' keys, sorted by node ID.
static KEYS: LazyLock<Vec<(NodeId, Keypair)>> = LazyLock::new(|| {
    let keys = (0..NODES_MAX).map(|n| Keypair::from_seed([n; 32]));
    let mut keys: Vec<_> = keys.map(|key| (key.node_id(), key)).collect();
    keys.sort_by_key(|(id, _)| *id);
    keys
});

pub(super) fn node_key(node: usize) -> &'static Keypair {
    &KEYS[node].1
}

pub(super) fn node_id(node: usize) -> NodeId {
    KEYS[node].0
}

pub(super) struct InFlight {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) bytes: Vec<u8>,
}

/// The detectors and the datagrams in flight between them.
pub(super) struct Network {
    pub(super) detectors: Vec<Option<Liveness>>,
    pub(super) frozen: BTreeSet<usize>,
    pub(super) mono: Duration,
    pub(super) in_flight: BTreeMap<(Duration, u64), InFlight>,
    pub(super) seq: u64,
    pub(super) rng: StdRng,
    pub(super) delay: Duration,
    pub(super) loss_percent: u32,
    /// The nodes on one side of a partition.
    pub(super) partition: Option<Vec<usize>>,
    /// Whether the hosts of killed nodes refuse packets.
    pub(super) refusing: bool,
    /// Broken one-way links, as `(from, to)`.
    pub(super) broken_links: Vec<(usize, usize)>,
    pub(super) events: Vec<(Duration, usize, LivenessEvent)>,
    /// The number of transitions to down, on all nodes.
    pub(super) down_transitions: usize,
    pub(super) sent_count: usize,
    pub(super) active_view_max: usize,
    /// A node that receives only heartbeats and probes.
    pub(super) drops_gossip_to: Option<usize>,
    /// All `(from, to)` pairs that have sent a datagram.
    pub(super) pairs: BTreeSet<(usize, usize)>,
    /// All `(observer, peer)` pairs in which the observer found that the peer's replica differs.
    pub(super) differing: BTreeSet<(usize, NodeId)>,
}

impl Network {
    pub(super) fn new(seed: u64, nodes: usize) -> Self {
        Self::with_view_size(seed, nodes, ACTIVE_VIEW_MAX)
    }

    pub(super) fn with_view_size(seed: u64, nodes: usize, active_view_max: usize) -> Self {
        let mut net = Self {
            detectors: (0..nodes).map(|_| None).collect(),
            frozen: BTreeSet::new(),
            mono: SECOND,
            in_flight: BTreeMap::new(),
            seq: 0,
            rng: StdRng::seed_from_u64(seed),
            delay: Duration::ZERO,
            loss_percent: 0,
            partition: None,
            refusing: false,
            broken_links: Vec::new(),
            events: Vec::new(),
            down_transitions: 0,
            sent_count: 0,
            active_view_max,
            drops_gossip_to: None,
            pairs: BTreeSet::new(),
            differing: BTreeSet::new(),
        };
        for node in 0..nodes {
            net.start_node(node, 1);
        }
        net
    }

    /// Returns a network in which all nodes see each other as alive.
    pub(super) fn converged(seed: u64, nodes: usize) -> Self {
        let mut net = Self::new(seed, nodes);
        net.run_for(3 * SECOND);
        net.assert_all_in_state(State::Alive);
        // The agent connects to its whole active view, which measures the round trips.
        for core in net.detectors.iter_mut().flatten() {
            for node in core.active_view().members.clone() {
                core.overlay.record_rtt(node, 4 * MS);
            }
        }
        net.down_transitions = 0;
        net
    }

    pub(super) fn now(&self) -> Now {
        Now { mono: self.mono, wall_ms: self.mono.as_millis() as u64 }
    }

    pub(super) fn detector_mut(&mut self, node: usize) -> &mut Liveness {
        self.detectors[node].as_mut().expect("it runs")
    }

    pub(super) fn start_node(&mut self, node: usize, boot: u64) {
        let rng = StdRng::seed_from_u64(self.rng.random());
        self.detectors[node] = Some(Liveness::new(node_id(node), boot, self.active_view_max, rng));
        let members: Ring = (0..self.detectors.len()).map(node_id).collect();
        let now = self.now();
        let outputs = self.detector_mut(node).set_members(now, members);
        self.handle_outputs(node, outputs);
    }

    /// Builds a gossip datagram with one update.
    pub(super) fn gossip_datagram(
        &mut self,
        from: usize,
        to: usize,
        update: MemberUpdate,
    ) -> Vec<u8> {
        let src = self.detector_mut(from).generation;
        let dst = self.detector_mut(to).generation;
        Datagram { src, incarnation: 0, dst, message: Message::Gossip, updates: vec![update] }
            .encode()
    }

    pub(super) fn kill_node(&mut self, node: usize) {
        self.detectors[node] = None;
    }

    /// Gives the observing node evidence that the target node has failed.
    pub(super) fn report_evidence(&mut self, observer: usize, target: usize, evidence: Evidence) {
        let now = self.now();
        if let Some(core) = self.detectors[observer].as_mut() {
            let outputs = core.on_evidence(now, node_id(target), evidence);
            self.handle_outputs(observer, outputs);
        }
    }

    pub(super) fn freeze_node(&mut self, node: usize) {
        self.frozen.insert(node);
    }

    pub(super) fn thaw_node(&mut self, node: usize) {
        self.frozen.remove(&node);
    }

    pub(super) fn handle_outputs(&mut self, from: usize, outputs: Outputs) {
        for event in outputs.notify {
            if event.to == State::Down && event.from != State::Down {
                self.down_transitions += 1;
            }
            self.events.push((self.mono, from, event));
        }
        self.differing.extend(outputs.differs.map(|other| (from, other)));
        for (to, bytes) in outputs.send.into_iter().chain(outputs.beat) {
            assert!(bytes.len() <= DATAGRAM_MAX);
            self.sent_count += 1;
            let to = (0..self.detectors.len()).find(|node| node_id(*node) == to).expect("a member");
            self.pairs.insert((from, to));
            let is_probe =
                |datagram: Datagram| matches!(datagram.message, Message::Ping(_) | Message::Ack(_));
            let is_news =
                bytes[0] != codec::HEARTBEAT && !Datagram::parse(&bytes).is_ok_and(is_probe);
            if !(self.drops_gossip_to == Some(to) && is_news) {
                self.transmit_packet(from, to, bytes);
            }
        }
    }

    /// Puts a packet in flight, unless it is lost. An empty packet models the transport's
    /// acknowledgement of a heartbeat.
    pub(super) fn transmit_packet(&mut self, from: usize, to: usize, bytes: Vec<u8>) {
        let side = |node| self.partition.as_ref().is_some_and(|cut| cut.contains(&node));
        let lost = self.rng.random_range(0..100) < self.loss_percent
            || side(from) != side(to)
            || self.broken_links.contains(&(from, to));
        if !lost {
            let latency = self.delay + MS * self.rng.random_range(1..4u32);
            self.seq += 1;
            self.in_flight.insert((self.mono + latency, self.seq), InFlight { from, to, bytes });
        }
    }

    pub(super) fn pop_next_datagram(&mut self) -> Option<InFlight> {
        let ((at, _), datagram) = self.in_flight.pop_first()?;
        self.mono = self.mono.max(at);
        Some(datagram)
    }

    /// Processes the next event if it is due by `end`. Returns whether there was one.
    pub(super) fn process_next_event(&mut self, end: Duration) -> bool {
        let frozen = |node: &usize| self.frozen.contains(node);
        let datagram = self
            .in_flight
            .iter()
            .find(|(_, datagram)| !frozen(&datagram.to))
            .map(|(key, _)| (key.0.max(self.mono), *key));
        let alarm = (0..self.detectors.len())
            .filter(|node| !frozen(node))
            .filter_map(|node| Some((self.detectors[node].as_ref()?.next_deadline()?, node)))
            .min();
        let alarm_first = match (&datagram, &alarm) {
            (Some((at, _)), Some((due, _))) => due < at,
            (None, Some(_)) => true,
            _ => false,
        };
        if alarm_first {
            let (due, node) = alarm.expect("it is first");
            if due > end {
                return false;
            }
            self.mono = self.mono.max(due);
            let now = self.now();
            let outputs = self.detector_mut(node).on_timeout(now);
            self.handle_outputs(node, outputs);
            return true;
        }
        let Some((at, key)) = datagram.filter(|(at, _)| *at <= end) else { return false };
        self.mono = at;
        let datagram = self.in_flight.remove(&key).expect("it was found");
        let now = self.now();
        if self.refusing && self.detectors[datagram.to].is_none() {
            self.report_evidence(datagram.from, datagram.to, Evidence::Refused);
        }
        let InFlight { from, to, bytes } = datagram;
        let rtt = 2 * self.delay + 4 * MS;
        let Some(core) = self.detectors[to].as_mut() else { return true };
        core.overlay.record_rtt(node_id(from), rtt);
        let outputs = match bytes.is_empty() {
            true => Ok(core.on_heartbeat_acked(now, node_id(from), rtt)),
            false => core.on_datagram(now, node_id(from), &bytes),
        };
        if bytes.first() == Some(&codec::HEARTBEAT) {
            self.transmit_packet(to, from, Vec::new());
        }
        outputs.into_iter().for_each(|outputs| self.handle_outputs(to, outputs));
        true
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        let end = self.mono + time;
        while self.process_next_event(end) {}
        self.mono = end;
    }

    /// Runs until the condition is true and returns the elapsed time. Returns `None` if the timeout
    /// expires first.
    pub(super) fn run_until(
        &mut self,
        timeout: Duration,
        condition: impl Fn(&Self) -> bool,
    ) -> Option<Duration> {
        let start = self.mono;
        while self.mono < start + timeout {
            if condition(self) {
                return Some(self.mono - start);
            }
            self.run_for(10 * MS);
        }
        None
    }

    pub(super) fn status_seen_by(&self, observer: usize, target: usize) -> MemberStatus {
        let core = self.detectors[observer].as_ref().expect("it runs");
        core.statuses().find(|(node, _)| *node == node_id(target)).expect("a member").1
    }

    pub(super) fn all_survivors_see_state(&self, target: usize, state: State) -> bool {
        (0..self.detectors.len())
            .filter(|node| *node != target && self.detectors[*node].is_some())
            .all(|node| self.status_seen_by(node, target).state == state)
    }

    pub(super) fn all_in_state(&self, state: State) -> bool {
        self.detectors.iter().flatten().all(|core| core.statuses().all(|(_, s)| s.state == state))
    }

    #[track_caller]
    pub(super) fn assert_all_in_state(&self, state: State) {
        for (node, core) in self.detectors.iter().enumerate() {
            for (other, status) in core.iter().flat_map(Liveness::statuses) {
                assert_eq!(status.state, state, "{node} on {other:?}: {}", status.why);
            }
        }
    }
}
