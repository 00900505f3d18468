//! Draining a node, and resuming it.

use std::thread;

use peerage_tests::Agent;
use peerage_tests::helper::HelperProcess;
use peerage_tests::programs::servers::{Protocol, RecordingServer};
use peerage_tests::wait::{LATER, until};
use serde_json::{Value, json};

use super::{fleet_with_containers, list_guests, run_cli_line, wait_for_guest};
use crate::api::targets::{set_matcher, webhook_target};
use crate::monitor::doctor::assert_diagnosed;

fn maintenance_phase(agent: &Agent) -> Value {
    agent.members()[1]["maintenance"]["phase"].clone()
}

#[test]
fn drain_stops_newest_guest_first_and_resume_restarts_them() {
    let (mut fleet, dockerd) = fleet_with_containers(&["db", "web", "old"]);
    dockerd.set_container_state("old", "exited");
    dockerd.create_container("task", json!({"com.docker.swarm.service.name": "jobs"}));
    wait_for_guest(&fleet[1], "task", |task| task["since"].is_string());

    let plan = run_cli_line(&fleet[0], "node drain pve-2 --dry-run --json").assert_exit(0).json();
    let steps =
        plan["steps"].as_array().unwrap().iter().map(|step| json!([step["name"], step["outcome"]]));
    assert_eq!(
        steps.collect::<Value>(),
        json!([["web", "planned"], ["db", "planned"], ["task", "left"]])
    );
    run_cli_line(&fleet[0], "node drain pve-2 --dry-run")
        .assert_exit(0)
        .assert_stderr_contains(&["nothing was changed"]);
    assert_eq!((maintenance_phase(&fleet[1]), dockerd.requested_actions().len()), (Value::Null, 0));

    run_cli_line(&fleet[0], "node drain pve-2 --reason disks")
        .assert_exit(0)
        .assert_stderr_contains(&["about to stop 2 guests", "(drained)"]);
    until("all know", LATER, || maintenance_phase(&fleet[0]), |phase| phase == "drained");
    assert!(
        run_cli_line(&fleet[0], "members state:maintenance")
            .assert_exit(0)
            .stdout
            .contains("in maintenance (drained)")
    );
    fleet[1].kill();
    fleet[1].restart();
    fleet.wait_all_alive();
    run_cli_line(&fleet[0], "node resume pve-2")
        .assert_exit(0)
        .assert_stderr_contains(&["out of maintenance"]);

    assert_eq!(dockerd.requested_actions(), ["stop web", "stop db", "start db", "start web"]);
    until("all know", LATER, || maintenance_phase(&fleet[0]), Value::is_null);
}

/// The engines start their guests at a boot, also on a node that is drained.
#[test]
fn drained_node_on_which_a_guest_starts_is_no_longer_shown_as_drained() {
    let (fleet, dockerd) = fleet_with_containers(&["db"]);
    run_cli_line(&fleet[0], "node drain pve-2").assert_exit(0);
    until("all know", LATER, || maintenance_phase(&fleet[0]), |phase| phase == "drained");

    dockerd.set_container_state("db", "running");

    until("it is reported", LATER, || maintenance_phase(&fleet[0]), |phase| phase == "incomplete");
    run_cli_line(&fleet[0], "node drain pve-2")
        .assert_exit(0)
        .assert_stderr_contains(&["(drained)"]);
    run_cli_line(&fleet[0], "node resume pve-2").assert_exit(0);
    assert_eq!(dockerd.requested_actions(), ["stop db", "stop db", "start db"]);
}

#[test]
fn drain_interrupted_by_a_crash_is_reported_and_resumable() {
    let (mut fleet, dockerd) = fleet_with_containers(&["a", "b", "c"]);
    dockerd.set_actions_blocked("b", true);
    run_cli_line(&fleet[0], "node drain pve-2 --detach").assert_exit(0);
    until(
        "it has come to b",
        LATER,
        || dockerd.requested_actions(),
        |all| *all == ["stop c", "stop b"],
    );

    fleet[1].kill();
    dockerd.set_actions_blocked("b", false);
    fleet[1].restart();

    until("it is reported", LATER, || maintenance_phase(&fleet[0]), |phase| phase == "incomplete");
    wait_for_guest(&fleet[1], "b", |b| b["state"] == "stopped");
    run_cli_line(&fleet[1], "node drain pve-2").assert_exit(0);
    run_cli_line(&fleet[1], "node resume pve-2").assert_exit(0);
    assert_eq!(
        dockerd.requested_actions(),
        ["stop c", "stop b", "stop a", "start a", "start b", "start c"]
    );
}

#[test]
fn resume_interrupts_a_drain_after_the_current_guest() {
    let (fleet, dockerd) = fleet_with_containers(&["a", "b"]);
    dockerd.set_actions_blocked("b", true);
    thread::scope(|scope| {
        let draining = scope.spawn(|| run_cli_line(&fleet[0], "node drain pve-2"));
        until("it has begun", LATER, || dockerd.requested_actions(), |all| *all == ["stop b"]);
        run_cli_line(&fleet[0], "node drain pve-2")
            .assert_exit(4)
            .assert_stderr_contains(&["is being drained"]);
        run_cli_line(&fleet[0], "node resume pve-2 --detach").assert_exit(0);
        dockerd.set_actions_blocked("b", false);
        assert!(
            draining.join().unwrap().assert_exit(1).stdout.contains("because the node was resumed")
        );
    });
    until("it has ended", LATER, || maintenance_phase(&fleet[1]), Value::is_null);
    assert_eq!(dockerd.requested_actions(), ["stop b", "start b"]);
}

#[test]
fn drain_is_incomplete_if_one_guest_fails_to_stop() {
    let (fleet, dockerd) = fleet_with_containers(&["a"]);
    dockerd.create_container("b", json!({"refuses": "device or resource busy"}));
    wait_for_guest(&fleet[1], "b", |b| b["since"].is_string());
    let drained = run_cli_line(&fleet[0], "node drain pve-2").assert_exit(1);
    assert!(drained.stdout.contains("device or resource busy"), "{drained:?}");
    assert_eq!(
        (maintenance_phase(&fleet[1]), dockerd.requested_actions()),
        (json!("incomplete"), vec!["stop b".into(), "stop a".into()])
    );
    run_cli_line(&fleet[0], "node resume pve-2").assert_exit(0);
}

#[test]
fn node_going_down_in_maintenance_raises_no_alert() {
    let (mut fleet, _dockerd) = fleet_with_containers(&[]);
    let hook = RecordingServer::start(Protocol::Http);
    fleet[0].set_fields("notify/hook", json!({"type": "webhook", "method": "post", "url": format!("http://localhost:{}/", hook.port)}));
    fleet[0].set_fields("notify/all", json!({"type": "matcher", "target": ["hook"]}));
    until("it is in force", LATER, || fleet[0].reason_not_applied("notify/all"), Value::is_null);
    run_cli_line(&fleet[0], "node drain pve-2 --mark-only").assert_exit(0);

    fleet[1].kill();
    until("it is down", LATER, || fleet[0].member_state("pve-2"), |state| state == "down");

    // Make a later write and wait for its notification. Notifications are delivered in order, so an
    // alert about the down node would have arrived by then.
    fleet[0].set_fields("app/after", json!({"n": 1}));
    hook.wait_for(&["app/after"]);
    assert_eq!(hook.count_occurrences(r#""kind":"down""#), 0);
    assert!(
        fleet[0]
            .client()
            .get("/metrics")
            .unwrap()
            .as_str()
            .unwrap()
            .contains("\npeerage_members_failed 0\n")
    );
    run_cli_line(&fleet[0], "node resume pve-2")
        .assert_exit(5)
        .assert_stderr_contains(&["--mark-only"]);
    run_cli_line(&fleet[0], "node resume pve-2 --mark-only").assert_exit(0);
    assert_eq!(maintenance_phase(&fleet[0]), Value::Null);
}

#[test]
fn rollout_drains_the_node_and_starts_its_guests_again() {
    let (fleet, _dockerd) = fleet_with_containers(&["web"]);
    let cluster = crate::rollouts::Cluster::of(fleet);
    let first = &cluster.fleet[0];
    cluster.set("hold-pve-2", true);
    run_cli_line(first, "rollout work --on pve-2 --drain --detach").assert_exit(0);
    cluster.wait_for_log("pve-2");
    wait_for_guest(first, "web", |guest| guest["state"] == "stopped");
    cluster.set("hold-pve-2", false);
    run_cli_line(first, "rollout status --follow").assert_exit(0);
    wait_for_guest(first, "web", |guest| guest["state"] == "running");
    assert!(first.members().iter().all(|member| member["maintenance"].is_null()));
}

#[test]
fn resume_fails_once_and_names_a_guest_that_is_gone() {
    let (fleet, dockerd) = fleet_with_containers(&["db", "web"]);
    run_cli_line(&fleet[0], "node drain pve-2").assert_exit(0);
    dockerd.remove_container("db");
    until("it is gone", LATER, || list_guests(&fleet[1], "").len(), |count| *count == 1);
    run_cli_line(&fleet[0], "node resume pve-2")
        .assert_exit(1)
        .assert_stderr_contains(&["changed state: db"]);
    wait_for_guest(&fleet[1], "web", |web| web["state"] == "running");
    run_cli_line(&fleet[0], "node resume pve-2").assert_exit(0);
}

#[test]
fn reboot_without_a_drain_names_the_running_guests() {
    let (fleet, dockerd) = fleet_with_containers(&["db", "old", "web"]);
    let _helper = HelperProcess::start_for_agent(&fleet[1], "[updates]\nreboot = ['true']");
    dockerd.set_container_state("old", "exited");
    wait_for_guest(&fleet[0], "old", |old| old["state"] == "stopped");
    let plan = |words| run_cli_line(&fleet[0], words).assert_exit(0).stdout;
    assert!(plan("node reboot pve-2 --dry-run").contains("go down with the host: db, web"));
    assert!(!plan("node reboot pve-2 --dry-run --drain").contains("db"));
}

#[test]
fn node_that_does_not_return_from_maintenance_is_reported() {
    let ((mut fleet, _dockerd), hook) =
        (fleet_with_containers(&[]), RecordingServer::start(Protocol::Http));
    fleet[0].set_fields("notify/hook", webhook_target(&hook, "http"));
    set_matcher(&fleet, json!({"target": ["hook"]}));
    run_cli_line(&fleet[0], "node drain pve-2 --mark-only").assert_exit(0);
    fleet[1].kill();
    fleet.wait_for_member_state("pve-2", &["down"], LATER);
    assert_diagnosed(&fleet[0], &[], "WARNING", "pve-2 is offline, and in maintenance mode");
    run_cli_line(&fleet[0], "node resume pve-2 --mark-only").assert_exit(0);
    hook.wait_for(&["pve-2 is offline: its maintenance has ended"]);
}
