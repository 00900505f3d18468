//! Tests of how a node handles a peer's report that a member is down, when the node is not
//! connected to that member.

use super::*;

/// Returns a network in which node 0 has an active view of four, and a member outside that view.
fn sparse_network() -> (Network, usize) {
    let mut net = Network::with_view_size(32, 32, ACTIVE_VIEW_MIN);
    net.run_for(11 * SECOND);
    let kept = net.detector_mut(0).active_view().clone();
    (net, (5..30).find(|node| !kept.contains(&node_id(*node))).expect("it keeps four"))
}

/// Waits for `after`, then delivers a peer's report about a member to node 0. Everything that node
/// 0 sends is dropped.
fn deliver_state_report(
    net: &mut Network,
    after: Duration,
    from: usize,
    target: usize,
    state: State,
) {
    net.broken_links = (1..32).map(|to| (0, to)).collect();
    net.run_for(after);
    let update = net.detector_mut(target).own_update().with_state(state);
    let now = net.now();
    let datagram = net.gossip_datagram(from, 0, update);
    let outputs =
        net.detector_mut(0).on_datagram(now, node_id(from), &datagram).expect("it is heard");
    net.handle_outputs(0, outputs);
}

/// A node that only relays a probe must not start its own probing when refused. If each relay asked
/// three more, all 300 nodes of a cluster would dial the dead member.
#[test]
fn refusal_triggers_probes_only_within_the_active_view() {
    let (mut net, other) = sparse_network();
    let now = net.now();
    let core = net.detector_mut(0);
    assert_eq!(core.on_evidence(now, node_id(other), Evidence::Refused).send, []);
    let kept = core.active_view().members.iter().copied().find(|node| !core.is_monitoring(*node));
    let asked = core.on_evidence(now, kept.expect("it watches two"), Evidence::Refused).send;
    assert_eq!(asked.len(), 1 + config::HELPERS);
}

#[test]
fn two_down_reports_are_accepted_without_dialing() {
    let (mut net, victim) = sparse_network();
    deliver_state_report(&mut net, Duration::ZERO, 1, victim, State::Down);
    deliver_state_report(&mut net, config::REFUTATION_MIN, 2, victim, State::Down);
    assert_eq!(net.status_seen_by(0, victim).state, State::Down);
    assert!(!net.pairs.contains(&(0, victim)));
}

#[test]
fn two_down_reports_still_allow_time_to_refute() {
    let (mut net, victim) = sparse_network();
    deliver_state_report(&mut net, Duration::ZERO, 1, victim, State::Down);
    deliver_state_report(&mut net, config::REFUTATION_MIN - MS, 2, victim, State::Down);
    assert_eq!(net.status_seen_by(0, victim).state, State::Suspect);
}

#[test]
fn single_down_report_is_verified_by_probing() {
    let (mut net, victim) = sparse_network();
    deliver_state_report(&mut net, Duration::ZERO, 1, victim, State::Down);
    deliver_state_report(&mut net, config::REFUTATION_MIN, 1, victim, State::Down);
    assert_eq!(net.status_seen_by(0, victim).state, State::Suspect);
    assert!(!net.pairs.contains(&(0, victim)));
    net.run_for(config::SECOND_DOWN_REPORT_TIMEOUT - config::REFUTATION_MIN);
    assert!(net.pairs.contains(&(0, victim)));
}

#[test]
fn refutation_cancels_an_earlier_down_report() {
    let (mut net, victim) = sparse_network();
    deliver_state_report(&mut net, Duration::ZERO, 1, victim, State::Down);
    net.detector_mut(victim).incarnation += 1;
    deliver_state_report(&mut net, MS, 3, victim, State::Suspect);
    deliver_state_report(&mut net, config::REFUTATION_MIN, 2, victim, State::Down);
    assert_eq!(net.status_seen_by(0, victim).state, State::Suspect);
}

#[test]
fn full_view_verifies_even_two_down_reports() {
    let mut net = Network::converged(33, 32);
    deliver_state_report(&mut net, Duration::ZERO, 1, 9, State::Down);
    deliver_state_report(&mut net, config::REFUTATION_MIN, 2, 9, State::Down);
    assert_eq!(net.status_seen_by(0, 9).state, State::Suspect);
}

#[test]
fn down_reports_are_ignored_after_a_recent_response() {
    let (mut net, victim) = sparse_network();
    deliver_state_report(&mut net, Duration::ZERO, 1, victim, State::Down);
    net.run_for(config::SECOND_DOWN_REPORT_TIMEOUT);
    net.detector_mut(0).on_probe_ack(node_id(victim));
    deliver_state_report(&mut net, MS, 2, victim, State::Down);
    assert_eq!(net.status_seen_by(0, victim).state, State::Suspect);
}

#[test]
fn newly_started_node_does_not_gossip_down_reports() {
    let (mut net, victim) = sparse_network();
    net.start_node(0, 2);
    deliver_state_report(&mut net, Duration::ZERO, 1, victim, State::Down);
    assert_eq!(net.status_seen_by(0, victim).state, State::Down);
    let due = net.detector_mut(0).next_deadline().expect("it has news of the peer");
    let sent = net.detector_mut(0).on_timeout(Now { mono: due, wall_ms: 0 }).send;
    let claims =
        sent.iter().flat_map(|(_, bytes)| Datagram::parse(bytes).expect("its own").updates);
    assert_eq!(claims.map(|update| update.state).collect::<Vec<_>>(), [State::Alive]);
}

#[test]
fn repeated_reports_from_one_member_have_no_effect() {
    let (mut net, victim) = sparse_network();
    (net.down_transitions, net.delay) = (0, 30 * MS);
    for _ in 0..5 {
        let down_report = net.detector_mut(victim).own_update().with_state(State::Down);
        for _ in 0..20 {
            for to in (0..31).filter(|to| *to != victim) {
                let datagram = net.gossip_datagram(31, to, down_report);
                net.transmit_packet(31, to, datagram);
            }
            net.run_for(40 * MS);
        }
    }
    assert_eq!(net.down_transitions, 0);
}
