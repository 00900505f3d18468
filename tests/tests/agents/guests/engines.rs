//! Tests with container engines that have old or new API versions, run many containers, hang, or
//! send invalid responses.

use std::fs;

use peerage_tests::Agent;
use peerage_tests::process::rss_bytes;
use peerage_tests::programs::dockerd::{Dockerd, DockerdMode, engines_config};
use peerage_tests::wait::{LATER, SOON, until};
use serde_json::{Value, json};

use super::{guest_names, list_guests, run_cli_line, tree_branch, wait_for_guest};

fn standalone_agent(dockerd: &Dockerd) -> Agent {
    let mut agent = dockerd.create_agent("pve-1");
    agent.restart();
    agent
}

#[track_caller]
fn wait_for_engine_health(agent: &Agent, health: &str) -> Value {
    let engine = || tree_branch(agent, "pve-1")["engines"][0].clone();
    until(&format!("the engine is {health}"), LATER, engine, |engine| engine["health"] == health)
}

#[test]
fn lower_api_version_is_negotiated() {
    for (versions, prefix) in
        [((24, 24), "/v1.24"), ((12, 41), "/v1.41"), ((44, 55), "/v1.52"), ((60, 70), "")]
    {
        let dockerd = Dockerd::with_api_versions(versions, &["web"]);
        let agent = standalone_agent(&dockerd);
        wait_for_guest(&agent, "web", |web| web["state"] == "running");
        dockerd.set_container_state("web", "paused");
        wait_for_guest(&agent, "web", |web| web["state"] == "paused");
        let last =
            dockerd.requested_paths().into_iter().rfind(|path| path.contains("containers/json"));
        assert_eq!(last, Some(format!("{prefix}/containers/json?all=1")), "{versions:?}");
    }
}

#[test]
fn unknown_state_is_listed_and_names_are_sanitized() {
    let dockerd = Dockerd::with_containers(&["web", "a\u{1b}[2J/b"]);
    dockerd.set_container_state("web", "hibernating");
    let agent = standalone_agent(&dockerd);
    let web = wait_for_guest(&agent, "web", Value::is_object);
    assert_eq!((&web["state"], &web["engine_state"]), (&json!("unknown"), &json!("hibernating")));
    assert_eq!(guest_names(&list_guests(&agent, "")), ["_a[2J_b", "web"]);
}

#[test]
fn only_the_changed_container_is_inspected_again() {
    let all: Vec<String> = (0..500).map(|number| format!("c{number}")).collect();
    let dockerd = Dockerd::with_containers(&all.iter().map(String::as_str).collect::<Vec<_>>());
    let agent = standalone_agent(&dockerd);
    let dated =
        || list_guests(&agent, "").iter().filter(|guest| guest["since"].is_string()).count();
    until("all are inspected", LATER, dated, |count| *count == 500);
    let inspections = || dockerd.requested_paths().iter().filter(|path| path.len() > 64).count();
    let before = inspections();

    dockerd.set_container_state("c7", "exited");

    wait_for_guest(&agent, "c7", |guest| guest["engine_state"] == "exited (0)");
    assert_eq!((before, inspections()), (500, 501));
}

#[test]
fn dead_container_shows_as_stopped_despite_a_stale_list() {
    for mode in [DockerdMode::StaleList, DockerdMode::StaleUntilInspected] {
        let dockerd = Dockerd::with_containers(&["web"]);
        let agent = standalone_agent(&dockerd);
        wait_for_guest(&agent, "web", |web| web["since"].is_string());

        dockerd.set_mode(mode);
        dockerd.set_container_state("web", "exited");

        wait_for_guest(&agent, "web", |web| web["engine_state"] == "exited (0)");
    }
}

#[test]
fn oversized_or_invalid_list_keeps_the_last_known_guests() {
    let dockerd = Dockerd::with_containers(&["web"]);
    let agent = standalone_agent(&dockerd);
    wait_for_guest(&agent, "web", |web| web["state"] == "running");
    let before = rss_bytes(agent.pid());
    for (mode, expected) in
        [(DockerdMode::Flood, "larger than 16 MiB"), (DockerdMode::InvalidJson, "cannot be parsed")]
    {
        dockerd.set_mode(mode);
        let engine = wait_for_engine_health(&agent, "failed");
        assert!(engine["message"].as_str().unwrap().contains(expected), "{engine}");
        wait_for_guest(&agent, "web", |web| web["state"] == "running" && web["age_s"].is_number());
        assert!(rss_bytes(agent.pid()) - before < 60e6);

        dockerd.set_mode(DockerdMode::Healthy);
        wait_for_guest(&agent, "web", |web| web["age_s"].is_null());
    }
}

#[test]
fn truncated_event_stream_triggers_a_full_list() {
    let dockerd = Dockerd::with_containers(&["web"]);
    let agent = standalone_agent(&dockerd);
    wait_for_guest(&agent, "web", |web| web["state"] == "running");
    dockerd.set_mode(DockerdMode::CutEvents);
    for state in ["paused", "running", "paused"] {
        dockerd.set_container_state("web", state);
        wait_for_guest(&agent, "web", |web| web["state"] == state && web["age_s"].is_null());
    }
}

#[test]
fn hung_engine_is_reported_blocks_no_other_and_recovers() {
    let (docker, podman) = (Dockerd::with_containers(&["web"]), Dockerd::with_containers(&["db"]));
    let mut agent = Agent::new("pve-1")
        .with_config(&engines_config(&[("docker", docker.socket()), ("podman", podman.socket())]));
    agent.restart();
    wait_for_guest(&agent, "web", Value::is_object);

    docker.set_mode(DockerdMode::Hung);
    docker.set_container_state("web", "exited");

    wait_for_engine_health(&agent, "hung");
    run_cli_line(&agent, "guest pause pve-1/db").assert_exit(0);
    let listed = run_cli_line(&agent, "guest list").assert_exit(0);
    assert!(
        listed.stdout.contains("running (running, ") && listed.stdout.contains("paused"),
        "{listed:?}"
    );
    listed.assert_stderr_contains(&["docker on pve-1 (hung): it does not answer"]);
    assert!(agent.status().to_string().contains("docker (hung)"));
    docker.set_mode(DockerdMode::Healthy);
    wait_for_guest(&agent, "web", |web| web["state"] == "stopped" && web["age_s"].is_null());
    until("the notice ends", SOON, || agent.status().to_string(), |it| !it.contains("hung"));
}

#[test]
fn cached_guests_are_shown_if_the_engine_is_down_at_start() {
    let dockerd = Dockerd::with_containers(&["web"]);
    let mut agent = standalone_agent(&dockerd);
    wait_for_guest(&agent, "web", Value::is_object);
    agent.stop();
    dockerd.stop();
    agent.restart();
    wait_for_guest(&agent, "web", |web| web["state"] == "unknown" && web["age_s"].is_number());
}

#[test]
fn guests_stay_listed_until_their_engine_answers_after_a_restart() {
    let dockerd = Dockerd::with_containers(&["web"]);
    let mut agent = standalone_agent(&dockerd);
    wait_for_guest(&agent, "web", Value::is_object);
    agent.stop();
    dockerd.set_mode(DockerdMode::Hung);

    agent.restart();

    assert_eq!(guest_names(&list_guests(&agent, "")), ["web"]);
    dockerd.set_mode(DockerdMode::Healthy);
    wait_for_guest(&agent, "web", |web| web["state"] == "running" && web["age_s"].is_null());
}

#[test]
fn ambiguous_guest_name_is_refused_with_both_full_names() {
    let (dockerd, lxc) = (Dockerd::with_containers(&["web"]), tempfile::tempdir().unwrap());
    fs::create_dir(lxc.path().join("web")).unwrap();
    fs::write(lxc.path().join("web/config"), "lxc.net.0.hwaddr = 00:16:3E:00:00:07\n").unwrap();
    let mut agent = Agent::new("pve-1")
        .with_config(&engines_config(&[("docker", dockerd.socket()), ("lxc", lxc.path().into())]));
    agent.restart();
    until("both are listed", LATER, || list_guests(&agent, "").len(), |count| *count == 2);

    run_cli_line(&agent, "guest stop pve-1/web")
        .assert_exit(2)
        .assert_stderr_contains(&["pve-1/docker:web or pve-1/lxc:web"]);

    assert_eq!(dockerd.requested_actions(), [""; 0]);
    assert_eq!(
        run_cli_line(&agent, "guest show pve-1/lxc:web --json").assert_exit(0).json()["state"],
        "stopped"
    );
    assert_eq!(
        run_cli_line(&agent, "who-has 00-16-3e-00-00-07 --json").assert_exit(0).json()[0]["guest"]
            ["engine"],
        "lxc"
    );
}

#[test]
fn unknown_engine_or_invalid_path_in_config_is_reported() {
    for (config, expected) in [
        ("[guests]\ndokker = 'off'", "valid engines: docker"),
        ("[guests]\ndocker = 'on'", "absolute path"),
    ] {
        Agent::new("pve-1")
            .with_config(config)
            .run_until_exit()
            .assert_exit(2)
            .assert_stderr_contains(&[expected]);
    }
}
