//! Network partitions: every side keeps working, and the cluster heals automatically.

use std::time::Duration;

use peerage_api::ErrorCode;
use peerage_api::cluster::members::{MemberState, RemoveMember};
use peerage_swim::liveness::State;
use serde_json::{Value, json};

use super::harness::{Cluster, TIMEOUT, simulate};

/// Maximum time until every node has declared the other sides down.
const DETECTION_LATENCY_MAX: Duration = Duration::from_secs(10);

/// Maximum replication latency within a side.
const REPLICATION_LATENCY_MAX: Duration = Duration::from_millis(500);

/// Maximum time from the end of a partition until all nodes see each other as alive.
const RECOVERY_LATENCY_MAX: Duration = Duration::from_secs(15);

/// Duration of a long partition. After a minute, nodes contact an absent member less often.
const LONG_PARTITION: Duration = Duration::from_secs(70);

#[test]
fn even_partition_heals() {
    simulate(|cluster| partition_and_heal(cluster, &[&[0, 1], &[2, 3]]));
}

#[test]
fn isolated_first_node_rejoins() {
    simulate(|cluster| partition_and_heal(cluster, &[&[0], &[1, 2, 3]]));
}

#[test]
fn three_way_partition_heals() {
    simulate(|cluster| partition_and_heal(cluster, &[&[0, 1], &[2, 3], &[4, 5]]));
}

/// The two sides must reconnect after they have closed their connections, even though the node
/// that invited them is gone.
#[test]
fn long_partition_heals_without_original_seed() {
    simulate(|cluster| {
        cluster.form(5);
        let sides: [&[usize]; 2] = [&[0, 1, 2], &[3, 4]];
        cluster.partition(&sides);
        cluster.wait_for_sides(&sides, DETECTION_LATENCY_MAX);
        cluster.kill(0);
        cluster.wait_for_state(0, State::Down, DETECTION_LATENCY_MAX);
        // Host 1 reaches too few members to know which side has failed.
        let removal = |force| RemoveMember { node: "h0".into(), force, confirm: false };
        let refusal = cluster.call(1, removal(false)).expect_err("a minority needs force");
        assert_eq!(refusal.code, ErrorCode::NeedsForce, "{refusal:?}");
        cluster.call(1, removal(true)).expect("the removal is forced");
        cluster.set_fields(1, "split/one", &json!({"by": "h1"}));
        cluster.set_fields(4, "split/other", &json!({"by": "h4"}));
        cluster.run_for(LONG_PARTITION);
        assert!(!cluster.node(1).mesh().is_connected(cluster.host(4).id()));

        cluster.heal();

        let latency = cluster.wait_all_alive(RECOVERY_LATENCY_MAX);
        println!("all were alive after {latency:?}");
        cluster.wait_converged(TIMEOUT);
        for host in cluster.running() {
            assert_eq!(cluster.fields(host, "split/one"), json!({"by": "h1"}));
            assert_eq!(cluster.fields(host, "split/other"), json!({"by": "h4"}));
            assert_eq!(cluster.member(host, 0).state, MemberState::Removed);
        }
    });
}

/// Partitions a cluster, writes on every side, then heals it and checks convergence.
fn partition_and_heal(cluster: &mut Cluster, sides: &[&[usize]]) {
    let all = sides.concat();
    cluster.form(all.len());
    let mut shared = json!({"before": true});
    cluster.replicate(0, &all, "split/shared", &shared, REPLICATION_LATENCY_MAX);

    cluster.partition(sides);

    let latency = cluster.wait_for_sides(sides, DETECTION_LATENCY_MAX);
    println!("all saw the partition after {latency:?}");
    let document = |index: usize| (format!("split/{index}"), json!({"side": index}));
    for (index, side) in sides.iter().enumerate() {
        let (writer, (path, fields)) = (side[side.len() - 1], document(index));
        cluster.replicate(writer, side, &path, &fields, REPLICATION_LATENCY_MAX);
        // Each side writes a different field of the shared document.
        let field = format!("side-{index}");
        cluster.set_fields(writer, "split/shared", &json!({ &field: index }));
        shared[field] = json!(index);
        for host in all.iter().filter(|host| !side.contains(host)) {
            assert_eq!(cluster.fields(*host, &path), Value::Null, "h{host} is cut off");
        }
    }

    cluster.heal();

    let latency = cluster.wait_all_alive(RECOVERY_LATENCY_MAX);
    println!("all were alive after {latency:?}");
    cluster.wait_converged(TIMEOUT);
    for host in all {
        assert_eq!(cluster.fields(host, "split/shared"), shared);
        for (path, fields) in (0..sides.len()).map(document) {
            assert_eq!(cluster.fields(host, &path), fields);
        }
    }
}
