//! Guests on real agents with mock engines. Real engines are tested in `hosts/guests.rs`.

mod engines;
mod jobs;
mod maintenance;
mod power;
mod proxmox;
mod sharing;
#[cfg(feature = "system")]
mod system;
mod tasks_and_logs;
mod vms;

use peerage_tests::programs::dockerd::Dockerd;
use peerage_tests::wait::{LATER, until};
use peerage_tests::{Agent, Fleet};
use serde_json::Value;

/// Builds a cluster of `pve-1`, without engines, and `pve-2`, with these containers. Waits until
/// `pve-1` lists them.
fn fleet_with_containers(names: &[&str]) -> (Fleet, Dockerd) {
    let dockerd = Dockerd::with_containers(names);
    let fleet = Fleet::create_from_agents(vec![Agent::new("pve-1"), dockerd.create_agent("pve-2")]);
    until(
        "all are listed",
        LATER,
        || list_guests(&fleet[0], "").iter().filter(|guest| guest["since"].is_string()).count(),
        |count| *count == names.len(),
    );
    (fleet, dockerd)
}

fn list_guests(agent: &Agent, target: &str) -> Vec<Value> {
    let listed = agent.client().get(&format!("guests?target={}", target.replace(' ', "+")));
    listed.expect("it lists").as_array().cloned().unwrap_or_default()
}

fn guest_names(guests: &[Value]) -> Vec<&str> {
    guests.iter().filter_map(|guest| guest["name"].as_str()).collect()
}

/// Waits until a guest, as listed by `agent`, satisfies the predicate.
#[track_caller]
fn wait_for_guest(agent: &Agent, name: &str, predicate: impl Fn(&Value) -> bool) -> Value {
    let look = || list_guests(agent, &format!("name:{name}")).pop().unwrap_or_default();
    until(&format!("{} shows {name} so", agent.name()), LATER, look, predicate)
}

/// Returns the entry for `node` in the agent's resource tree (the `tree` API route).
fn tree_branch(agent: &Agent, node: &str) -> Value {
    agent.client().get(&format!("tree?target=node:{node}")).expect("it returns the tree")[0].clone()
}

/// Runs a CLI command line, split at spaces.
fn run_cli_line(agent: &Agent, line: &str) -> peerage_tests::ProcessOutput {
    agent.run_cli(&line.split(' ').collect::<Vec<_>>())
}
