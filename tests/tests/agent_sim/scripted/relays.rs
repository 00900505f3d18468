//! Broken paths: two nodes that reach each other only through a third stay alive, are shown as
//! relayed, and exchange writes.

use std::time::Duration;

use peerage_api::cluster::members::MemberState;
use serde_json::json;

use super::harness::{Cluster, TIMEOUT, simulate};

/// Number of rounds of writes over a broken path. They cover dozens of heartbeats.
const ROUNDS: usize = 20;
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum latency of a relayed write, well below the anti-entropy interval.
const RELAY_LATENCY_MAX: Duration = Duration::from_secs(2);

#[test]
fn disconnected_pair_is_relayed() {
    simulate(|cluster| {
        cluster.form(3);
        cluster.partition(&[&[0], &[1]]);
        assert_relayed_until_healed(cluster, 0, 1);
    });
}

#[test]
fn disconnected_pair_of_five_is_relayed() {
    simulate(|cluster| {
        cluster.form(5);
        cluster.partition(&[&[0], &[4]]);
        assert_relayed_until_healed(cluster, 0, 4);
    });
}

/// A connection needs packets in both directions, so both nodes must use a relay.
#[test]
fn one_way_path_is_relayed_in_both_directions() {
    simulate(|cluster| {
        cluster.form(3);
        cluster.block(0, 1);
        assert_relayed_until_healed(cluster, 0, 1);
    });
}

fn assert_relayed_until_healed(cluster: &mut Cluster, a: usize, b: usize) {
    let directions = [(a, b), (b, a)];
    for (from, to) in directions {
        let latency = cluster.wait_until("the pair is relayed", TIMEOUT, |cluster| {
            let member = cluster.member(from, to);
            member.path.starts_with("via h") && member.state == MemberState::Alive
        });
        println!("h{from} used a relay after {latency:?}");
        let message = cluster.member(from, to).message.unwrap_or_default();
        assert!(message.contains("direct path is broken"), "{message}");
    }
    for round in 0..ROUNDS {
        for (from, to) in directions {
            let (path, fields) = (format!("round/{from}"), json!({ "round": round }));
            cluster.replicate(from, &[to], &path, &fields, RELAY_LATENCY_MAX);
        }
        cluster.run_for(ROUND_INTERVAL);
    }
    let carried = |host| cluster.node(host).mesh().totals().carried;
    assert!(cluster.running().into_iter().any(|host| carried(host) > 0), "nothing was relayed");

    cluster.heal();

    for (from, to) in directions {
        let latency = cluster.wait_until("the path is direct again", TIMEOUT, |cluster| {
            cluster.member(from, to).path == "direct"
        });
        println!("h{from} used the direct path after {latency:?}");
    }
    cluster.wait_converged(TIMEOUT);
    cluster.assert_none_down();
}
