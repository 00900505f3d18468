//! Draining a node, and resuming it.

use std::thread;

use peerage_tests::Agent;
use peerage_tests::patience::{LATER, until};
use peerage_tests::servers::{Protocol, Server};
use serde_json::{Value, json};

use super::{pair, run, shows};

fn phase(agent: &Agent) -> Value {
    agent.members()[1]["maintenance"]["phase"].clone()
}

#[test]
fn a_drain_stops_the_latest_guest_first_and_a_resume_starts_only_what_it_has_stopped() {
    let (mut fleet, dockerd) = pair(&["db", "web", "old"]);
    dockerd.set("old", "exited");
    dockerd.make("task", json!({"com.docker.swarm.service.name": "jobs"}));
    shows(&fleet[1], "task", |task| task["since"].is_string());

    let plan = run(&fleet[0], "node drain pve-2 --dry-run --json").exits(0).json();
    let steps =
        plan["steps"].as_array().unwrap().iter().map(|step| json!([step["name"], step["outcome"]]));
    assert_eq!(
        steps.collect::<Value>(),
        json!([["web", "planned"], ["db", "planned"], ["task", "left"]])
    );
    assert_eq!((phase(&fleet[1]), dockerd.actions().len()), (Value::Null, 0));

    run(&fleet[0], "node drain pve-2 --reason disks")
        .exits(0)
        .says(&["about to stop 2 guests", "(drained)"]);
    until("all know", LATER, || phase(&fleet[0]), |phase| phase == "drained");
    assert!(
        run(&fleet[0], "members state:maintenance")
            .exits(0)
            .stdout
            .contains("in maintenance (drained)")
    );
    fleet[1].kill();
    fleet[1].restart();
    fleet.all_see_all();
    run(&fleet[0], "node resume pve-2").exits(0).says(&["not in maintenance"]);

    assert_eq!(dockerd.actions(), ["stop web", "stop db", "start db", "start web"]);
    until("all know", LATER, || phase(&fleet[0]), Value::is_null);
}

#[test]
fn a_drain_that_the_death_of_the_agent_interrupts_is_told_so_and_loses_no_guest() {
    let (mut fleet, dockerd) = pair(&["a", "b", "c"]);
    dockerd.hold("b", true);
    run(&fleet[0], "node drain pve-2 --detach").exits(0);
    until("it has come to b", LATER, || dockerd.actions(), |all| *all == ["stop c", "stop b"]);

    fleet[1].kill();
    dockerd.hold("b", false);
    fleet[1].restart();

    until("it is reported", LATER, || phase(&fleet[0]), |phase| phase == "incomplete");
    shows(&fleet[1], "b", |b| b["state"] == "stopped");
    run(&fleet[1], "node drain pve-2").exits(0);
    run(&fleet[1], "node resume pve-2").exits(0);
    assert_eq!(dockerd.actions(), ["stop c", "stop b", "stop a", "start a", "start b", "start c"]);
}

#[test]
fn a_resume_interrupts_a_drain_after_its_present_guest() {
    let (fleet, dockerd) = pair(&["a", "b"]);
    dockerd.hold("b", true);
    thread::scope(|scope| {
        let draining = scope.spawn(|| run(&fleet[0], "node drain pve-2"));
        until("it has begun", LATER, || dockerd.actions(), |all| *all == ["stop b"]);
        run(&fleet[0], "node drain pve-2").exits(4).says(&["is being drained"]);
        run(&fleet[0], "node resume pve-2 --detach").exits(0);
        dockerd.hold("b", false);
        assert!(draining.join().unwrap().exits(1).stdout.contains("interrupted by a resume"));
    });
    until("it has ended", LATER, || phase(&fleet[1]), Value::is_null);
    assert_eq!(dockerd.actions(), ["stop b", "start b"]);
}

#[test]
fn a_guest_that_does_not_stop_leaves_the_drain_incomplete_and_the_others_stopped() {
    let (fleet, dockerd) = pair(&["a"]);
    dockerd.make("b", json!({"refuses": "device or resource busy"}));
    shows(&fleet[1], "b", |b| b["since"].is_string());
    let drained = run(&fleet[0], "node drain pve-2").exits(1);
    assert!(drained.stdout.contains("device or resource busy"), "{drained:?}");
    assert_eq!(
        (phase(&fleet[1]), dockerd.actions()),
        (json!("incomplete"), vec!["stop b".into(), "stop a".into()])
    );
    run(&fleet[0], "node resume pve-2").exits(0);
}

#[test]
fn nobody_is_alarmed_when_a_node_in_maintenance_goes_down() {
    let (mut fleet, _dockerd) = pair(&[]);
    let hook = Server::start(Protocol::Http);
    fleet[0].set("notify/hook", json!({"type": "webhook", "method": "post", "url": format!("http://localhost:{}/", hook.port)}));
    fleet[0].set("notify/all", json!({"type": "matcher", "target": ["hook"]}));
    until("it is in force", LATER, || fleet[0].why_not_in_use("notify/all"), Value::is_null);
    run(&fleet[0], "node drain pve-2 --mark-only").exits(0);

    fleet[1].kill();
    until("it is down", LATER, || fleet[0].state_of("pve-2"), |state| state == "down");

    // Notifications are delivered in order.
    fleet[0].set("app/after", json!({"n": 1}));
    hook.gets(&["app/after"]);
    assert_eq!(hook.count(r#""kind":"down""#), 0);
    assert!(
        fleet[0]
            .client()
            .get("/metrics")
            .unwrap()
            .as_str()
            .unwrap()
            .contains("\npeerage_members_failed 0\n")
    );
    run(&fleet[0], "node resume pve-2").exits(5).says(&["--mark-only"]);
    run(&fleet[0], "node resume pve-2 --mark-only").exits(0);
    assert_eq!(phase(&fleet[0]), Value::Null);
}
