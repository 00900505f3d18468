//! Scaling properties: costs that must not grow with the cluster size, measured in simulated time.

use std::time::Duration;

use peerage_tests::sim::crowd::Crowd;
use peerage_tests::sim::spread::{Loss, spread};

const MINUTE: Duration = Duration::from_secs(60);

/// Returns the datagrams per second that each node sends in an idle cluster of `nodes` nodes.
fn idle_datagrams_per_second(nodes: usize) -> f64 {
    let mut crowd = Crowd::new(nodes, 0.0, 7);
    crowd.until_all_see(nodes - 1, MINUTE).expect("all see all");
    // Let the startup gossip die down.
    crowd.pass(Duration::from_secs(20));
    let before = crowd.sent().datagrams;
    crowd.pass(MINUTE);
    (crowd.sent().datagrams - before) as f64 / nodes as f64 / MINUTE.as_secs_f64()
}

#[test]
fn an_idle_nodes_datagrams_do_not_grow_with_the_number_of_nodes() {
    let few = idle_datagrams_per_second(10);
    let many = idle_datagrams_per_second(150);
    // One heartbeat every 0.7 s, and one probe of another member every 6 s.
    assert!((1.5..1.7).contains(&few), "{few}");
    assert!((many / few - 1.0).abs() < 0.05, "{few} and {many}");
}

#[test]
fn all_of_150_see_all_after_a_cold_start_with_loss_and_call_nobody_down() {
    let mut crowd = Crowd::new(150, 0.02, 3);
    let took = crowd.until_all_see(149, MINUTE).expect("all see all");
    assert!(took < Duration::from_secs(5), "{took:?}");
    crowd.pass(Duration::from_secs(20));
    assert_eq!(crowd.false_downs(), 0);
}

#[test]
fn a_death_among_150_is_known_to_all_within_seconds() {
    let mut crowd = Crowd::new(150, 0.01, 5);
    crowd.until_all_see(149, MINUTE).expect("all see all");
    crowd.pass(Duration::from_secs(20));
    crowd.kill(17);
    let took = crowd.until_all_see(148, MINUTE).expect("all know");
    assert!(took < Duration::from_secs(2), "{took:?}");
    assert_eq!(crowd.false_downs(), 0);
}

/// If every node dialled the dead agent, all of them would connect to it on its return.
#[test]
fn a_killed_agent_among_300_is_known_to_all_and_tried_by_few() {
    let mut crowd = Crowd::new(300, 0.01, 5);
    crowd.until_all_see(299, MINUTE).expect("all see all");
    for dead in 1..=5 {
        crowd.pass(Duration::from_secs(10));
        crowd.kill_agent(dead);
        crowd.until_all_see(299 - dead, Duration::from_secs(1)).expect("all know");
        // The 16 nodes that have it in their active view, and six indirect probers for each.
        assert!(crowd.refused() <= 16 * 7, "{}", crowd.refused());
    }
    assert_eq!(crowd.false_downs(), 0);
}

#[test]
fn a_quarter_of_all_datagrams_lost_condemns_none_of_100() {
    let mut crowd = Crowd::new(100, 0.25, 9);
    crowd.until_all_see(99, MINUTE).expect("all see all");
    crowd.pass(2 * MINUTE);
    assert_eq!(crowd.false_downs(), 0);
}

/// Requesting random parts of the member table would make a restarted node miss the last few
/// members.
#[test]
fn a_restarted_node_meets_all_of_300_in_time_where_a_quarter_of_all_datagrams_is_lost() {
    let mut crowd = Crowd::new(300, 0.25, 1);
    crowd.until_all_see(299, MINUTE).expect("all see all");
    for node in 1..=12 {
        crowd.pass(Duration::from_secs(2));
        crowd.kill_agent(node);
        crowd.until_all_see(298, MINUTE).expect("all know");
        crowd.restart(node);
        // After this time the node may declare members down that it has not heard of.
        crowd.until_all_see(299, Duration::from_secs(10)).expect("it is back");
    }
    assert_eq!(crowd.false_downs(), 0);
}

#[test]
fn a_push_reaches_nearly_all_of_300_with_loss_and_comparing_reaches_the_rest() {
    for seed in 0..5 {
        let spread = spread(300, Loss::Frames(0.05), seed);
        assert!(spread.pushed_to >= 295, "{spread:?}");
        assert!(spread.frames <= 300 * 5, "{spread:?}");
        assert!(spread.all_within < Duration::from_secs(20), "{spread:?}");
    }
}

#[test]
fn a_push_reaches_all_of_300_within_a_second_where_a_tenth_of_the_packets_is_lost() {
    for seed in 0..5 {
        let spread = spread(300, Loss::Packets(0.1), seed);
        assert!(
            spread.pushed_to == 300 && spread.all_within < Duration::from_secs(1),
            "{spread:?}"
        );
    }
}

#[cfg(feature = "system")]
mod system {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    #[test]
    fn three_tenths_of_300_die_at_once_and_the_rest_know_it_and_each_other() {
        for seed in 0..3 {
            let mut crowd = Crowd::new(300, 0.01, seed);
            crowd.until_all_see(299, MINUTE).expect("all see all");
            crowd.pass(Duration::from_secs(20));
            let dead = rand::seq::index::sample(&mut StdRng::seed_from_u64(seed), 300, 90);
            dead.into_iter().for_each(|node| crowd.kill(node));
            crowd.until_all_see(209, Duration::from_secs(10)).expect("all know");
            crowd.pass(Duration::from_secs(20));
            assert!(crowd.false_downs() == 0 && crowd.kept_max() <= 16, "seed {seed}");
        }
    }

    #[test]
    fn a_partition_of_200_heals_wherever_it_runs() {
        let cuts: [fn(usize) -> bool; 4] =
            [|node| node < 100, |node| node % 2 == 0, |node| node % 10 == 0, |node| node == 7];
        for (seed, is_apart) in cuts.into_iter().enumerate() {
            let mut crowd = Crowd::new(200, 0.01, seed as u64);
            crowd.until_all_see(199, MINUTE).expect("all see all");
            crowd.pass(Duration::from_secs(20));
            crowd.partition(is_apart);
            crowd.pass(2 * MINUTE);
            assert_eq!(crowd.false_downs(), 0, "cut {seed}");
            crowd.partition(|_| false);
            crowd.until_all_see(199, Duration::from_secs(15)).expect("it heals");
        }
    }
}
