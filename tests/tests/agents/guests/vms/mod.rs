//! The agents' side of managed VMs, with mock workers. `system::hosts::vms` has the real ones.

mod affinity;
mod backups;
mod command_line;
mod dead_host;
mod first_day;
mod hardware;
mod health;
mod jobs;
mod language;
mod mock;
mod names;
mod node_changes;
mod pages;
mod passthrough;
mod permissions;
mod placement;
mod pools;
mod quotas;
mod recovery;
mod stale_pages;
mod top;

use peerage_tests::wait::{LATER, until};
use peerage_tests::{Agent, Fleet, ProcessOutput};
use serde_json::{Value, json};

use self::mock::MockHost;

/// Builds a cluster with the storages `nas1` and `roomy`. The bridges are `backend`, `br0` and `br1`.
fn fleet_with_hosts(count: usize) -> (Fleet, Vec<MockHost>) {
    let (agents, hosts) = (1..=count).map(|n| MockHost::with_agent(&format!("pve-{n}"))).unzip();
    let fleet = Fleet::create_from_agents(agents);
    for id in ["nas1", "roomy"] {
        add_storage(&fleet, id, json!({}));
    }
    (fleet, hosts)
}

fn add_storage(fleet: &Fleet, id: &str, mut fields: Value) {
    (fields["type"], fields["path"]) = (json!("dir"), json!(format!("/mnt/{id}")));
    fields["content"] = json!(["images", "iso"]);
    fleet[0].set_fields(&format!("storage/{id}"), fields);
    fleet.wait_converged();
}

/// Runs a command line on the first node, and waits until the others have its changes.
#[track_caller]
fn run(fleet: &Fleet, line: &str) -> ProcessOutput {
    let output = fleet[0].run_cli(&Vec::from_iter(line.split(' '))).assert_exit(0);
    fleet.wait_converged();
    output
}

/// Follows the task in a response until it ends with this status, and returns it.
#[track_caller]
fn wait_for_end(agent: &Agent, started: &Value, status: &str) -> Value {
    let path = format!("tasks/{}/follow?line=999", started["task"].as_str().unwrap());
    let task = until(
        "the task ends",
        LATER,
        || agent.client().get(&path).unwrap(),
        |it| it["status"] != "running",
    );
    assert_eq!(task["status"], status, "{task}");
    task
}

/// Creates a VM, and returns its UUID.
#[track_caller]
fn create_vm(agent: &Agent, node: &str, name: &str, options: &Value) -> String {
    let started =
        agent.client().post("vms", &json!({"node": node, "name": name, "options": options}));
    wait_for_end(agent, &started.unwrap(), "ok")["job"]["result"]["id"].as_str().unwrap().to_owned()
}
