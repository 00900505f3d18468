//! Power actions on guests through another node: authorization and at-most-once execution.

use std::thread;
use std::time::Duration;

use peerage_tests::clients::https::request_with_token;
use peerage_tests::programs::dockerd::{Dockerd, engines_config};
use peerage_tests::wait::{LATER, until};
use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};

use super::{fleet_with_containers, guest_names, list_guests, run_cli_line, wait_for_guest};

#[track_caller]
pub(super) fn wait_for_action(dockerd: &Dockerd, action: &str) {
    until(
        "the engine is asked",
        LATER,
        || dockerd.requested_actions(),
        |all| all.iter().any(|one| one == action),
    );
}

#[test]
fn remote_power_actions_work_and_emit_events() {
    let (fleet, dockerd) = fleet_with_containers(&["web"]);
    for (action, state) in [
        ("pause", "paused"),
        ("resume", "running"),
        ("restart", "running"),
        ("stop", "stopped"),
        ("start", "running"),
        ("kill", "stopped"),
    ] {
        let powered = run_cli_line(&fleet[0], &format!("guest {action} pve-2/web --json"))
            .assert_exit(0)
            .json();
        assert_eq!(
            (&powered["state"], &powered["changed"]),
            (&json!(state), &json!(true)),
            "{action}"
        );
    }
    assert_eq!(
        run_cli_line(&fleet[0], "guest stop pve-2/web --json").assert_exit(0).json()["changed"],
        false
    );
    run_cli_line(&fleet[0], "guest pause pve-2/web")
        .assert_exit(4)
        .assert_stderr_contains(&["it is stopped"]);
    run_cli_line(&fleet[0], "guest stop pve-2/db").assert_exit(3);
    run_cli_line(&fleet[0], "guest stop pve-9/web").assert_exit(3);
    assert_eq!(
        dockerd.requested_actions(),
        ["pause web", "unpause web", "restart web", "stop web", "start web", "kill web"]
    );

    let events = run_cli_line(&fleet[1], "events --json").assert_exit(0).stdout;
    let events = events.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let steps: Vec<Value> = events.filter(|event| event["kind"] == "guest-power").take(3).collect();
    assert_eq!(
        steps.iter().map(|event| &event["data"]["step"]).collect::<Vec<_>>(),
        ["asked", "accepted", "done"]
    );
    assert!(
        steps[0]["message"].as_str().unwrap().ends_with("via pve-1 requested to pause it"),
        "{steps:?}"
    );
    assert!(
        run_cli_line(&fleet[0], "guest show pve-2/web")
            .assert_exit(0)
            .stdout
            .contains("requested to kill it")
    );
}

/// A node rate-limits its guest updates to other nodes by pausing after each one. The test triggers
/// such a pause through a second engine just before each power action. The guest list must still be
/// current when the action returns.
#[test]
fn guest_list_reflects_an_action_as_soon_as_it_returns() {
    let (docker, podman) = (Dockerd::with_containers(&["web"]), Dockerd::with_containers(&["db"]));
    let engines = engines_config(&[("docker", docker.socket()), ("podman", podman.socket())]);
    let fleet = Fleet::create_from_agents(vec![
        Agent::new("pve-1"),
        Agent::new("pve-2").with_config(&engines),
    ]);
    wait_for_guest(&fleet[0], "web", Value::is_object);
    wait_for_guest(&fleet[0], "db", Value::is_object);

    for lead_ms in [10, 20, 30] {
        for (action, state) in [("pause", "paused"), ("resume", "running")] {
            podman.set_container_state("db", state);
            thread::sleep(Duration::from_millis(lead_ms));
            let order = json!({"action": action});
            fleet[0].client().post("guests/pve-2/docker/web/power", &order).unwrap();

            assert_eq!(list_guests(&fleet[0], "name:web")[0]["state"], state);
        }
    }
}

#[test]
fn engine_errors_are_passed_on_and_hung_actions_time_out() {
    let (fleet, dockerd) = fleet_with_containers(&["web"]);
    dockerd.create_container(
        "db",
        json!({"refuses": "driver failed programming external connectivity"}),
    );
    wait_for_guest(&fleet[0], "db", Value::is_object);
    run_cli_line(&fleet[0], "guest restart pve-2/db")
        .assert_exit(1)
        .assert_stderr_contains(&["docker reports: driver failed programming"]);
    dockerd.set_actions_blocked("web", true);
    run_cli_line(&fleet[0], "guest stop pve-2/web --timeout 1s")
        .assert_exit(1)
        .assert_stderr_contains(&["docker has not answered"]);
    let has_stop = |paths: &Vec<String>| paths.iter().any(|path| path.ends_with("/stop?t=1"));
    until("the engine gets the timeout", LATER, || dockerd.requested_paths(), has_stop);
}

#[test]
fn restart_with_a_lost_response_runs_once() {
    let (fleet, dockerd) = fleet_with_containers(&["web"]);
    dockerd.set_actions_blocked("web", true);
    thread::scope(|scope| {
        let asking = scope
            .spawn(|| run_cli_line(&fleet[0], "guest restart pve-2/web --operation once --json"));
        wait_for_action(&dockerd, "restart web");
        fleet[1].pause();
        until("it is missed", LATER, || fleet[0].member_state("pve-2"), |state| state == "down");
        dockerd.set_actions_blocked("web", false);
        fleet[1].resume();
        // Whether the first command still gets its response depends on how soon the two nodes
        // reconnect.
        assert!([0, 5].contains(&asking.join().unwrap().code));
    });
    fleet.wait_all_alive();
    wait_for_guest(&fleet[0], "web", |web| web["age_s"].is_null());

    let again = run_cli_line(&fleet[0], "guest restart pve-2/web --operation once --json")
        .assert_exit(0)
        .json();

    assert_eq!(
        (&again["changed"], dockerd.requested_actions()),
        (&json!(true), vec!["restart web".to_owned()])
    );
    run_cli_line(&fleet[0], "guest stop pve-2/web --operation once")
        .assert_exit(2)
        .assert_stderr_contains(&["already used to restart"]);
}

#[test]
fn restart_is_not_repeated_after_an_agent_crash() {
    let (mut fleet, dockerd) = fleet_with_containers(&["web"]);
    run_cli_line(&fleet[0], "guest restart pve-2/web --operation once").assert_exit(0);
    fleet[1].kill();
    fleet[1].restart();
    wait_for_guest(&fleet[1], "web", Value::is_object);
    run_cli_line(&fleet[1], "guest restart pve-2/web --operation once")
        .assert_exit(1)
        .assert_stderr_contains(&["will not be repeated"]);
    assert_eq!(dockerd.requested_actions(), ["restart web"]);
}

#[test]
fn per_guest_permission_limits_visibility_and_actions() {
    let (fleet, dockerd) = fleet_with_containers(&["web", "secret-db"]);
    run_cli_line(&fleet[0], "user add ada").assert_exit(0);
    run_cli_line(
        &fleet[0],
        "grant add --to user:ada --role GuestOperator --path /nodes/pve-2/guests/docker/web",
    )
    .assert_exit(0);
    let token =
        run_cli_line(&fleet[0], "token create t --user ada --scope all").assert_exit(0).stdout;
    fleet.wait_converged();
    // Recreate the container. The permission must still apply, because it refers to the name and
    // not to the container ID.
    let old = wait_for_guest(&fleet[0], "web", Value::is_object);
    dockerd.create_container("web", json!({}));
    wait_for_guest(&fleet[0], "web", |web| web["id"] != old["id"]);
    let ask = |line: &str, body: &str| request_with_token(&fleet[0], token.trim(), line, body);

    let api = ["guests", "tree", "who-has?what=*", "guest-changes?for=1s", "nodes/pve-2/guests"];
    let pages = ["/guests", "/find?q=e", "/guests/pve-2/docker/web"].map(str::to_owned);
    for path in api.map(|path| format!("/api/v1/{path}")).iter().chain(&pages) {
        let (status, text) = ask(&format!("GET {path}"), "");
        assert!(
            status == 200 && text.contains("web") && !text.contains("secret-db"),
            "{path}: {text}"
        );
    }
    let stop = r#"{"action": "stop"}"#;
    for (line, body, status) in [
        ("GET /api/v1/guests/pve-2/docker/secret-db", "", 403),
        ("POST /api/v1/guests/pve-2/docker/secret-db/power", stop, 403),
        ("POST /api/v1/nodes/pve-2/guests/pve-2/docker/secret-db/power", stop, 403),
        ("PATCH /api/v1/guests/pve-2/docker/web/tags", r#"{"add": ["x"]}"#, 403),
        ("POST /api/v1/members/pve-2/drain", "{}", 403),
        ("POST /api/v1/guests/pve-2/docker/web/power", stop, 200),
    ] {
        assert_eq!(ask(line, body).0, status, "{line}");
    }
    assert_eq!(dockerd.requested_actions(), ["stop web"]);
}

#[test]
fn tags_select_guests_and_nodes_for_lists_and_actions() {
    let (fleet, dockerd) = fleet_with_containers(&["web-1", "web-2", "db"]);
    run_cli_line(&fleet[0], "guest tag name:web-* --add prod,edge").assert_exit(0);
    run_cli_line(&fleet[0], "guest tag pve-2/web-2 --remove edge").assert_exit(0);
    run_cli_line(&fleet[0], "guest tag pve-2/db --add Prod")
        .assert_exit(2)
        .assert_stderr_contains(&["is not a valid tag"]);
    run_cli_line(&fleet[0], "node tag pve-2 --add rack.1").assert_exit(0);
    fleet.wait_converged();
    assert_eq!(guest_names(&list_guests(&fleet[1], "tag:edge node-tag:rack.1")), ["web-1"]);
    assert_eq!(
        guest_names(
            run_cli_line(&fleet[1], "members tag:rack.1 --json")
                .assert_exit(0)
                .json()
                .as_array()
                .unwrap()
        ),
        ["pve-2"]
    );
    assert_eq!(
        run_cli_line(&fleet[0], "node inventory --ansible").assert_exit(0).json()["peerage_tag_rack_1"]
            ["hosts"],
        json!(["pve-2"])
    );

    dockerd.set_container_state("web-2", "exited");
    wait_for_guest(&fleet[0], "web-2", |web| web["state"] == "stopped");
    run_cli_line(&fleet[0], "guest stop web").assert_stderr_contains(&["web does not exist"]);
    run_cli_line(&fleet[0], "guest stop web*")
        .assert_exit(2)
        .assert_stderr_contains(&["is not a guest such as NODE/NAME"]);
    run_cli_line(&fleet[0], "guest stop tag:prod stat:running")
        .assert_exit(2)
        .assert_stderr_contains(&["is not a filter key"]);
    assert!(
        run_cli_line(&fleet[0], "guest kill tag:prod --dry-run")
            .assert_exit(0)
            .stdout
            .contains("web-1")
    );
    run_cli_line(&fleet[0], "guest stop tag:prod state:running").assert_exit(0);
    assert_eq!(dockerd.requested_actions(), ["stop web-1"]);
}

#[test]
fn registered_tag_requires_data_center_permission() {
    let (fleet, _dockerd) = fleet_with_containers(&["web"]);
    fleet[0].set_fields("options", json!({"registered-tags": ["backup"]}));
    run_cli_line(&fleet[0], "user add ada").assert_exit(0);
    run_cli_line(&fleet[0], "grant add --to user:ada --role Operator --path /nodes/pve-2")
        .assert_exit(0);
    let token =
        run_cli_line(&fleet[0], "token create t --user ada --scope all").assert_exit(0).stdout;
    let give = |tag: &str| {
        let body = json!({"add": [tag]}).to_string();
        request_with_token(
            &fleet[0],
            token.trim(),
            "PATCH /api/v1/guests/pve-2/docker/web/tags",
            &body,
        )
        .0
    };
    assert_eq!((give("mine"), give("backup")), (200, 403));
}

#[test]
fn commands_for_vms_skip_the_containers_of_a_filter_and_fail_for_named_ones() {
    let (fleet, dockerd) = fleet_with_containers(&["web", "db"]);
    let run = |line: &str| run_cli_line(&fleet[0], line);
    run("guest reset web").assert_exit(4).assert_stderr_contains(&["guest kill pve-2/docker:web"]);

    for template in ["reset {}", "snapshot add {} first", "backup {}", "migrate {} pve-1"] {
        let run_for = |guests| run(&format!("guest {} --json", template.replace("{}", guests)));
        let statuses = |reports: Value| {
            Vec::from_iter(
                reports.as_array().unwrap().iter().map(|report| report["status"].clone()),
            )
        };
        assert_eq!(statuses(run_for("node:pve-2").assert_exit(0).json()), ["skipped"; 2]);
        assert_eq!(statuses(run_for("web pve-2/db").assert_exit(1).json()), ["failed"; 2]);
        assert_eq!(run_for("web missing").assert_exit(3).stdout, "");
    }
    assert!(dockerd.requested_actions().is_empty());
}
