//! The sparse overlay of large clusters, in which each agent connects to only some members.

use peerage_tests::wait::{LATER, SOON, until};
use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};

const NODES: usize = 14;

pub(crate) fn unconnected_members(agent: &Agent) -> Vec<Value> {
    agent.members().into_iter().filter(|member| member["path"] == "-").collect()
}

#[test]
fn gossip_reaches_unconnected_members() {
    let mut fleet = Fleet::create_sparsely_connected(NODES);
    let missing: usize = fleet.iter().map(|agent| unconnected_members(agent).len()).sum();
    // Task copies and guest inventories open connections outside the active view.
    assert!(missing > NODES, "only {missing} connections are spared");

    fleet[3].set_fields("notes/a", json!({"n": 1}));
    fleet.wait_for_fields("notes/a", &json!({"n": 1}));
    for agent in fleet.iter() {
        let has_all_metadata =
            |members: &Vec<Value>| members.iter().all(|it| it["cpus"].is_number());
        until("it has the metadata of all nodes", LATER, || agent.members(), has_all_metadata);
    }

    fleet.kill_agents(&[NODES - 1]);
    drop(fleet.take_agent(NODES - 1));
    fleet.wait_for_member_state("pve-14", &["down"], LATER);
    assert!(fleet.take_agent(NODES - 2).stop().success());
    fleet.wait_for_member_state("pve-13", &["down"], SOON);
    for agent in fleet.iter() {
        assert!(
            agent.log_tail().contains("the agent on pve-13 was stopped"),
            "{}",
            agent.log_tail()
        );
        assert_eq!(agent.status()["members"]["down"], 2);
    }
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    mod long {
        use super::*;

        #[test]
        fn latency_to_unconnected_member_is_measured_on_demand() {
            let fleet = Fleet::create_sparsely_connected(NODES);
            let agent = fleet.iter().max_by_key(|agent| unconnected_members(agent).len()).unwrap();
            let member = unconnected_members(agent).remove(0);
            assert_eq!((&member["state"], &member["rtt_ms"]), (&json!("alive"), &Value::Null));
            assert!(agent.run_cli(&["members"]).assert_exit(0).stdout.contains("not measured"));

            let name = member["name"].as_str().unwrap();
            let links = agent.run_cli(&["--json", "links", name]).assert_exit(0).json();
            assert!(links["path"] == "direct" && links["rtt_ms"].is_number(), "{links}");

            let paths = |command: &[&str]| -> Vec<Value> {
                let rows = agent.run_cli(command).assert_exit(0).json();
                let cells =
                    rows.as_array().unwrap().iter().flat_map(|row| row["to"].as_array().unwrap());
                cells.map(|to| to["path"].clone()).collect()
            };
            assert!(paths(&["--json", "reachability"]).contains(&json!("-")));
            let measured = || paths(&["--json", "reachability", "--measure"]);
            until("the map is full", SOON, measured, |all| {
                *all == vec!["direct"; NODES * (NODES - 1)]
            });

            let set = agent
                .run_cli(&["settings", "set", "notes/b", "n=two", "--wait", "all"])
                .assert_exit(0)
                .stderr;
            assert!(
                fleet.iter().all(|agent| agent.document_fields("notes/b")["n"] == "two"),
                "{set}"
            );
        }
    }
}
