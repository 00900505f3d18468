//! Power actions on guests through another node: authorization and at-most-once execution.

use std::thread;
use std::time::Duration;

use peerage_tests::dockerd::{Dockerd, only};
use peerage_tests::pages::ask_with_token;
use peerage_tests::patience::{LATER, until};
use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};

use super::{guests, names, pair, run, shows};

#[track_caller]
fn is_asked(dockerd: &Dockerd, action: &str) {
    until(
        "the engine is asked",
        LATER,
        || dockerd.actions(),
        |all| all.iter().any(|one| one == action),
    );
}

#[test]
fn each_action_is_done_from_another_node_and_its_steps_are_events() {
    let (fleet, dockerd) = pair(&["web"]);
    for (action, state) in [
        ("pause", "paused"),
        ("resume", "running"),
        ("restart", "running"),
        ("stop", "stopped"),
        ("start", "running"),
        ("kill", "stopped"),
    ] {
        let powered = run(&fleet[0], &format!("guest {action} pve-2/web --json")).exits(0).json();
        assert_eq!(
            (&powered["state"], &powered["changed"]),
            (&json!(state), &json!(true)),
            "{action}"
        );
    }
    assert_eq!(run(&fleet[0], "guest stop pve-2/web --json").exits(0).json()["changed"], false);
    run(&fleet[0], "guest pause pve-2/web").exits(4).says(&["it is stopped"]);
    run(&fleet[0], "guest stop pve-2/db").exits(3);
    run(&fleet[0], "guest stop pve-9/web").exits(3);
    assert_eq!(
        dockerd.actions(),
        ["pause web", "unpause web", "restart web", "stop web", "start web", "kill web"]
    );

    let events = run(&fleet[1], "events --json").exits(0).stdout;
    let events = events.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let steps: Vec<Value> = events.filter(|event| event["kind"] == "guest-power").take(3).collect();
    assert_eq!(
        steps.iter().map(|event| &event["data"]["step"]).collect::<Vec<_>>(),
        ["asked", "accepted", "done"]
    );
    assert!(
        steps[0]["message"].as_str().unwrap().ends_with("via pve-1 asks to pause it"),
        "{steps:?}"
    );
    assert!(run(&fleet[0], "guest show pve-2/web").exits(0).stdout.contains("asks to kill it"));
}

/// A node pauses after each response about another node's guests. A second engine changes shortly
/// before each action, so that the action completes during that pause.
#[test]
fn the_list_shows_an_action_as_soon_as_it_is_answered() {
    let (docker, podman) = (Dockerd::with(&["web"]), Dockerd::with(&["db"]));
    let engines = only(&[("docker", docker.socket()), ("podman", podman.socket())]);
    let fleet =
        Fleet::found_of(vec![Agent::named("pve-1"), Agent::named("pve-2").config(&engines)]);
    shows(&fleet[0], "web", Value::is_object);
    shows(&fleet[0], "db", Value::is_object);

    for lead_ms in [10, 20, 30] {
        for (action, state) in [("pause", "paused"), ("resume", "running")] {
            podman.set("db", state);
            thread::sleep(Duration::from_millis(lead_ms));
            let order = json!({"action": action});
            fleet[0].client().post("guests/pve-2/docker/web/power", &order).unwrap();

            assert_eq!(guests(&fleet[0], "name:web")[0]["state"], state);
        }
    }
}

#[test]
fn the_engines_own_error_is_passed_on_and_one_that_never_answers_has_a_deadline() {
    let (fleet, dockerd) = pair(&["web"]);
    dockerd.make("db", json!({"refuses": "driver failed programming external connectivity"}));
    shows(&fleet[0], "db", Value::is_object);
    run(&fleet[0], "guest restart pve-2/db")
        .exits(1)
        .says(&["docker says: driver failed programming"]);
    dockerd.hold("web", true);
    run(&fleet[0], "guest stop pve-2/web --timeout 1s").exits(1).says(&["docker has not answered"]);
    assert!(dockerd.requests().iter().any(|path| path.ends_with("/stop?t=1")));
}

#[test]
fn a_restart_whose_answer_is_lost_happens_once() {
    let (fleet, dockerd) = pair(&["web"]);
    dockerd.hold("web", true);
    thread::scope(|scope| {
        let asking =
            scope.spawn(|| run(&fleet[0], "guest restart pve-2/web --operation once --json"));
        is_asked(&dockerd, "restart web");
        fleet[1].pause();
        until("it is missed", LATER, || fleet[0].state_of("pve-2"), |state| state == "down");
        dockerd.hold("web", false);
        fleet[1].resume();
        // Whether the first command still gets its response depends on how soon the two nodes
        // reconnect.
        assert!([0, 5].contains(&asking.join().unwrap().code));
    });
    fleet.all_see_all();
    shows(&fleet[0], "web", |web| web["age_s"].is_null());

    let again = run(&fleet[0], "guest restart pve-2/web --operation once --json").exits(0).json();

    assert_eq!(
        (&again["changed"], dockerd.actions()),
        (&json!(true), vec!["restart web".to_owned()])
    );
    run(&fleet[0], "guest stop pve-2/web --operation once").exits(2).says(&["was to restart"]);
}

#[test]
fn a_restart_is_not_repeated_after_a_crash_of_the_agent() {
    let (mut fleet, dockerd) = pair(&["web"]);
    run(&fleet[0], "guest restart pve-2/web --operation once").exits(0);
    fleet[1].kill();
    fleet[1].restart();
    shows(&fleet[1], "web", Value::is_object);
    run(&fleet[1], "guest restart pve-2/web --operation once").exits(1).says(&["is not repeated"]);
    assert_eq!(dockerd.actions(), ["restart web"]);
}

#[test]
fn a_user_who_may_power_one_guest_sees_and_touches_that_one_only() {
    let (fleet, dockerd) = pair(&["web", "secret-db"]);
    run(&fleet[0], "user add ada").exits(0);
    run(
        &fleet[0],
        "grant add --to user:ada --role GuestOperator --path /nodes/pve-2/guests/docker/web",
    )
    .exits(0);
    let token = run(&fleet[0], "token create t --user ada --scope all").exits(0).stdout;
    fleet.converged();
    // The permission is tied to the name, so it survives recreating the container.
    let old = shows(&fleet[0], "web", Value::is_object);
    dockerd.make("web", json!({}));
    shows(&fleet[0], "web", |web| web["id"] != old["id"]);
    let ask = |line: &str, body: &str| ask_with_token(&fleet[0], token.trim(), line, body);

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
    assert_eq!(dockerd.actions(), ["stop web"]);
}

#[test]
fn tags_choose_guests_and_nodes_in_lists_and_for_actions() {
    let (fleet, dockerd) = pair(&["web-1", "web-2", "db"]);
    run(&fleet[0], "guest tag name:web-* --add prod,edge").exits(0);
    run(&fleet[0], "guest tag pve-2/web-2 --remove edge").exits(0);
    run(&fleet[0], "guest tag pve-2/db --add Prod").exits(2).says(&["is not a valid tag"]);
    run(&fleet[0], "node tag pve-2 --add rack.1").exits(0);
    fleet.converged();
    assert_eq!(names(&guests(&fleet[1], "tag:edge node-tag:rack.1")), ["web-1"]);
    assert_eq!(
        names(run(&fleet[1], "members tag:rack.1 --json").exits(0).json().as_array().unwrap()),
        ["pve-2"]
    );
    assert_eq!(
        run(&fleet[0], "inventory --ansible").exits(0).json()["peerage_tag_rack_1"]["hosts"],
        json!(["pve-2"])
    );

    dockerd.set("web-2", "exited");
    shows(&fleet[0], "web-2", |web| web["state"] == "stopped");
    run(&fleet[0], "guest stop web").exits(2).says(&["neither names"]);
    run(&fleet[0], "guest stop tag:prod stat:running").exits(2).says(&["no key"]);
    assert!(run(&fleet[0], "guest kill tag:prod --dry-run").exits(0).stdout.contains("web-1"));
    run(&fleet[0], "guest stop tag:prod state:running").exits(0);
    assert_eq!(dockerd.actions(), ["stop web-1"]);
}

#[test]
fn a_registered_tag_is_given_only_by_who_may_change_the_data_center() {
    let (fleet, _dockerd) = pair(&["web"]);
    fleet[0].set("options", json!({"registered-tags": ["backup"]}));
    run(&fleet[0], "user add ada").exits(0);
    run(&fleet[0], "grant add --to user:ada --role Operator --path /nodes/pve-2").exits(0);
    let token = run(&fleet[0], "token create t --user ada --scope all").exits(0).stdout;
    let give = |tag: &str| {
        let body = json!({"add": [tag]}).to_string();
        ask_with_token(&fleet[0], token.trim(), "PATCH /api/v1/guests/pve-2/docker/web/tags", &body)
            .0
    };
    assert_eq!((give("mine"), give("backup")), (200, 403));
}
