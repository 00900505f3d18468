//! Tests of a single detector among hundreds of members, during a staggered start and after a
//! failure.

use super::*;
use crate::liveness::codec::FeedRequest;

const MEMBERS: u16 = 300;

fn member_id(number: u16) -> NodeId {
    let mut id = [0; 32];
    id[..2].copy_from_slice(&number.to_be_bytes());
    NodeId(id)
}

/// The failure detector of member 0 running on its own, with a log of the messages that it sent. No
/// simulated peer responds to them.
struct SingleDetector {
    core: Liveness,
    now: Now,
    sent: Vec<(Duration, NodeId, Message)>,
}

impl SingleDetector {
    fn new() -> Self {
        Self::with_members(MEMBERS)
    }

    fn with_members(members: u16) -> Self {
        let core = Liveness::new(member_id(0), 1, ACTIVE_VIEW_MAX, StdRng::seed_from_u64(1));
        let mut starting =
            Self { core, now: Now { mono: Duration::ZERO, wall_ms: 0 }, sent: Vec::new() };
        starting.set_roster(members);
        starting
    }

    fn set_roster(&mut self, members: u16) {
        let outputs = self.core.set_members(self.now, (0..members).map(member_id).collect());
        self.record_outputs(outputs);
    }

    fn record_outputs(&mut self, outputs: Outputs) {
        let parse = |(to, bytes): (_, Vec<u8>)| Some((to, Datagram::parse(&bytes).ok()?.message));
        let sent = outputs.send.into_iter().filter_map(parse);
        self.sent.extend(sent.map(|(to, message)| (self.now.mono, to, message)));
    }

    fn run_for(&mut self, time: Duration) {
        let end = self.now.mono + time;
        while let Some(due) = self.core.next_deadline().filter(|due| *due <= end) {
            self.now.mono = self.now.mono.max(due);
            let outputs = self.core.on_timeout(self.now);
            self.record_outputs(outputs);
        }
        self.now.mono = end;
    }

    /// Delivers an empty message from member `number`. `boot` identifies the run of its agent, so a
    /// new value simulates a restart.
    fn receive_empty_message(&mut self, number: u16, boot: u64) {
        self.receive_message(number, boot, Message::Feed, Vec::new());
    }

    fn receive_message(
        &mut self,
        number: u16,
        boot: u64,
        message: Message,
        updates: Vec<MemberUpdate>,
    ) {
        let src = Generation { node: member_id(number), boot, renewal: 0 };
        let dst = self.core.generation;
        let bytes = Datagram { src, incarnation: 0, dst, message, updates }.encode();
        let outputs = self.core.on_datagram(self.now, src.node, &bytes).expect("it is a member");
        self.record_outputs(outputs);
    }

    /// Starts these members, with a pause after each.
    fn start_members(&mut self, numbers: impl Iterator<Item = u16>, pause: Duration) {
        for number in numbers {
            self.receive_empty_message(number, 1);
            self.run_for(pause);
        }
    }

    /// Returns a detector that has seen all `members`, and a member outside its active view.
    fn converged(members: u16) -> (Self, NodeId) {
        let mut starting = Self::new();
        starting.set_roster(members);
        starting.start_members(1..members, Duration::ZERO);
        starting.run_for(SECOND);
        starting.core.overlay.set_starting(false);
        starting.core.overlay.refresh();
        starting.sent.clear();
        let other =
            (members / 2..).map(member_id).find(|node| !starting.core.active_view().contains(node));
        (starting, other.expect("it keeps few"))
    }

    /// Delivers a report from member `number` that `node` is down.
    fn receive_down_report(&mut self, number: u16, node: NodeId) {
        let down_report =
            self.core.known_update(&node).expect("it was met").with_state(State::Down);
        self.receive_message(number, 1, Message::Gossip, vec![down_report]);
    }

    fn never_seen_count(&self) -> usize {
        self.core.statuses().filter(|(_, status)| status.why == StateReason::NeverHeard).count()
    }

    fn gossip_send_times(&self) -> BTreeSet<Duration> {
        let news = self.sent.iter().filter(|(.., message)| *message == Message::Gossip);
        news.map(|(at, ..)| *at).collect()
    }
}

#[test]
fn timeouts_are_extended_only_while_others_start() {
    let mut node = SingleDetector::new();
    node.start_members(1..=20, SECOND);
    assert_eq!((node.core.local_health_multiplier(), node.never_seen_count()), (9, 0));
    node.run_for(9 * SECOND);
    assert_eq!((node.core.local_health_multiplier(), node.never_seen_count()), (1, 279));
}

#[test]
fn extended_timeouts_do_not_slow_table_requests() {
    let mut node = SingleDetector::new();
    node.start_members(1..=8, SECOND);
    let requests =
        node.sent.iter().filter(|(.., message)| *message == Message::Announce(FeedRequest::All));
    let times: Vec<Duration> = requests.map(|(at, ..)| *at).collect();
    assert_eq!([times[1] - times[0], times[2] - times[1]], [2 * SECOND, 4 * SECOND]);
}

#[test]
fn startup_slowdown_is_limited_in_time() {
    let mut node = SingleDetector::new();
    node.start_members(1..=70, SECOND);
    assert_eq!((node.core.local_health_multiplier(), node.never_seen_count()), (1, 229));
}

#[test]
fn later_joins_do_not_prolong_startup_slowdown() {
    let mut node = SingleDetector::new();
    node.start_members(1..MEMBERS, Duration::ZERO);
    node.run_for(4 * SECOND);
    for number in MEMBERS..MEMBERS + 3 {
        node.set_roster(number + 2);
        node.start_members(number..=number, SECOND);
    }
    assert_eq!(node.core.local_health_multiplier(), 1);
}

#[test]
fn slow_node_tries_active_view_before_whole_roster() {
    let mut node = SingleDetector::new();
    let others = |node: &SingleDetector| {
        node.sent.iter().any(|(_, to, _)| !node.core.active_view().contains(to))
    };
    node.run_for(3 * SECOND);
    assert!(!others(&node));
    node.run_for(3 * SECOND);
    assert!(others(&node));
}

#[test]
fn first_sightings_are_batched_but_other_updates_are_not() {
    let mut node = SingleDetector::new();
    node.start_members(1..=41, 50 * MS);
    assert_eq!(node.gossip_send_times().len(), 11);
    node.sent.clear();
    node.start_members(42..=42, 10 * MS);
    node.receive_empty_message(2, 2);
    node.run_for(MS);
    assert_eq!(node.gossip_send_times().len(), 1, "a restart is gossiped at once");
}

#[test]
fn remaining_unseen_members_are_queried_by_id() {
    let mut node = SingleDetector::new();
    node.start_members(1..200, Duration::ZERO);
    node.run_for(2 * SECOND);
    let mut named = BTreeSet::new();
    for (.., message) in &node.sent {
        if let Message::Announce(FeedRequest::These(nodes)) = message {
            named.extend(nodes.iter().copied());
        }
    }
    assert_eq!(named, (200..MEMBERS).map(member_id).collect());
}

/// With 3,000 members, news of a failure that is sent to only eight peers stops spreading, and half
/// of the nodes dial the dead agent to check. Large clusters therefore send it to all connected
/// peers.
#[test]
fn large_cluster_sends_down_update_to_whole_view() {
    let fanouts = |members| {
        let (mut node, victim) = SingleDetector::converged(members);
        node.receive_down_report(1, victim);
        node.run_for(config::SECOND_DOWN_REPORT_TIMEOUT - MS);
        node.sent.clear();
        node.receive_down_report(2, victim);
        let kept = node.core.active_view().alive.len();
        let rounds = [Duration::ZERO, config::GOSSIP_INTERVAL].map(|time| {
            node.run_for(time);
            node.sent.drain(..).filter(|(.., message)| *message == Message::Gossip).count()
        });
        (rounds, kept)
    };
    assert_eq!(fanouts(400).0, [config::FANOUT_OF_FEW; 2]);
    let (rounds, kept) = fanouts(401);
    assert!(kept > config::FANOUT_OF_FEW && rounds == [kept, config::FANOUT_OF_FEW], "{rounds:?}");
}

#[test]
fn huge_cluster_probes_before_report_is_repeated() {
    let tries = |members| {
        let (mut node, victim) = SingleDetector::converged(members);
        node.receive_down_report(1, victim);
        node.run_for(config::GOSSIP_INTERVAL - MS);
        node.sent.iter().any(|(_, to, _)| *to == victim)
    };
    assert_eq!([3_000, 3_001].map(tries), [false, true]);
}

/// The few members of the startup view may all be down.
#[test]
fn every_member_is_contacted_before_it_counts_as_never_seen() {
    let mut node = SingleDetector::with_members(48);
    node.start_members(1..=1, SECOND);
    let contacted =
        |node: &SingleDetector| BTreeSet::from_iter(node.sent.iter().map(|(_, to, _)| *to)).len();
    assert!(contacted(&node) <= 6);
    node.run_for(SECOND / 2);
    assert_eq!((contacted(&node), node.never_seen_count()), (47, 0));
}

/// Both the startup view and the timeout for unseen members shrink as the local health recovers.
#[test]
fn unseen_members_get_time_to_respond_after_the_view_is_extended() {
    let mut node = SingleDetector::with_members(90);
    node.start_members(1..=1, Duration::ZERO);
    while node.core.overlay.is_starting() {
        node.run_for(10 * MS);
    }
    node.run_for(1_400 * MS);
    assert_eq!(node.never_seen_count(), 0);
    node.run_for(9 * SECOND);
    assert_eq!(node.never_seen_count(), 88);
}

#[test]
fn startup_view_lasts_while_nodes_join_and_all_are_seen() {
    for is_one_dead in [false, true] {
        let mut net = Network::new(7, 20);
        if is_one_dead {
            net.kill_node(5);
            net.in_flight.clear();
        }
        for node in 20..28 {
            net.run_for(SECOND);
            net.detectors.push(None);
            for member in (0..node).filter(|member| !is_one_dead || *member != 5) {
                let now = net.now();
                let outputs =
                    net.detector_mut(member).set_members(now, (0..=node).map(node_id).collect());
                net.handle_outputs(member, outputs);
            }
            net.start_node(node, 1);
        }
        assert_eq!(net.detector_mut(0).overlay.is_starting(), !is_one_dead);
        assert_eq!(net.status_seen_by(0, 5).state == State::Down, is_one_dead);
        net.run_for(config::JOIN_GAP + SECOND);
        assert_eq!(net.detector_mut(0).active_view().alive.len(), 27 - usize::from(is_one_dead));
    }
}
