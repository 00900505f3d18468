//! Tests of detection times after a refused port, and of the heartbeat phase between neighbours.

use super::*;

#[test]
fn a_refused_port_makes_it_faster() {
    for seed in 0..20 {
        let mut net = Network::settled(seed, 10);
        net.kill(0);
        net.evidence(1, 0, Evidence::Refused);
        let is_down = |net: &Network| net.standing(1, 0).state == State::Down;
        assert_eq!(net.until(SECOND, is_down), Some(200 * MS));
        let Why::Refused { tried } = net.standing(1, 0).why else { panic!("it was refused") };
        assert!(tried.probes >= 5 && tried.through.len() >= 3, "{tried:?}");
    }
}

/// With an active view of four among 32 members, a random helper is rarely connected to the dead
/// node.
#[test]
fn where_a_second_member_is_refused_too_the_verdict_takes_half_that_time() {
    for (nodes, kept_max) in [(3, KEPT_MAX), (10, KEPT_MAX), (32, 4)] {
        for seed in 0..20 {
            let mut net = Network::keeping(seed, nodes, kept_max);
            net.run(20 * SECOND);
            net.refusing = true;
            net.kill(0);
            net.evidence(1, 0, Evidence::Refused);
            let is_down = |net: &Network| match nodes - 1 <= kept_max {
                true => net.survivors_say(0, State::Down),
                false => net.downs > 0,
            };
            let took = net.until(SECOND, is_down).expect("it is down");
            assert!(took <= 120 * MS, "{nodes} nodes, seed {seed}: {took:?}");
        }
    }
}

#[test]
fn a_member_that_refuses_one_node_may_stand_still_for_a_moment() {
    for seed in 0..20 {
        let mut net = Network::settled(seed, 10);
        net.broken = vec![(0, 1), (1, 0)];
        net.freeze(0);
        net.evidence(1, 0, Evidence::Refused);
        net.run(150 * MS);
        net.thaw(0);
        net.run(2 * SECOND);
        assert_eq!(net.downs, 0, "seed {seed}");
    }
}

/// A firewall may reject the hosts of one site only, so the response has to come through another
/// site.
#[test]
fn far_helpers_get_the_whole_time_although_two_members_were_refused() {
    let verdict = |helper_rtt| {
        let mut net = Network::settled(1, 3);
        let [victim, dst, src] = [0, 1, 2].map(|node| net.core(node).life);
        let message = Message::PingReq(victim, doubt::REFUSED_PROBE);
        let request = Datagram { src, incarnation: 0, dst, message, claims: Vec::new() };
        net.cut = Some(vec![1]);
        net.in_flight.clear();
        let now = net.now();
        net.core(1).overlay.measured(id(2), helper_rtt);
        drop(net.core(1).heard(now, id(2), &request.encode()).unwrap());
        net.evidence(1, 0, Evidence::Refused);
        net.until(SECOND, |net| net.standing(1, 0).state == State::Down)
    };
    assert_eq!([4 * MS, 60 * MS].map(verdict), [Some(100 * MS), Some(200 * MS)]);
}

#[test]
fn neighbours_beat_out_of_step() {
    for (nodes, seed) in [2, 3, 10].into_iter().flat_map(|n| (0..20).map(move |seed| (n, seed))) {
        let mut net = Network::settled(seed, nodes);
        net.run(60 * SECOND);
        let mut beats = BTreeMap::new();
        let end = net.mono + pace::BEAT;
        while net.step(end) {
            for sent in net.in_flight.values().filter(|it| it.bytes.first() == Some(&codec::BEAT)) {
                if sent.to == (sent.from + 1) % nodes {
                    beats.entry(sent.from).or_insert(net.mono);
                }
            }
        }
        for node in 0..nodes {
            let (own, next) = (beats[&node], beats[&((node + 1) % nodes)]);
            let apart = own.abs_diff(next).min(pace::BEAT - own.abs_diff(next));
            assert!(apart >= 130 * MS, "{nodes} nodes, seed {seed}: {apart:?}");
        }
    }
}

/// With this round-trip time, two nodes cannot both be out of phase with each other.
#[test]
fn neighbours_that_never_get_out_of_step_send_hardly_more() {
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
