//! Seeded simulations of the failure detector under packet loss, crashes, stalls and partitions.

mod network;
mod refusals;
mod starting;
mod verdicts;

use std::collections::BTreeSet;

use proptest::prelude::*;
use rand::{RngExt, SeedableRng};

use self::network::{Network, node_id, node_key};
use super::identity::BOOT_MAX_IN_1970;
use super::*;
use crate::overlay::{ACTIVE_VIEW_MAX, ACTIVE_VIEW_MIN};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

#[test]
fn all_members_are_alive_soon_after_cold_start() {
    for nodes in [2, 5, 32] {
        let mut net = Network::new(1, nodes);
        net.run_for(2 * SECOND);
        net.assert_all_in_state(State::Alive);
    }
}

/// Returns the median and worst time until all nodes detect a crash, over 40 seeds. If `refusing`
/// is set, the killed node's host stays up and refuses packets.
fn detection_times(nodes: usize, refusing: bool) -> (Duration, Duration) {
    let mut times = Vec::new();
    for seed in 0..40_u32 {
        let mut net = Network::converged(seed.into(), nodes);
        // Let the neighbours' heartbeats get out of phase, then vary the moment of the crash between two.
        net.run_for(20 * SECOND + seed * 37 * MS);
        net.refusing = refusing;
        net.kill_node(0);
        let took = net.run_until(6 * SECOND, |net| net.all_survivors_see_state(0, State::Down));
        times.push(took.expect("down on all"));
    }
    times.sort_unstable();
    println!("{nodes} nodes: median {:?}, worst {:?}", times[20], times[39]);
    (times[20], times[39])
}

#[test]
fn crash_is_detected_by_all_in_time() {
    for nodes in [3, 5, 10, 32] {
        let (median, worst) = detection_times(nodes, false);
        assert!(median <= 1_600 * MS, "{nodes} nodes: median {median:?}");
        assert!(worst <= 2_100 * MS, "{nodes} nodes: worst {worst:?}");
    }
}

#[test]
fn adjacent_crashes_are_both_detected_in_time() {
    for seed in 0..20 {
        let mut net = Network::converged(seed, 32);
        net.run_for(u32::try_from(seed).expect("small") * 17 * MS);
        net.kill_node(7);
        net.kill_node(8);
        let both = |net: &Network| {
            net.all_survivors_see_state(7, State::Down)
                && net.all_survivors_see_state(8, State::Down)
        };
        let took = net.run_until(6 * SECOND, both).expect("down on all");
        assert!(took <= 3_000 * MS, "seed {seed}: {took:?}");
    }
}

#[test]
fn refused_port_speeds_up_detection() {
    for nodes in [3, 10, 32] {
        let (median, worst) = detection_times(nodes, true);
        assert!(median <= 350 * MS, "{nodes} nodes: median {median:?}");
        assert!(worst <= 2_000 * MS, "{nodes} nodes: worst {worst:?}");
    }
}

#[test]
fn node_that_was_refused_accepts_first_down_report() {
    for seed in 0..20 {
        let mut net = Network::converged(seed, 10);
        net.run_for(10 * SECOND);
        net.kill_node(0);
        net.report_evidence(1, 0, Evidence::Refused);
        net.run_for(180 * MS);
        (2..10).for_each(|node| net.report_evidence(node, 0, Evidence::Refused));
        let took = net
            .run_until(SECOND, |net| net.all_survivors_see_state(0, State::Down))
            .expect("down on all");
        assert!(took <= 150 * MS, "seed {seed}: {took:?}");
    }
}

#[test]
fn quickly_restarted_agent_is_not_declared_down() {
    for seed in 0..100 {
        let mut net = Network::converged(seed, 10);
        net.refusing = true;
        net.kill_node(0);
        net.run_for(80 * MS);
        net.start_node(0, 2);
        net.run_for(2 * SECOND);
        assert_eq!(net.down_transitions, 0, "seed {seed}");
        net.assert_all_in_state(State::Alive);
    }
}

#[test]
fn false_evidence_causes_no_state_change() {
    let mut net = Network::converged(3, 5);
    net.events.clear();
    for round in 0..40 {
        for node in 1..5 {
            let evidence = if round % 2 == 0 { Evidence::Refused } else { Evidence::Unreachable };
            net.report_evidence(node, 0, evidence);
        }
        net.run_for(SECOND);
        assert!(net.events.is_empty(), "{:?}", net.events);
    }
}

#[test]
fn false_evidence_under_loss_declares_no_node_down() {
    for seed in 0..5 {
        let mut net = Network::converged(seed, 10);
        net.loss_percent = 10;
        for _ in 0..60 {
            for node in 1..10 {
                net.report_evidence(node, 0, Evidence::Refused);
            }
            net.run_for(SECOND);
        }
        assert_eq!(net.down_transitions, 0, "seed {seed}");
    }
}

#[test]
fn rejecting_firewall_does_not_cause_flapping() {
    let mut net = Network::converged(21, 5);
    net.broken_links = vec![(0, 1), (1, 0)];
    net.run_for(3 * SECOND);
    net.events.clear();
    for _ in 0..60 {
        net.report_evidence(0, 1, Evidence::Refused);
        net.report_evidence(1, 0, Evidence::Refused);
        net.run_for(SECOND);
    }
    assert_eq!(net.down_transitions, 0);
    assert!(net.events.len() <= 10, "{:?}", net.events);
    assert!(net.status_seen_by(0, 1).through.is_some());
}

#[test]
fn crash_after_false_evidence_is_detected() {
    let mut net = Network::converged(22, 5);
    net.report_evidence(1, 0, Evidence::Refused);
    net.run_for(SECOND);
    net.assert_all_in_state(State::Alive);
    net.kill_node(0);
    net.run_until(3 * SECOND, |net| net.all_survivors_see_state(0, State::Down))
        .expect("down on all");
}

#[test]
fn leave_is_seen_immediately() {
    let mut net = Network::converged(4, 10);
    let now = net.now();
    let outputs = net.detector_mut(0).leave(now, node_key(0));
    net.handle_outputs(0, outputs);
    assert_eq!(net.detector_mut(0).next_deadline(), None);
    net.kill_node(0);
    net.run_for(50 * MS);
    assert!(net.all_survivors_see_state(0, State::Left));
    assert_eq!(net.status_seen_by(1, 0).why, StateReason::Goodbye);
    // Stale gossip must not make the departed node appear alive again.
    net.run_for(10 * SECOND);
    assert!(net.all_survivors_see_state(0, State::Left));
}

/// A member must not be able to make live nodes appear to have left.
#[test]
fn forged_leave_is_rejected() {
    let mut net = Network::converged(23, 5);
    let now = net.now();
    let victim = net.detector_mut(1).own_update();
    for to in [0, 3, 4] {
        let datagram = net.gossip_datagram(2, to, victim.with_state(State::Left));
        let outputs = net
            .detector_mut(to)
            .on_datagram(now, node_id(2), &datagram)
            .expect("it is well-formed");
        net.handle_outputs(to, outputs);
        let forged = leave::LeaveMessage::sign(victim.generation, node_key(2)).encode();
        assert_eq!(
            net.detector_mut(to).on_datagram(now, node_id(2), &forged),
            Err(LivenessError::Unsigned)
        );
    }
    net.run_for(5 * SECOND);
    net.assert_all_in_state(State::Alive);
    assert!(net.events.iter().all(|(_, _, event)| event.to != State::Left));
}

/// A member keeps reporting a live node as down, while the victim repeatedly stalls for 0.4 s, as
/// if overloaded by that member's traffic.
#[test]
fn false_down_reports_do_not_take_a_node_down() {
    let mut net = Network::converged(25, 5);
    net.events.clear();
    for round in 0..200 {
        match round % 16 {
            0 => net.freeze_node(1),
            8 => net.thaw_node(1),
            _ => {}
        }
        let victim = net.detector_mut(1).own_update();
        for to in [0, 3, 4] {
            let now = net.now();
            let datagram = net.gossip_datagram(2, to, victim.with_state(State::Down));
            let outputs = net
                .detector_mut(to)
                .on_datagram(now, node_id(2), &datagram)
                .expect("it is well-formed");
            net.handle_outputs(to, outputs);
        }
        net.run_for(50 * MS);
    }
    net.thaw_node(1);
    net.run_for(SECOND);
    net.assert_all_in_state(State::Alive);
    assert_eq!(net.down_transitions, 0);
}

#[test]
fn forged_generation_cannot_keep_a_node_down() {
    let latest = |net: &Network| BOOT_MAX_IN_1970 + net.now().wall_ms;
    let boots: [&dyn Fn(&Network) -> u64; 4] =
        [&|_| 1, &latest, &|_| (u64::MAX >> 1) - 1, &|_| u64::MAX];
    for (boot, renewal) in boots.iter().flat_map(|boot| [(boot, u32::MAX - 1), (boot, u32::MAX)]) {
        let mut net = Network::converged(26, 5);
        let generation = Generation { node: node_id(1), boot: boot(&net), renewal };
        for to in [0, 1, 3, 4] {
            let datagram = net.gossip_datagram(
                2,
                to,
                MemberUpdate { generation, incarnation: 0, state: State::Down },
            );
            let now = net.now();
            let outputs = net
                .detector_mut(to)
                .on_datagram(now, node_id(2), &datagram)
                .expect("it is well-formed");
            net.handle_outputs(to, outputs);
        }
        net.run_for(5 * SECOND);
        assert_eq!(net.down_transitions, 0, "{generation:?}");

        net.kill_node(1);
        net.run_until(5 * SECOND, |net| net.all_survivors_see_state(1, State::Down))
            .expect("down on all");
        net.start_node(1, 2);
        assert!(
            net.run_until(3 * SECOND, |net| net.all_in_state(State::Alive)).is_some(),
            "{generation:?}"
        );
    }
}

/// The leaving node can reach only one member directly, so the others must learn of the leave
/// through forwarding.
#[test]
fn leave_is_forwarded_to_unreached_members() {
    let mut net = Network::converged(24, 10);
    net.broken_links = (2..10).map(|node| (0, node)).collect();
    let now = net.now();
    let outputs = net.detector_mut(0).leave(now, node_key(0));
    net.handle_outputs(0, outputs);
    net.kill_node(0);
    net.run_for(50 * MS);
    assert!(net.all_survivors_see_state(0, State::Left));
}

#[test]
fn stalled_node_suspects_no_one_and_recovers() {
    let mut net = Network::converged(5, 7);
    net.freeze_node(0);
    net.run_for(5 * SECOND);
    assert!(net.all_survivors_see_state(0, State::Down));
    net.events.clear();
    net.thaw_node(0);
    net.run_for(3 * SECOND);
    net.assert_all_in_state(State::Alive);
    let accused = |event: &LivenessEvent| matches!(event.to, State::Suspect | State::Down);
    assert!(net.events.iter().all(|(_, _, event)| !accused(event)), "{:?}", net.events);
    assert!(matches!(
        net.status_seen_by(1, 0).why,
        StateReason::Back { how: RecoveryKind::SameBoot, .. }
    ));
}

#[test]
fn stall_during_a_probe_causes_no_suspicion() {
    for seed in 0..20 {
        let mut net = Network::converged(seed, 5);
        let waits = |net: &Network| {
            let core = net.detectors[0].as_ref().expect("it runs");
            core.timers.is_set(LivenessTimer::Member(node_id(1), ProbeStep::ProbeMonitored))
        };
        net.broken_links = vec![(0, 1)];
        net.run_until(SECOND, waits).expect("it sends heartbeats continuously");
        net.freeze_node(0);
        net.broken_links.clear();
        net.run_for(400 * MS);
        net.thaw_node(0);
        net.run_for(SECOND);
        let suspects = |(_, on, event): &(_, usize, LivenessEvent)| {
            *on == 0
                && event.to == State::Suspect
                && matches!(event.why, StateReason::NoAnswer { .. })
        };
        assert!(!net.events.iter().any(suspects), "seed {seed}: {:?}", net.events);
    }
}

#[test]
fn one_second_stall_is_tolerated() {
    for seed in 0..20 {
        let mut net = Network::converged(seed, 10);
        net.freeze_node(0);
        net.run_for(SECOND);
        net.thaw_node(0);
        net.run_for(3 * SECOND);
        assert_eq!(net.down_transitions, 0, "seed {seed}");
        net.assert_all_in_state(State::Alive);
    }
}

#[test]
fn one_second_stall_under_loss_is_tolerated() {
    for seed in 0..20 {
        let mut net = Network::converged(seed, 10);
        net.loss_percent = 10;
        net.run_for(5 * SECOND);
        for node in 0..5 {
            net.freeze_node(node);
            net.run_for(SECOND);
            net.thaw_node(node);
            net.run_for(3 * SECOND);
        }
        assert_eq!(net.down_transitions, 0, "seed {seed}");
    }
}

#[test]
fn hour_long_partition_heals() {
    let mut net = Network::converged(6, 8);
    net.partition = Some(vec![0, 1, 2]);
    net.run_for(3_600 * SECOND);
    assert_eq!(net.status_seen_by(0, 5).state, State::Down);
    assert_eq!(net.status_seen_by(5, 0).state, State::Down);
    assert_eq!(net.status_seen_by(0, 1).state, State::Alive);
    net.partition = None;
    let took = net.run_until(30 * SECOND, |net| net.all_in_state(State::Alive)).expect("heals");
    println!("healed in {took:?}");
    net.run_for(5 * SECOND);
    net.assert_all_in_state(State::Alive);
}

#[test]
fn isolated_node_recovers() {
    let mut net = Network::converged(7, 5);
    net.partition = Some(vec![0]);
    net.run_for(120 * SECOND);
    for other in 1..5 {
        assert_eq!(net.status_seen_by(0, other).state, State::Down);
    }
    net.partition = None;
    net.run_until(30 * SECOND, |net| net.all_in_state(State::Alive)).expect("heals");
    // At least one member must diagnose the absence as a network partition, because it learns
    // directly from the node that its agent kept running.
    let how = |net: &Network, of| match net.status_seen_by(of, 0).why {
        StateReason::Back { how, .. } => how,
        other => panic!("{other:?}"),
    };
    assert!((1..5).any(|of| how(&net, of) == RecoveryKind::CutOff));
}

#[test]
fn isolated_node_marks_all_down_in_bounded_time() {
    let mut net = Network::converged(23, 32);
    net.partition = Some(vec![0]);
    let alone =
        |net: &Network| (1..32).all(|other| net.status_seen_by(0, other).state == State::Down);
    let took = net.run_until(20 * SECOND, alone).expect("it says so");
    println!("alone of 32 after {took:?}");
}

#[test]
fn broken_link_is_bypassed_without_flapping() {
    let mut net = Network::converged(8, 5);
    net.broken_links = vec![(0, 1), (1, 0)];
    net.run_for(60 * SECOND);
    assert_eq!(net.down_transitions, 0);
    assert_eq!(net.status_seen_by(0, 1).state, State::Alive);
    assert!(net.status_seen_by(0, 1).through.is_some());
    assert_eq!(net.status_seen_by(0, 2).through, None);
}

#[test]
fn restarted_agent_is_seen_alive_and_restarted() {
    let mut net = Network::converged(9, 5);
    net.kill_node(0);
    net.run_until(5 * SECOND, |net| net.all_survivors_see_state(0, State::Down)).unwrap();
    net.start_node(0, 2);
    net.run_until(2 * SECOND, |net| net.all_in_state(State::Alive)).expect("all alive");
    assert_eq!(net.status_seen_by(3, 0).boot, Some(2));
    assert!(matches!(
        net.status_seen_by(3, 0).why,
        StateReason::Back { how: RecoveryKind::Restarted, .. }
    ));
}

#[test]
fn restart_faster_than_detection_is_noticed() {
    let mut net = Network::converged(10, 5);
    net.kill_node(0);
    net.start_node(0, 2);
    net.run_for(2 * SECOND);
    net.assert_all_in_state(State::Alive);
    assert_eq!(net.down_transitions, 0);
    let back = StateReason::Back { after: Duration::ZERO, how: RecoveryKind::Restarted };
    assert_eq!(net.status_seen_by(3, 0).why, back);
}

#[test]
fn node_restored_from_old_disk_image_rejoins() {
    let mut net = Network::new(11, 5);
    net.kill_node(0);
    net.start_node(0, 9);
    net.run_for(3 * SECOND);
    net.assert_all_in_state(State::Alive);
    net.kill_node(0);
    net.run_until(5 * SECOND, |net| net.all_survivors_see_state(0, State::Down)).unwrap();
    net.start_node(0, 4);
    net.run_until(3 * SECOND, |net| net.all_in_state(State::Alive)).expect("all alive");
}

#[test]
fn ten_percent_loss_declares_no_node_down() {
    for seed in 0..3 {
        let mut net = Network::converged(seed, 10);
        net.loss_percent = 10;
        net.run_for(300 * SECOND);
        assert_eq!(net.down_transitions, 0, "seed {seed}");
    }
}

#[test]
fn twenty_five_percent_loss_declares_no_node_down() {
    for (seed, nodes) in [(0, 10), (1, 10), (2, 10), (3, 2), (4, 2), (5, 3), (6, 3), (7, 32)] {
        let mut net = Network::converged(seed, nodes);
        net.loss_percent = 25;
        net.run_for(300 * SECOND);
        assert_eq!(net.down_transitions, 0, "seed {seed}, {nodes} nodes");
    }
}

#[test]
fn high_latency_declares_no_node_down() {
    let mut net = Network::new(12, 5);
    net.delay = 150 * MS;
    net.run_for(5 * SECOND);
    net.assert_all_in_state(State::Alive);
    net.down_transitions = 0;
    net.run_for(120 * SECOND);
    assert_eq!(net.down_transitions, 0);
}

#[test]
fn removed_node_stays_out() {
    let mut net = Network::converged(13, 5);
    let without: Ring = (1..5).map(node_id).collect();
    for node in 1..5 {
        let now = net.now();
        let outputs = net.detector_mut(node).set_members(now, without.clone());
        net.handle_outputs(node, outputs);
    }
    // The removed node keeps sending, and a member that missed the removal gossips about it.
    let now = net.now();
    let outputs = net.detector_mut(4).set_members(now, (0..5).map(node_id).collect());
    net.handle_outputs(4, outputs);
    net.run_for(30 * SECOND);
    for node in 1..4 {
        assert!(net.detector_mut(node).statuses().all(|(other, _)| other != node_id(0)));
        assert!(!net.detector_mut(node).details.contains_key(&node_id(0)));
    }
    assert_eq!(net.status_seen_by(4, 0).state, State::Alive);
}

#[test]
fn never_seen_member_is_down_with_that_reason() {
    let mut net = Network::new(14, 3);
    net.kill_node(2);
    net.run_for(4 * SECOND);
    let status = net.status_seen_by(0, 2);
    assert_eq!((status.state, status.why), (State::Down, StateReason::NeverHeard));
    net.run_for(60 * SECOND);
    assert_eq!(net.status_seen_by(0, 2).since, status.since, "it does not flap");
    net.start_node(2, 1);
    net.run_until(3 * SECOND, |net| net.all_in_state(State::Alive)).expect("all alive");
    assert_eq!(net.status_seen_by(0, 2).why, StateReason::Met);
}

#[test]
fn idle_cluster_sends_few_datagrams() {
    let mut net = Network::converged(15, 32);
    net.run_for(30 * SECOND);
    net.sent_count = 0;
    net.run_for(60 * SECOND);
    let per_node_and_second = net.sent_count as f64 / 32.0 / 60.0;
    println!("{per_node_and_second:.2} datagrams sent per node and second");
    // An idle node sends one heartbeat every 0.7 s, one extra heartbeat every 6 s, and nothing
    // else.
    assert!(per_node_and_second < 1.6, "{per_node_and_second}");
}

#[test]
fn simulation_is_deterministic() {
    let simulate = |seed| {
        let mut net = Network::converged(seed, 6);
        net.loss_percent = 20;
        net.run_for(10 * SECOND);
        net.kill_node(1);
        net.run_for(10 * SECOND);
        (net.sent_count, format!("{:?}", net.events))
    };
    assert_eq!(simulate(16), simulate(16));
    assert_ne!(simulate(16), simulate(17));
}

#[test]
fn refuting_a_suspicion_needs_no_rejoin() {
    let mut net = Network::converged(19, 5);
    let generations = |net: &mut Network| -> Vec<Generation> {
        (0..5).map(|node| net.detector_mut(node).generation).collect()
    };
    let before = generations(&mut net);
    net.loss_percent = 35;
    net.run_for(300 * SECOND);
    let refuted =
        net.events.iter().filter(|(_, _, event)| event.why == StateReason::Answered).count();
    assert!(refuted > 0 && net.down_transitions == 0);
    assert_eq!(generations(&mut net), before);
}

#[test]
fn repeated_partitions_leave_no_lasting_suspicion() {
    for seed in 0..150 {
        let mut net = Network::converged(seed, 4);
        let mut rng = StdRng::seed_from_u64(seed);
        for _ in 0..8 {
            net.partition = Some((0..4).filter(|_| rng.random_bool(0.5)).collect());
            net.run_for(Duration::from_millis(rng.random_range(1_000..5_000)));
            net.partition = None;
            net.run_for(Duration::from_millis(rng.random_range(200..2_500)));
        }
        net.run_for(30 * SECOND);
        net.assert_all_in_state(State::Alive);
    }
}

#[test]
fn suspicion_ends_after_its_accuser_crashes() {
    for seed in 0..20 {
        let mut net = Network::converged(seed, 10);
        let accused = net.detector_mut(6).own_update().with_state(State::Suspect);
        let datagram_bytes = net.gossip_datagram(2, 1, accused);
        // The accuser crashes and the gossip is lost, so the suspect never learns of the suspicion.
        net.kill_node(2);
        net.partition = Some(vec![1]);
        let now = net.now();
        let outputs = net.detector_mut(1).on_datagram(now, node_id(2), &datagram_bytes);
        net.handle_outputs(1, outputs.expect("it is heard"));
        assert_eq!(net.status_seen_by(1, 6).state, State::Suspect, "seed {seed}");
        net.run_for(260 * MS);
        net.partition = None;
        let ends = |net: &Network| net.status_seen_by(1, 6).state == State::Alive;
        assert!(
            net.run_until(8 * SECOND, ends).is_some(),
            "seed {seed}: {:?}",
            net.status_seen_by(1, 6)
        );
        let down = |(_, _, event): &(_, _, LivenessEvent)| {
            event.node == node_id(6) && event.to == State::Down
        };
        assert!(!net.events.iter().any(down), "seed {seed}");
    }
}

#[test]
fn each_neighbour_detects_a_crash_independently() {
    for deaf in [3, 5] {
        let mut net = Network::converged(20, 10);
        net.freeze_node(deaf);
        net.kill_node(4);
        let watcher = 8 - deaf;
        let accuses = |net: &Network| {
            matches!(net.status_seen_by(watcher, 4).why, StateReason::NoAnswer { .. })
        };
        net.run_until(1_100 * MS, accuses).expect("the other neighbour finds it");
    }
}

#[test]
fn gossip_before_a_crash_does_not_delay_suspicion() {
    let suspected_after = |seed: u32, has_spoken: bool| {
        let mut net = Network::converged(seed.into(), 10);
        net.run_for(seed * 37 * MS);
        if has_spoken {
            let update = net.detector_mut(4).known_update(&node_id(0)).expect("it knows all");
            let datagram_bytes = net.gossip_datagram(4, 5, update);
            net.transmit_packet(4, 5, datagram_bytes);
        }
        net.kill_node(4);
        net.run_until(2 * SECOND, |net| net.status_seen_by(5, 4).state == State::Suspect)
            .expect("suspected")
    };
    let [after_news, after_silence] = [true, false].map(|has_spoken| {
        (0..40).map(|seed| suspected_after(seed, has_spoken)).sum::<Duration>() / 40
    });
    assert!(after_news <= after_silence + 20 * MS, "{after_news:?} against {after_silence:?}");
}

#[test]
fn other_neighbour_decides_if_accuser_stalls() {
    for seed in 0..20 {
        let mut net = Network::converged(seed, 10);
        net.kill_node(4);
        let accuses = |net: &Network, at| {
            matches!(net.status_seen_by(at, 4).why, StateReason::NoAnswer { .. })
        };
        net.run_until(2 * SECOND, |net| accuses(net, 3) || accuses(net, 5))
            .expect("it is suspected");
        net.run_for(60 * MS);
        net.freeze_node(if accuses(&net, 3) { 3 } else { 5 });
        let took = net.run_until(9 * SECOND, |net| net.status_seen_by(0, 4).state == State::Down);
        assert!(took.is_some_and(|took| took <= 1_200 * MS), "seed {seed}: {took:?}");
    }
}

#[test]
fn mass_suspicion_probes_only_the_active_view() {
    let mut net = Network::with_view_size(31, 32, ACTIVE_VIEW_MIN);
    net.run_for(11 * SECOND);
    let updates = (1..20)
        .map(|node| net.detector_mut(node).own_update().with_state(State::Suspect))
        .collect();
    let src = net.detector_mut(31).generation;
    let dst = net.detector_mut(0).generation;
    let now = net.now();
    let datagram_bytes =
        Datagram { src, incarnation: 0, dst, message: Message::Gossip, updates }.encode();
    let outputs =
        net.detector_mut(0).on_datagram(now, node_id(31), &datagram_bytes).expect("it is heard");
    assert!(outputs.send.iter().all(|(to, _)| net.detector_mut(0).active_view().contains(to)));
}

#[test]
fn update_before_admission_is_buffered_briefly() {
    let alive = &[State::Alive][..];
    let dead = &[State::Alive, State::Down][..];
    for (reported, later, state) in [
        (alive, SECOND, State::Alive),
        (alive, 11 * SECOND, State::Unknown),
        (dead, SECOND, State::Unknown),
    ] {
        let mut net = Network::converged(29, 5);
        let generation = Generation { node: node_id(5), boot: 1, renewal: 0 };
        for state in reported.iter().copied() {
            let now = net.now();
            let datagram_bytes =
                net.gossip_datagram(1, 0, MemberUpdate { generation, incarnation: 0, state });
            let _ = net
                .detector_mut(0)
                .on_datagram(now, node_id(1), &datagram_bytes)
                .expect("it is heard");
        }
        net.run_for(later);
        assert_eq!(net.detector_mut(0).statuses().count(), 4);
        let now = net.now();
        let _ = net.detector_mut(0).set_members(now, (0..6).map(node_id).collect());
        assert_eq!(net.status_seen_by(0, 5).state, state);
    }
}

#[test]
fn staggered_start_mostly_uses_the_active_view() {
    let mut net = Network::with_view_size(30, 32, 16);
    (0..32).for_each(|node| net.kill_node(node));
    net.in_flight.clear();
    for node in (0..32).map(|n| n * 13 % 32) {
        net.start_node(node, 2);
        net.run_for(50 * MS);
    }
    net.run_until(2 * SECOND, |net| net.all_in_state(State::Alive)).expect("all meet");
    net.run_for(config::startup_view_time(32));
    let is_kept = |from: usize, to| {
        net.detectors[from]
            .as_ref()
            .is_some_and(|detector| detector.active_view().contains(&node_id(to)))
    };
    let others = net.pairs.iter().filter(|(from, to)| !is_kept(*from, *to)).count();
    assert!(others <= 4, "{others} of {}", net.pairs.len());
}

#[test]
fn lost_down_update_is_repaired_by_view_comparison() {
    for leaves in [false, true] {
        let mut net = Network::converged(26, 10);
        // Drop all gossip to node 7. It does not monitor node 2, so it misses that node's failure.
        net.drops_gossip_to = Some(7);
        if leaves {
            let now = net.now();
            let outputs = net.detector_mut(2).leave(now, node_key(2));
            net.handle_outputs(2, outputs);
        }
        net.kill_node(2);
        net.run_for(2_500 * MS);
        assert_eq!(net.status_seen_by(7, 2).state, State::Alive);
        net.drops_gossip_to = None;
        net.run_until(10 * SECOND, |net| net.status_seen_by(7, 2).state == State::Down)
            .expect("it finds out");
    }
}

#[test]
fn lost_down_update_is_repaired_despite_new_predecessor() {
    let mut net = Network::with_view_size(30, 32, ACTIVE_VIEW_MIN);
    net.run_for(5 * SECOND);
    let view = net.detector_mut(7).active_view().clone();
    let dead = (15..32).find(|node| !view.contains(&node_id(*node))).expect("it keeps four");
    net.drops_gossip_to = Some(7);
    net.kill_node(dead);
    net.run_for(3 * SECOND);
    net.start_node(6, 2);
    net.run_for(5 * SECOND);
    assert_eq!(net.status_seen_by(7, dead).state, State::Alive);
    net.drops_gossip_to = None;
    net.run_until(40 * SECOND, |net| net.status_seen_by(7, dead).state == State::Down)
        .expect("it finds out");
}

#[test]
fn node_returning_from_isolation_causes_no_suspicion() {
    for (seed, active_view_max) in (0..10).zip([ACTIVE_VIEW_MAX, ACTIVE_VIEW_MIN].repeat(5)) {
        let mut net = Network::with_view_size(seed, 32, active_view_max);
        net.run_for(3 * SECOND);
        net.partition = Some(vec![0]);
        net.run_for(30 * SECOND);
        net.events.clear();
        net.partition = None;
        net.run_until(10 * SECOND, |net| net.all_in_state(State::Alive)).expect("heals");
        net.run_for(10 * SECOND);
        assert!(net.events.iter().all(|(_, _, event)| event.to == State::Alive), "seed {seed}");
    }
}

#[test]
fn idle_node_talks_only_to_its_active_view() {
    let mut net = Network::with_view_size(27, 32, ACTIVE_VIEW_MIN);
    net.run_for(10 * SECOND);
    net.assert_all_in_state(State::Alive);
    net.pairs.clear();
    net.run_for(60 * SECOND);
    for node in 0..32 {
        let spoken = net.pairs.iter().filter(|(from, _)| *from == node).map(|(_, to)| node_id(*to));
        let view = net.detectors[node].as_ref().expect("it runs").active_view();
        assert!(
            view.members.len() <= ACTIVE_VIEW_MIN && spoken.clone().all(|to| view.contains(&to))
        );
    }
}

#[test]
fn node_with_dead_active_view_finds_other_members() {
    let mut net = Network::with_view_size(28, 32, ACTIVE_VIEW_MIN);
    let view = net.detector_mut(0).active_view().clone();
    (1..32).filter(|node| view.contains(&node_id(*node))).for_each(|node| net.kill_node(node));
    let sees_the_rest = |net: &Network| {
        (1..32).all(|node| {
            view.contains(&node_id(node)) || net.status_seen_by(0, node).state == State::Alive
        })
    };
    net.run_until(2_500 * MS, sees_the_rest).expect("before it gives anybody up");
}

#[test]
fn heartbeat_reveals_a_differing_replica() {
    let mut net = Network::converged(29, 5);
    assert_eq!(net.differing, BTreeSet::new());
    net.detector_mut(2).set_replica_hash(7);
    net.run_for(1_500 * MS);
    assert!(
        net.differing.is_superset(&[(2, node_id(1)), (3, node_id(2))].into()),
        "{:?}",
        net.differing
    );
}

#[test]
fn spoofed_sender_is_rejected() {
    let mut net = Network::converged(17, 3);
    let now = net.now();
    let update = net.detector_mut(1).own_update();
    let datagram = net.gossip_datagram(1, 0, update);
    assert_eq!(
        net.detector_mut(0).on_datagram(now, node_id(2), &datagram),
        Err(LivenessError::Misattributed)
    );
    assert_eq!(
        net.detector_mut(0).on_datagram(now, node_id(1), b"\x04future"),
        Err(LivenessError::Malformed)
    );
    assert_eq!(net.status_seen_by(0, 1).state, State::Alive);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn corrupted_datagrams_keep_state_bounded(
        seed in any::<u64>(),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        // Corrupt some bytes of real datagrams, keeping their sender.
        let mut net = Network::converged(18, 3);
        let mut rng = StdRng::seed_from_u64(seed);
        for _ in 0..200 {
            let Some(mut step) = net.pop_next_datagram() else { break };
            for (index, value) in damage.iter().take(step.bytes.len()) {
                let at = index.index(step.bytes.len());
                if rng.random_range(0..2) == 0 {
                    step.bytes[at] = *value;
                }
            }
            let now = net.now();
            if let Ok(outputs) = net.detector_mut(step.to).on_datagram(now, node_id(step.from), &step.bytes) {
                net.handle_outputs(step.to, outputs);
            }
            net.run_for(10 * MS);
        }
        for node in 0..3 {
            prop_assert!(net.detector_mut(node).details.len() <= 2);
            prop_assert!(net.detector_mut(node).timers.len() < 64);
        }
    }
}
