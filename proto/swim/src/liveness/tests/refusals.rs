//! Tests of detection times after a refused port, and of the heartbeat phase between neighbours.

use super::*;

#[test]
fn refused_port_is_declared_down_in_200_ms() {
    for seed in 0..20 {
        let mut net = Network::converged(seed, 10);
        net.kill_node(0);
        net.report_evidence(1, 0, Evidence::Refused);
        let is_down = |net: &Network| net.status_seen_by(1, 0).state == State::Down;
        assert_eq!(net.run_until(SECOND, is_down), Some(200 * MS));
        let StateReason::Refused { tried } = net.status_seen_by(1, 0).why else {
            panic!("it was refused")
        };
        assert!(tried.probes >= 5 && tried.through.len() >= 3, "{tried:?}");
    }
}

/// Detection is twice as fast once a second node is refused too. This must also hold with only four
/// connections among 32 members, where a randomly chosen relay is rarely connected to the dead
/// node.
#[test]
fn second_refusal_halves_the_detection_time() {
    for (nodes, active_view_max) in [(3, ACTIVE_VIEW_MAX), (10, ACTIVE_VIEW_MAX), (32, 4)] {
        for seed in 0..20 {
            let mut net = Network::with_view_size(seed, nodes, active_view_max);
            net.run_for(20 * SECOND);
            net.refusing = true;
            net.kill_node(0);
            net.report_evidence(1, 0, Evidence::Refused);
            let is_down = |net: &Network| match nodes - 1 <= active_view_max {
                true => net.all_survivors_see_state(0, State::Down),
                false => net.down_transitions > 0,
            };
            let took = net.run_until(SECOND, is_down).expect("it is down");
            assert!(took <= 120 * MS, "{nodes} nodes, seed {seed}: {took:?}");
        }
    }
}

#[test]
fn single_refusal_tolerates_a_short_stall() {
    for seed in 0..20 {
        let mut net = Network::converged(seed, 10);
        net.broken_links = vec![(0, 1), (1, 0)];
        net.freeze_node(0);
        net.report_evidence(1, 0, Evidence::Refused);
        net.run_for(150 * MS);
        net.thaw_node(0);
        net.run_for(2 * SECOND);
        assert_eq!(net.down_transitions, 0, "seed {seed}");
    }
}

/// A firewall can reject connections from one site only, so a live member's response must come
/// through a relay at another site. The timeout must allow for that relay's round trip.
#[test]
fn distant_relays_get_the_full_probe_timeout() {
    let detection_time = |helper_rtt| {
        let mut net = Network::converged(1, 3);
        let [victim, dst, src] = [0, 1, 2].map(|node| net.detector_mut(node).generation);
        let message = Message::PingReq(victim, suspicion::REFUSED_PROBE);
        let request = Datagram { src, incarnation: 0, dst, message, updates: Vec::new() };
        net.partition = Some(vec![1]);
        net.in_flight.clear();
        let now = net.now();
        net.detector_mut(1).overlay.record_rtt(node_id(2), helper_rtt);
        drop(net.detector_mut(1).on_datagram(now, node_id(2), &request.encode()).unwrap());
        net.report_evidence(1, 0, Evidence::Refused);
        net.run_until(SECOND, |net| net.status_seen_by(1, 0).state == State::Down)
    };
    assert_eq!([4 * MS, 60 * MS].map(detection_time), [Some(100 * MS), Some(200 * MS)]);
}

#[test]
fn neighbours_send_heartbeats_out_of_phase() {
    for (nodes, seed) in [2, 3, 10].into_iter().flat_map(|n| (0..20).map(move |seed| (n, seed))) {
        let mut net = Network::converged(seed, nodes);
        net.run_for(60 * SECOND);
        let mut heartbeats = BTreeMap::new();
        let end = net.mono + config::HEARTBEAT_INTERVAL;
        while net.process_next_event(end) {
            for sent in
                net.in_flight.values().filter(|sent| sent.bytes.first() == Some(&codec::HEARTBEAT))
            {
                if sent.to == (sent.from + 1) % nodes {
                    heartbeats.entry(sent.from).or_insert(net.mono);
                }
            }
        }
        for node in 0..nodes {
            let own = heartbeats[&node];
            let next = heartbeats[&((node + 1) % nodes)];
            let apart = own.abs_diff(next).min(config::HEARTBEAT_INTERVAL - own.abs_diff(next));
            assert!(apart >= 130 * MS, "{nodes} nodes, seed {seed}: {apart:?}");
        }
    }
}

/// With a one-way delay of 213 ms, two nodes can never both get their heartbeats out of phase, so
/// they keep shifting them. The rate limit must keep the extra traffic small.
#[test]
fn endless_phase_shifts_add_little_traffic() {
    let sent = |delay| {
        let mut net = Network::new(1, 2);
        net.delay = delay;
        net.run_for(100 * SECOND);
        net.sent_count = 0;
        net.run_for(600 * SECOND);
        net.sent_count
    };
    let near = sent(Duration::ZERO);
    let far = sent(213 * MS);
    assert!(far <= near + near / 20, "{far} against {near}");
}
