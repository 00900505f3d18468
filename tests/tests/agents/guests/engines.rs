//! Engines with old or new API versions, many containers, hangs or invalid responses.

use std::fs;
use std::os::unix::fs::symlink;
use std::time::Duration;

use peerage_tests::Agent;
use peerage_tests::dockerd::{Dockerd, Mood, only};
use peerage_tests::patience::{LATER, until};
use peerage_tests::process::rss_bytes;
use serde_json::{Value, json};

use super::{branch, guests, names, run, shows};

fn alone(dockerd: &Dockerd) -> Agent {
    let mut agent = dockerd.agent("pve-1");
    agent.restart();
    agent
}

#[track_caller]
fn is(agent: &Agent, health: &str) -> Value {
    let engine = || branch(agent, "pve-1")["engines"][0].clone();
    until(&format!("the engine is {health}"), LATER, engine, |engine| engine["health"] == health)
}

#[test]
fn the_lower_of_two_versions_is_spoken() {
    for (versions, prefix) in
        [((24, 24), "/v1.24"), ((12, 41), "/v1.41"), ((44, 55), "/v1.52"), ((60, 70), "")]
    {
        let dockerd = Dockerd::speaking(versions, &["web"]);
        let agent = alone(&dockerd);
        shows(&agent, "web", |web| web["state"] == "running");
        dockerd.set("web", "paused");
        shows(&agent, "web", |web| web["state"] == "paused");
        let last = dockerd.requests().into_iter().rfind(|path| path.contains("containers/json"));
        assert_eq!(last, Some(format!("{prefix}/containers/json?all=1")), "{versions:?}");
    }
}

#[test]
fn a_state_that_nobody_has_thought_of_loses_no_container_and_no_name_moves_the_cursor() {
    let dockerd = Dockerd::with(&["web", "a\u{1b}[2J/b"]);
    dockerd.set("web", "hibernating");
    let agent = alone(&dockerd);
    let web = shows(&agent, "web", Value::is_object);
    assert_eq!((&web["state"], &web["engine_state"]), (&json!("unknown"), &json!("hibernating")));
    assert_eq!(names(&guests(&agent, "")), ["_a[2J_b", "web"]);
}

#[test]
fn of_500_containers_only_the_one_that_changes_is_inspected_again() {
    let all: Vec<String> = (0..500).map(|number| format!("c{number}")).collect();
    let dockerd = Dockerd::with(&all.iter().map(String::as_str).collect::<Vec<_>>());
    let agent = alone(&dockerd);
    let dated = || guests(&agent, "").iter().filter(|guest| guest["since"].is_string()).count();
    until("all are inspected", LATER, dated, |count| *count == 500);
    let inspections = || dockerd.requests().iter().filter(|path| path.len() > 64).count();
    let before = inspections();

    dockerd.set("c7", "exited");

    shows(&agent, "c7", |guest| guest["engine_state"] == "exited (0)");
    assert_eq!((before, inspections()), (500, 501));
}

#[test]
fn a_container_that_died_is_shown_as_stopped_although_the_list_of_its_engine_lags() {
    for mood in [Mood::StaleList, Mood::StaleUntilInspected] {
        let dockerd = Dockerd::with(&["web"]);
        let agent = alone(&dockerd);
        shows(&agent, "web", |web| web["since"].is_string());

        dockerd.behave(mood);
        dockerd.set("web", "exited");

        shows(&agent, "web", |web| web["engine_state"] == "exited (0)");
    }
}

#[test]
fn an_answer_of_100_mb_or_of_nonsense_leaves_the_last_guests_with_their_age() {
    let dockerd = Dockerd::with(&["web"]);
    let agent = alone(&dockerd);
    shows(&agent, "web", |web| web["state"] == "running");
    let before = rss_bytes(agent.pid());
    for (mood, words) in [(Mood::Flood, "larger than 16 MiB"), (Mood::Nonsense, "cannot be parsed")] {
        dockerd.behave(mood);
        let engine = is(&agent, "failed");
        assert!(engine["message"].as_str().unwrap().contains(words), "{engine}");
        shows(&agent, "web", |web| web["state"] == "running" && web["age_s"].is_number());
        assert!(rss_bytes(agent.pid()) - before < 60e6);

        dockerd.behave(Mood::Well);
        shows(&agent, "web", |web| web["age_s"].is_null());
    }
}

#[test]
fn events_that_break_off_in_the_middle_of_a_line_are_followed_by_the_whole_list() {
    let dockerd = Dockerd::with(&["web"]);
    let agent = alone(&dockerd);
    shows(&agent, "web", |web| web["state"] == "running");
    dockerd.behave(Mood::CutEvents);
    for state in ["paused", "running", "paused"] {
        dockerd.set("web", state);
        shows(&agent, "web", |web| web["state"] == state && web["age_s"].is_null());
    }
}

#[test]
fn an_engine_that_hangs_delays_no_other_is_a_notice_and_heals_alone() {
    let (docker, podman) = (Dockerd::with(&["web"]), Dockerd::with(&["db"]));
    let mut agent = Agent::named("pve-1")
        .config(&only(&[("docker", docker.socket()), ("podman", podman.socket())]));
    agent.restart();
    shows(&agent, "web", Value::is_object);

    docker.behave(Mood::Hung);
    docker.set("web", "exited");

    is(&agent, "hung");
    run(&agent, "guest pause pve-1/db").exits(0);
    let listed = run(&agent, "guests").exits(0);
    assert!(
        listed.stdout.contains("running (running, ") && listed.stdout.contains("paused"),
        "{listed:?}"
    );
    listed.says(&["docker on pve-1 (hung): it does not answer"]);
    assert!(agent.status().to_string().contains("docker (hung)"));
    docker.behave(Mood::Well);
    shows(&agent, "web", |web| web["state"] == "stopped" && web["age_s"].is_null());
    until(
        "the notice ends",
        Duration::from_secs(5),
        || agent.status().to_string(),
        |it| !it.contains("hung"),
    );
}

#[test]
fn an_agent_that_starts_while_its_engine_is_away_shows_the_guests_of_its_last_run() {
    let dockerd = Dockerd::with(&["web"]);
    let mut agent = alone(&dockerd);
    shows(&agent, "web", Value::is_object);
    agent.stop();
    dockerd.stop();
    agent.restart();
    shows(&agent, "web", |web| web["state"] == "unknown" && web["age_s"].is_number());
}

#[test]
fn one_name_in_two_engines_is_refused_in_its_short_form_with_both_long_ones() {
    let (dockerd, lxc) = (Dockerd::with(&["web"]), tempfile::tempdir().unwrap());
    fs::create_dir(lxc.path().join("web")).unwrap();
    fs::write(lxc.path().join("web/config"), "lxc.net.0.hwaddr = 00:16:3E:00:00:07\n").unwrap();
    let mut agent = Agent::named("pve-1")
        .config(&only(&[("docker", dockerd.socket()), ("lxc", lxc.path().into())]));
    agent.restart();
    until("both are listed", LATER, || guests(&agent, "").len(), |count| *count == 2);

    run(&agent, "guest stop pve-1/web").exits(2).says(&["pve-1/docker:web or pve-1/lxc:web"]);

    assert_eq!(dockerd.actions(), [""; 0]);
    assert_eq!(run(&agent, "guest show pve-1/lxc:web --json").exits(0).json()["state"], "stopped");
    assert_eq!(
        run(&agent, "who-has 00-16-3e-00-00-07 --json").exits(0).json()[0]["guest"]["engine"],
        "lxc"
    );
}

#[test]
fn of_the_files_of_proxmox_ve_only_the_guests_of_this_host_are_listed() {
    let pve = tempfile::tempdir().unwrap();
    let write = |file: &str, text: &str| {
        let path = pve.path().join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    };
    let entry = |node, kind| json!({"node": node, "type": kind, "version": 1});
    let ids = json!({"100": entry("a", "qemu"), "101": entry("a", "lxc"), "102": entry("b", "qemu"), "900": entry("a", "qemu")});
    write(".vmlist", &json!({"version": 9, "ids": ids}).to_string());
    write(
        ".rrd",
        "pve2-node/a:9:x\npve2.3-vm/100:77:mail:running:0:1\npve-vm-9.0/101:0:dns:stopped:0:1\n",
    );
    write(
        "nodes/a/qemu-server/100.conf",
        "name: mail\nnet0: virtio=BC:24:11:00:00:01,bridge=vmbr0\ntags: prod;mx\n[old]\nname: x\n",
    );
    write("nodes/a/qemu-server/900.conf", "name: golden\ntemplate: 1\n");
    write("nodes/a/lxc/101.conf", "hostname: dns\nonboot: 1\n");
    write("ha/resources.cfg", "vm: 100\n\tstate started\n");
    symlink("nodes/a", pve.path().join("local")).unwrap();
    let mut agent = Agent::named("pve-1").config(&only(&[("pve", pve.path().into())]));
    agent.restart();

    shows(&agent, "mail", Value::is_object);

    let told = |it: &Value| {
        json!([
            it["key"],
            it["kind"],
            it["state"],
            it["macs"],
            it["tags"],
            it["managed_by"]["kind"]
        ])
    };
    assert_eq!(
        guests(&agent, "").iter().map(told).collect::<Value>(),
        json!([
            ["101", "container", "stopped", [], [], "autostart"],
            ["100", "vm", "running", ["bc:24:11:00:00:01"], ["mx", "prod"], "ha"],
        ])
    );
    write(".rrd", "pve2.3-vm/100:77:mail:paused:0:1\n");
    shows(&agent, "mail", |mail| mail["state"] == "paused");
}

#[test]
fn a_configuration_that_names_no_engine_or_no_path_is_told() {
    for (config, words) in [
        ("[guests]\ndokker = 'off'", "there are: docker"),
        ("[guests]\ndocker = 'on'", "begins with /"),
    ] {
        Agent::named("pve-1").config(config).run_to_end().exits(2).says(&[words]);
    }
}
