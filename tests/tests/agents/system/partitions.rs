//! Network partitions: every side keeps working, and the cluster heals automatically.

use peerage_tests::wait::{LATER, eventually};
use peerage_tests::{Agent, Fleet, Lab, Layout};
use serde_json::{Value, json};

#[test]
fn partition_of_four_heals() {
    partition_and_heal(&[&[0, 1], &[2, 3]]);
}

/// Partitions a cluster, writes on every side, then heals it and checks convergence.
#[track_caller]
fn partition_and_heal(sides: &[&[usize]]) {
    let nodes = sides.iter().map(|side| side.len()).sum();
    let Some(mut lab) = Lab::build_or_skip(Layout::with_hosts(nodes)) else { return };
    let fleet = Fleet::create_in_lab(&lab);
    fleet[0].set_fields("split/both", json!({"before": true}));
    fleet.wait_for_fields("split/both", &json!({"before": true}));

    lab.partition(sides);
    wait_for_partition(&fleet, sides);
    let mut both = json!({"before": true});
    for (at, side) in sides.iter().enumerate() {
        let writer = &fleet[side[side.len() - 1]];
        writer.set_fields(&format!("split/{at}"), json!({"side": at}));
        // Each side writes a different field of a shared document.
        writer.set_fields("split/both", json!({format!("side-{at}"): at}));
        both[format!("side-{at}")] = json!(at);
        for &node in *side {
            wait_for_fields(&fleet[node], &format!("split/{at}"), &json!({"side": at}));
        }
        let elsewhere = sides.iter().filter(|other| *other != side).flat_map(|side| side.iter());
        for &node in elsewhere {
            assert_eq!(
                fleet[node].document_fields(&format!("split/{at}")),
                Value::Null,
                "{node} is cut off"
            );
        }
    }
    lab.heal();

    fleet.wait_all_alive();
    for at in 0..sides.len() {
        fleet.wait_for_fields(&format!("split/{at}"), &json!({"side": at}));
    }
    fleet.wait_for_fields("split/both", &both);
    fleet.wait_converged();
}

/// Waits until every node sees its own side as alive and all others as down.
#[track_caller]
fn wait_for_partition(fleet: &[Agent], sides: &[&[usize]]) {
    for side in sides {
        for &node in *side {
            eventually(&format!("{} sees its side alone", fleet[node].name()), LATER, || {
                let members = fleet[node].status()["members"].clone();
                let alone = members["alive"] == side.len() && members["suspect"] == 0;
                if alone { Ok(()) } else { Err(members) }
            });
        }
    }
}

#[track_caller]
fn wait_for_fields(agent: &Agent, path: &str, fields: &Value) {
    eventually(&format!("{} reads {path}", agent.name()), LATER, || {
        let found = agent.document_fields(path);
        if found == *fields { Ok(()) } else { Err(found) }
    });
}

/// More nodes, and long waits. `agent_sim` checks the same in virtual time.
mod long {
    use std::thread;
    use std::time::Duration;

    use peerage_tests::soak::soak_duration;

    use super::*;

    #[test]
    fn even_partition_heals() {
        partition_and_heal(&[&[0, 1, 2, 3, 4], &[5, 6, 7, 8, 9]]);
    }

    #[test]
    fn isolated_first_node_rejoins() {
        partition_and_heal(&[&[0], &[1, 2, 3, 4, 5, 6, 7, 8, 9]]);
    }

    #[test]
    fn three_way_partition_heals() {
        partition_and_heal(&[&[0, 1, 2], &[3, 4, 5], &[6, 7, 8]]);
    }

    /// The two sides of a partition must reconnect even though the node that invited them is gone. In
    /// soak mode, the partition lasts longer than every connection timeout.
    #[test]
    fn long_partition_heals_without_original_seed() {
        let Some(mut lab) = Lab::build_or_skip(Layout::with_hosts(6)) else { return };
        let mut fleet = Fleet::create_in_lab(&lab);
        lab.partition(&[&[0, 1, 2], &[3, 4, 5]]);
        wait_for_partition(&fleet, &[&[0, 1, 2], &[3, 4, 5]]);
        // Destroy the first node, both its process and its disk.
        fleet.kill_agents(&[0]);
        drop(fleet.take_agent(0));
        let sides: [&[usize]; 2] = [&[0, 1], &[2, 3, 4]];
        wait_for_partition(&fleet, &sides);
        // This node reaches too few members to know which side failed, so the removal needs `--force`.
        // Only part of the message is checked, because it varies with whether the node considers itself
        // isolated.
        fleet[0]
            .run_cli(&["node", "remove", "pve-1"])
            .assert_exit(4)
            .assert_stderr_contains(&["this node reaches", "--force"]);
        fleet[0].run_cli(&["node", "remove", "pve-1", "--force"]).assert_exit(0);
        fleet[0].set_fields("split/one", json!({"by": "pve-2"}));
        fleet[4].set_fields("split/other", json!({"by": "pve-6"}));

        thread::sleep(soak_duration(Duration::from_secs(20), Duration::from_secs(200)));
        lab.heal();

        fleet.wait_all_alive();
        fleet.wait_for_fields("split/one", &json!({"by": "pve-2"}));
        fleet.wait_for_fields("split/other", &json!({"by": "pve-6"}));
        fleet.wait_for_member_state("pve-1", &["removed"], LATER);
        fleet.wait_converged();
    }
}
