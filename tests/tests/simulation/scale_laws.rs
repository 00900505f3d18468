//! Scaling properties: costs that must not grow with the cluster size, measured in simulated time.

use std::time::Duration;

use peerage_tests::sim::spread::{Loss, simulate_write};
use peerage_tests::sim::swim_sim::SwimSim;

const MINUTE: Duration = Duration::from_secs(60);

/// The time after a start during which a large cluster detects silent members later.
const STARTUP_GRACE_PERIOD: Duration = MINUTE;

/// Returns the datagrams per second that each node sends in an idle cluster of `nodes` nodes.
fn idle_datagrams_per_second(nodes: usize) -> f64 {
    let mut sim = SwimSim::new(nodes, 0.0, 7);
    sim.run_until_all_see_alive(nodes - 1, MINUTE).expect("all see all");
    // Let the startup gossip die down.
    sim.advance(Duration::from_secs(20));
    let before = sim.sent_traffic().datagrams;
    sim.advance(MINUTE);
    (sim.sent_traffic().datagrams - before) as f64 / nodes as f64 / MINUTE.as_secs_f64()
}

#[test]
fn idle_traffic_is_independent_of_cluster_size() {
    let few = idle_datagrams_per_second(10);
    let many = idle_datagrams_per_second(150);
    // Each node should send about 1.6 datagrams per second: a heartbeat every 0.7 s and a probe
    // every 6 s.
    assert!((1.5..1.7).contains(&few), "{few}");
    assert!((many / few - 1.0).abs() < 0.05, "{few} and {many}");
}

#[test]
fn lossy_cold_start_of_150_converges() {
    let mut sim = SwimSim::new(150, 0.02, 3);
    let took = sim.run_until_all_see_alive(149, MINUTE).expect("all see all");
    assert!(took < Duration::from_secs(5), "{took:?}");
    sim.advance(Duration::from_secs(20));
    assert_eq!(sim.false_downs(), 0);
}

#[test]
fn failures_right_after_a_cold_start_are_still_detected() {
    let mut sim = SwimSim::new(150, 0.01, 5);
    sim.run_until_all_see_alive(149, MINUTE).expect("all see all");
    sim.advance(Duration::from_secs(10));
    sim.kill_agent(17);
    sim.run_until_all_see_alive(148, Duration::from_secs(1)).expect("a refusal gets no grace");
    sim.kill_host(90);
    sim.run_until_all_see_alive(147, Duration::from_secs(7)).expect("all know");
}

#[test]
fn cold_start_needs_few_connections_and_ends_in_a_full_mesh() {
    let mut sim = SwimSim::new(32, 0.0, 3);
    sim.advance(Duration::from_millis(1_400));
    assert_eq!(sim.run_until_all_see_alive(31, Duration::ZERO), Some(Duration::ZERO));
    assert!(sim.active_view_max() <= 6, "{}", sim.active_view_max());
    sim.advance(Duration::from_millis(1_200));
    assert_eq!(sim.active_view_max(), 31);
}

#[test]
fn failure_among_150_is_detected_within_seconds() {
    let mut sim = SwimSim::new(150, 0.01, 5);
    sim.run_until_all_see_alive(149, MINUTE).expect("all see all");
    sim.advance(STARTUP_GRACE_PERIOD);
    sim.kill_host(17);
    let took = sim.run_until_all_see_alive(148, MINUTE).expect("all know");
    assert!(took < Duration::from_secs(2), "{took:?}");
    assert_eq!(sim.false_downs(), 0);
}

/// Only a few nodes should probe a killed agent. If every node kept dialling it, all of them would
/// connect to it when it returns.
#[test]
fn killed_agent_among_300_is_dialled_by_few() {
    let mut sim = SwimSim::new(300, 0.01, 5);
    sim.run_until_all_see_alive(299, MINUTE).expect("all see all");
    for dead in 1..=5 {
        sim.advance(Duration::from_secs(10));
        sim.kill_agent(dead);
        sim.run_until_all_see_alive(299 - dead, Duration::from_secs(1)).expect("all know");
        // The limit allows for the agent's 16 direct neighbours, each of which asks six other nodes
        // to probe it.
        assert!(sim.refused_count() <= 16 * 7, "{}", sim.refused_count());
    }
    assert_eq!(sim.false_downs(), 0);
}

#[test]
fn heavy_loss_causes_no_false_positive_among_100() {
    let mut sim = SwimSim::new(100, 0.25, 9);
    sim.run_until_all_see_alive(99, MINUTE).expect("all see all");
    sim.advance(2 * MINUTE);
    assert_eq!(sim.false_downs(), 0);
}

#[test]
fn anti_entropy_reaches_nodes_missed_by_push() {
    for seed in 0..5 {
        let spread = simulate_write(300, Loss::Frames(0.05), seed);
        assert!(spread.pushed_to >= 295, "{spread:?}");
        assert!(spread.frames <= 300 * 2, "{spread:?}");
        assert!(spread.all_within < Duration::from_secs(20), "{spread:?}");
    }
}

#[test]
fn push_reaches_300_within_a_second_despite_loss() {
    for seed in 0..5 {
        let spread = simulate_write(300, Loss::Packets(0.1), seed);
        assert!(
            spread.pushed_to == 300 && spread.all_within < Duration::from_secs(1),
            "{spread:?}"
        );
    }
}

#[cfg(feature = "system")]
mod long {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    #[test]
    fn simultaneous_failure_of_90_of_300_is_detected() {
        for seed in 0..3 {
            let mut sim = SwimSim::new(300, 0.01, seed);
            sim.run_until_all_see_alive(299, MINUTE).expect("all see all");
            sim.advance(STARTUP_GRACE_PERIOD);
            let dead = rand::seq::index::sample(&mut StdRng::seed_from_u64(seed), 300, 90);
            dead.into_iter().for_each(|node| sim.kill_host(node));
            sim.run_until_all_see_alive(209, Duration::from_secs(10)).expect("all know");
            sim.advance(Duration::from_secs(20));
            assert!(sim.false_downs() == 0 && sim.active_view_max() <= 16, "seed {seed}");
        }
    }

    #[test]
    fn partitions_of_200_nodes_heal() {
        let cuts: [fn(usize) -> bool; 4] =
            [|node| node < 100, |node| node % 2 == 0, |node| node % 10 == 0, |node| node == 7];
        for (seed, is_apart) in cuts.into_iter().enumerate() {
            let mut sim = SwimSim::new(200, 0.01, seed as u64);
            sim.run_until_all_see_alive(199, MINUTE).expect("all see all");
            sim.advance(Duration::from_secs(20));
            sim.partition(is_apart);
            sim.advance(2 * MINUTE);
            assert_eq!(sim.false_downs(), 0, "cut {seed}");
            sim.partition(|_| false);
            sim.run_until_all_see_alive(199, Duration::from_secs(15)).expect("it heals");
        }
    }

    /// Some hosts are still overloaded when all members have seen each other, while their monitors are not.
    #[test]
    fn stalls_after_a_cold_start_cause_no_false_positive() {
        let mut sim = SwimSim::new(300, 0.01, 3);
        sim.run_until_all_see_alive(299, MINUTE).expect("all see all");
        for second in 0..50 {
            sim.stall_node(second * 6, Duration::from_millis(500 + 50 * second as u64));
            sim.advance(Duration::from_secs(1));
        }
        sim.advance(Duration::from_secs(5));
        assert_eq!(sim.false_downs(), 0);
    }

    /// A restarted node must learn the state of every member quickly. It would miss the last few if it
    /// requested parts of the member table at random.
    #[test]
    fn restarted_node_learns_300_members_despite_loss() {
        let mut sim = SwimSim::new(300, 0.25, 1);
        sim.run_until_all_see_alive(299, MINUTE).expect("all see all");
        for node in 1..=12 {
            sim.advance(Duration::from_secs(2));
            sim.kill_agent(node);
            sim.run_until_all_see_alive(298, MINUTE).expect("all know");
            sim.restart_node(node);
            // The limit is ten seconds because, after that, the restarted node can declare down any
            // member that it has not heard of.
            sim.run_until_all_see_alive(299, Duration::from_secs(10)).expect("it is back");
        }
        assert_eq!(sim.false_downs(), 0);
    }
}
