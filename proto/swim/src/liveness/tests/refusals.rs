//! Tests of detection times after a refused port, and of the heartbeat phase between neighbours.

use super::*;

#[test]
fn refused_port_is_declared_down_in_200_ms() {
    for seed in 0..20 {
        let mut net = Network::converged(seed, 10);
        net.kill(0);
        net.report_evidence(1, 0, Evidence::Refused);
        let is_down = |net: &Network| net.status(1, 0).state == State::Down;
        assert_eq!(net.run_until(SECOND, is_down), Some(200 * MS));
        let StateReason::Refused { tried } = net.status(1, 0).why else { panic!("it was refused") };
        assert!(tried.probes >= 5 && tried.through.len() >= 3, "{tried:?}");
    }
}

/// Detection is twice as fast once a second node is refused too. This must also hold with only four
/// connections among 32 members, where a randomly chosen relay is rarely connected to the dead
/// node.
#[test]
fn second_refusal_halves_the_detection_time() {
    for (nodes, kept_max) in [(3, ACTIVE_VIEW_MAX), (10, ACTIVE_VIEW_MAX), (32, 4)] {
        for seed in 0..20 {
            let mut net = Network::with_view_size(seed, nodes, kept_max);
            net.run(20 * SECOND);
            net.refusing = true;
            net.kill(0);
            net.report_evidence(1, 0, Evidence::Refused);
            let is_down = |net: &Network| match nodes - 1 <= kept_max {
                true => net.survivors_see(0, State::Down),
                false => net.downs > 0,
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
        net.broken = vec![(0, 1), (1, 0)];
        net.freeze(0);
        net.report_evidence(1, 0, Evidence::Refused);
        net.run(150 * MS);
        net.thaw(0);
        net.run(2 * SECOND);
        assert_eq!(net.downs, 0, "seed {seed}");
    }
}

/// A firewall can reject connections from one site only, so a live member's response must come
/// through a relay at another site. The timeout must allow for that relay's round trip.
#[test]
fn distant_helpers_get_the_full_timeout() {
    let verdict = |helper_rtt| {
        let mut net = Network::converged(1, 3);
        let [victim, dst, src] = [0, 1, 2].map(|node| net.core(node).generation);
        let message = Message::PingReq(victim, suspicion::REFUSED_PROBE);
        let request = Datagram { src, incarnation: 0, dst, message, updates: Vec::new() };
        net.partition = Some(vec![1]);
        net.in_flight.clear();
        let now = net.now();
        net.core(1).overlay.record_rtt(id(2), helper_rtt);
        drop(net.core(1).on_datagram(now, id(2), &request.encode()).unwrap());
        net.report_evidence(1, 0, Evidence::Refused);
        net.run_until(SECOND, |net| net.status(1, 0).state == State::Down)
    };
    assert_eq!([4 * MS, 60 * MS].map(verdict), [Some(100 * MS), Some(200 * MS)]);
}

#[test]
fn neighbours_send_heartbeats_out_of_phase() {
    for (nodes, seed) in [2, 3, 10].into_iter().flat_map(|n| (0..20).map(move |seed| (n, seed))) {
        let mut net = Network::converged(seed, nodes);
        net.run(60 * SECOND);
        let mut heartbeats = BTreeMap::new();
        let end = net.mono + config::HEARTBEAT_INTERVAL;
        while net.step(end) {
            for sent in
                net.in_flight.values().filter(|it| it.bytes.first() == Some(&codec::HEARTBEAT))
            {
                if sent.to == (sent.from + 1) % nodes {
                    heartbeats.entry(sent.from).or_insert(net.mono);
                }
            }
        }
        for node in 0..nodes {
            let (own, next) = (heartbeats[&node], heartbeats[&((node + 1) % nodes)]);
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
        net.run(100 * SECOND);
        net.sent = 0;
        net.run(600 * SECOND);
        net.sent
    };
    let (near, far) = (sent(Duration::ZERO), sent(213 * MS));
    assert!(far <= near + near / 20, "{far} against {near}");
}
