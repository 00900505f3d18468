//! Tests of how a node handles down reports about a member outside its active view.

use super::*;

/// Returns a network in which node 0 has an active view of four, and a member outside that view.
fn sparse() -> (Network, usize) {
    let mut net = Network::keeping(32, 32, KEPT_MIN);
    net.run(11 * SECOND);
    let kept = net.core(0).kept().clone();
    (net, (5..30).find(|node| !kept.has(&id(*node))).expect("it keeps four"))
}

/// Waits for `after`, then delivers a peer's report about a member to node 0. Everything that node
/// 0 sends is dropped.
fn tell(net: &mut Network, after: Duration, from: usize, about: usize, state: State) {
    net.broken = (1..32).map(|to| (0, to)).collect();
    net.run(after);
    let claim = net.core(about).own_claim().but(state);
    let (now, news) = (net.now(), net.gossip(from, 0, claim));
    let outputs = net.core(0).heard(now, id(from), &news).expect("it is heard");
    net.take(0, outputs);
}

/// If each helper recruited three helpers of its own, all of 300 nodes would dial a dead member.
#[test]
fn only_a_node_that_keeps_a_member_asks_helpers_when_its_port_refuses() {
    let (mut net, other) = sparse();
    let (now, core) = (net.now(), net.core(0));
    assert_eq!(core.evidence(now, id(other), Evidence::Refused).send, []);
    let kept = core.kept().members.iter().copied().find(|node| !core.watches(*node));
    let asked = core.evidence(now, kept.expect("it watches two"), Evidence::Refused).send;
    assert_eq!(asked.len(), 1 + pace::HELPERS);
}

#[test]
fn a_node_believes_the_verdicts_of_two_peers_and_does_not_dial() {
    let (mut net, victim) = sparse();
    tell(&mut net, Duration::ZERO, 1, victim, State::Down);
    tell(&mut net, pace::OBJECTION, 2, victim, State::Down);
    assert_eq!(net.standing(0, victim).state, State::Down);
    assert!(!net.pairs.contains(&(0, victim)));
}

#[test]
fn two_verdicts_leave_the_member_the_time_to_object() {
    let (mut net, victim) = sparse();
    tell(&mut net, Duration::ZERO, 1, victim, State::Down);
    tell(&mut net, pace::OBJECTION - MS, 2, victim, State::Down);
    assert_eq!(net.standing(0, victim).state, State::Suspect);
}

#[test]
fn a_node_checks_the_verdict_of_one_peer_itself() {
    let (mut net, victim) = sparse();
    tell(&mut net, Duration::ZERO, 1, victim, State::Down);
    tell(&mut net, pace::OBJECTION, 1, victim, State::Down);
    assert_eq!(net.standing(0, victim).state, State::Suspect);
    assert!(!net.pairs.contains(&(0, victim)));
    net.run(pace::SECOND_VERDICT - pace::OBJECTION);
    assert!(net.pairs.contains(&(0, victim)));
}

#[test]
fn a_verdict_counts_no_more_once_the_member_has_objected() {
    let (mut net, victim) = sparse();
    tell(&mut net, Duration::ZERO, 1, victim, State::Down);
    net.core(victim).incarnation += 1;
    tell(&mut net, MS, 3, victim, State::Suspect);
    tell(&mut net, pace::OBJECTION, 2, victim, State::Down);
    assert_eq!(net.standing(0, victim).state, State::Suspect);
}

#[test]
fn a_node_that_keeps_all_members_checks_also_the_verdicts_of_two_peers() {
    let mut net = Network::settled(33, 32);
    tell(&mut net, Duration::ZERO, 1, 9, State::Down);
    tell(&mut net, pace::OBJECTION, 2, 9, State::Down);
    assert_eq!(net.standing(0, 9).state, State::Suspect);
}

#[test]
fn two_verdicts_do_not_count_against_a_member_that_has_just_answered() {
    let (mut net, victim) = sparse();
    tell(&mut net, Duration::ZERO, 1, victim, State::Down);
    net.run(pace::SECOND_VERDICT);
    net.core(0).answered(id(victim));
    tell(&mut net, MS, 2, victim, State::Down);
    assert_eq!(net.standing(0, victim).state, State::Suspect);
}

#[test]
fn a_node_that_has_just_started_does_not_second_a_verdict() {
    let (mut net, victim) = sparse();
    net.start(0, 2);
    tell(&mut net, Duration::ZERO, 1, victim, State::Down);
    assert_eq!(net.standing(0, victim).state, State::Down);
    let due = net.core(0).next_deadline().expect("it has news of the peer");
    let sent = net.core(0).expired(Now { mono: due, wall_ms: 0 }).send;
    let claims = sent.iter().flat_map(|(_, it)| Datagram::parse(it).expect("its own").claims);
    assert_eq!(claims.map(|claim| claim.state).collect::<Vec<_>>(), [State::Alive]);
}

#[test]
fn one_member_alone_puts_out_nobody_however_often_it_says_so() {
    let (mut net, victim) = sparse();
    (net.downs, net.delay) = (0, 30 * MS);
    for _ in 0..5 {
        let verdict = net.core(victim).own_claim().but(State::Down);
        for _ in 0..20 {
            for to in (0..31).filter(|to| *to != victim) {
                let news = net.gossip(31, to, verdict);
                net.transmit(31, to, news);
            }
            net.run(40 * MS);
        }
    }
    assert_eq!(net.downs, 0);
}
