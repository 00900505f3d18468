//! A cluster of ten agents, which exposes problems that grow with cluster size.

use std::time::Instant;

use peerage_tests::Fleet;
use peerage_tests::wait::{LATER, eventually};
use serde_json::json;

/// Number of agents.
const NODES: usize = 10;

#[test]
fn ten_nodes_converge_and_detect_two_failures() {
    let started = Instant::now();
    let mut fleet = Fleet::create(NODES);
    eprintln!("{NODES} agents: started, joined, and all see all after {:?}", started.elapsed());

    for (i, agent) in fleet.iter().enumerate() {
        agent.set_fields(&format!("docs/{i}"), json!({"by": agent.name()}));
    }
    for i in 0..NODES {
        fleet.wait_for_fields(&format!("docs/{i}"), &json!({"by": format!("pve-{}", i + 1)}));
    }
    fleet.wait_converged();

    let started = Instant::now();
    fleet.kill_agents(&[0, 5]);
    let (mut sixth, mut first) = (fleet.take_agent(5), fleet.take_agent(0));
    fleet.wait_for_member_state("pve-1", &["down"], LATER);
    fleet.wait_for_member_state("pve-6", &["down"], LATER);
    eprintln!("two killed at once: all see it after {:?}", started.elapsed());
    fleet[3].set_fields("after/a", json!({"x": 1}));

    sixth.restart();
    first.restart();
    fleet.push(sixth);
    fleet.push(first);
    fleet.wait_all_alive();
    fleet.wait_for_fields("after/a", &json!({"x": 1}));
    let all_versions_known = || {
        let members = fleet[0].members();
        let silent = members.iter().find(|member| member["version"].is_null());
        silent.map_or(Ok(()), |member| Err(member.clone()))
    };
    eventually("every node's version is known", LATER, all_versions_known);
}
