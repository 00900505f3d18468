//! Node names: renaming in a running cluster, and resolving name conflicts.

use std::thread;

use peerage_tests::wait::{LATER, SOON, until};
use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};

/// Number of rounds in which two nodes concurrently get the same name.
const CLASHES: usize = 8;

#[test]
fn rename_emits_event_and_survives_restart() {
    let mut fleet = Fleet::create(3);
    let mut events = fleet[2].open_event_stream("events?follow=true");

    // One node renames another, and the third observes it.
    fleet[0].run_cli(&["node", "rename", "pve-2", "db-1"]).assert_exit(0);

    let reported =
        std::iter::from_fn(|| events.next(SOON)).find(|event| event.data["kind"] == "renamed");
    let reported = reported.expect("a rename event is emitted").data;
    assert_eq!(
        (&reported["node"], reported["message"].as_str().unwrap()),
        (&json!("db-1"), "pve-2 was renamed to db-1")
    );
    fleet.wait_converged();
    fleet.kill_agents(&[0, 1, 2]);
    for n in 0..3 {
        fleet[n].restart();
    }
    fleet.wait_all_alive();
    for agent in fleet.iter() {
        assert_eq!(member_names(agent), ["db-1", "pve-1", "pve-3"]);
    }
}

#[test]
fn concurrent_renames_to_same_name_converge() {
    let fleet = Fleet::create(3);
    for round in 0..CLASHES {
        let name = format!("db-{round}");
        let rename = |on: &Agent, id: &Value| {
            let path = format!("members/{}", id.as_str().unwrap());
            on.client().patch(&path, &json!({ "name": name }))
        };
        let ids = [1, 2].map(|n: usize| fleet[n].status()["node"]["id"].clone());

        let outcomes = thread::scope(|scope| {
            let first = scope.spawn(|| rename(&fleet[0], &ids[0]));
            let second = scope.spawn(|| rename(&fleet[1], &ids[1]));
            [first.join().unwrap(), second.join().unwrap()]
        });

        let given = outcomes.iter().filter(|outcome| outcome.is_ok()).count();
        assert!(given > 0, "{outcomes:?}");
        fleet.wait_converged();
        // Poll, because a new name appears in the member list slightly after it is stored.
        let agreed = || fleet.iter().map(member_names).collect::<Vec<_>>();
        let shown =
            until("all show the same", SOON, agreed, |all| all.iter().all(|n| *n == all[0]));
        let holders = shown[0].iter().filter(|shown| **shown == name).count();
        let suffixed =
            shown[0].iter().filter(|shown| shown.starts_with(&format!("{name}~"))).count();
        assert_eq!((holders, suffixed), (1, given - 1), "{shown:?}");
    }
}

#[test]
fn name_conflict_after_partition_suffixes_later_node() {
    let mut fleet = Fleet::create(2);
    let tokens = [0, 1].map(|n: usize| fleet[n].create_join_token(json!({"uses": "any"})));
    // Each of the two members admits a node named "web" while the other member is down.
    fleet.kill_agents(&[1]);
    let mut first = Agent::start("web");
    first.join(&tokens[0]).expect("the name is free here");
    first.kill();
    fleet.kill_agents(&[0]);
    fleet[1].restart();
    let second = Agent::start("web");
    second.join(&tokens[1]).expect("here the name is free, too");
    let id = second.status()["node"]["id"].as_str().unwrap().to_owned();

    let mut events = second.open_event_stream("events?follow=true");
    fleet[0].restart();
    first.restart();

    fleet.push(first);
    fleet.push(second);
    fleet.wait_all_alive();
    let suffixed = format!("web~{}", &id[..8]);
    for agent in fleet.iter() {
        until(
            "the earlier has the name",
            LATER,
            || member_names(agent),
            |names| *names == ["pve-1", "pve-2", "web", &suffixed],
        );
    }
    let (first, second) = (&fleet[2], &fleet[3]);
    assert_eq!(first.status()["node"]["name"], "web");
    assert_eq!(first.status()["notice"], Value::Null);
    let notice = second.status()["notice"].to_string();
    assert!(notice.contains(&format!("peerage node rename {suffixed} NEW")), "{notice:?}");
    second
        .run_cli(&["status"])
        .assert_exit(0)
        .assert_stderr_contains(&["web", "peerage node rename"]);
    let reported = std::iter::from_fn(|| events.next(SOON));
    let reported = reported.map(|event| event.data["message"].to_string());
    let words = format!("peerage node rename {suffixed} NEW");
    assert!(
        reported.into_iter().any(|message| message.contains(&words)),
        "an event reports it too"
    );

    fleet[0].run_cli(&["node", "rename", &suffixed, "web-2"]).assert_exit(0);

    let notice = || fleet[3].status()["notice"].clone();
    until("there is nothing left to do", SOON, notice, Value::is_null);
    for agent in fleet.iter() {
        let renamed = ["pve-1", "pve-2", "web", "web-2"];
        until("the new name is on all", SOON, || member_names(agent), |names| *names == renamed);
    }
}

#[test]
fn names_are_case_insensitive() {
    let mut fleet = Fleet::create(2);
    let token = fleet[0].create_join_token(json!({"node_name": "PVE-*"}));
    let taken = Agent::start("PVE-2");
    let refused = taken.join(&token).unwrap_err();
    assert!(format!("{refused:?}").contains("taken"), "{refused:?}");
    let third = Agent::start("Pve-3");
    third.join(&token).expect("the pattern is for names of any case");
    fleet.push(third);
    fleet.wait_all_alive();

    fleet[0]
        .run_cli(&["node", "rename", "pve-3", "PVE-1"])
        .assert_exit(4)
        .assert_stderr_contains(&["taken"]);
    // A node may change the case of its own name.
    fleet[0]
        .run_cli(&["node", "rename", "PVE-3", "pve-3"])
        .assert_exit(0)
        .assert_stderr_contains(&["pve-3"]);
    for agent in fleet.iter() {
        let renamed = ["pve-1", "pve-2", "pve-3"];
        until("the new name is on all", SOON, || member_names(agent), |names| *names == renamed);
    }
}

#[test]
fn localhost_and_addresses_are_invalid_names() {
    let fleet = Fleet::create(1);
    let token = fleet[0].create_join_token(json!({"uses": "any"}));
    let joiner = Agent::start("web1");
    for name in ["localhost", "LOCALHOST", "localhost.localdomain", "localhost4"] {
        let refused = joiner.run_cli(&["join", &token, "--yes", "--name", name]).assert_exit(2);
        refused.assert_stderr_contains(&["every host uses it for itself"]);
    }
    for name in ["10.0.0.1", "10", "fd00::1"] {
        joiner
            .run_cli(&["join", &token, "--yes", "--name", name])
            .assert_exit(2)
            .assert_stderr_contains(&["address"]);
        fleet[0]
            .run_cli(&["node", "rename", "pve-1", name])
            .assert_exit(2)
            .assert_stderr_contains(&["address"]);
    }
    let mut agent = Agent::new("localhost");
    let ran = agent.run_until_exit();
    assert_eq!(ran.code, 2, "the configuration says so: {}", ran.stderr);
    ran.assert_stderr_contains(&["--name", "every host uses it for itself"]);
}

/// Returns the sorted member names.
fn member_names(agent: &Agent) -> Vec<String> {
    let members = agent.members();
    let mut names: Vec<_> =
        members.iter().map(|m| m["name"].as_str().unwrap_or_default().to_owned()).collect();
    names.sort();
    names
}

#[cfg(feature = "system")]
mod system {
    use std::process::{Command, Stdio};

    use peerage_tests::agent::kill_on_parent_exit;
    use peerage_tests::command::remove_inherited_env;
    use peerage_tests::{ProcessOutput, binary, command, report_skip, require_programs};

    use super::*;

    /// An agent on a host named `localhost` must start anyway, because the host might get its real
    /// name shortly after boot.
    #[test]
    fn agent_named_localhost_starts_with_notice() {
        let home = tempfile::tempdir().unwrap();
        let socket = home.path().join("s");
        let mut host = Command::new("unshare");
        host.args(["--uts", "sh", "-c", "hostname localhost && exec \"$0\" \"$@\""]);
        remove_inherited_env(&mut host);
        require_programs(&["unshare", "hostname"]);
        let works = Command::new("unshare").args(["--uts", "hostname", "localhost"]).output();
        if !works.is_ok_and(|output| output.status.success()) {
            return report_skip("only root can give a host another name (unshare, hostname)");
        }
        host.arg(binary::peerage_binary()).args(["agent", "--listen", "127.0.0.1:0", "--socket"]);
        host.arg(&socket).arg("--data-dir").arg(home.path().join("data")).stderr(Stdio::null());
        kill_on_parent_exit(&mut host);
        let mut host = host.spawn().unwrap();
        let ask = |args: &[&str]| {
            ProcessOutput::run(
                command::peerage_command().arg("--socket").arg(&socket).args(args),
                "",
            )
        };

        let status = || ask(&["status", "--json"]);
        let status = until("it responds", SOON, status, |ran| ran.code == 0).json();
        assert_eq!(status["node"]["name"], "localhost");
        let notice = status["notices"][0].to_string();
        assert!(notice.contains("every host uses it for itself"), "{notice}");
        ask(&["create", "north"]).assert_exit(4).assert_stderr_contains(&[
            "localhost",
            "hostnamectl set-hostname",
            "name =",
        ]);
        let fleet = Fleet::create(1);
        let token = fleet[0].create_join_token(json!({"uses": "any"}));
        ask(&["join", &token, "--yes"])
            .assert_exit(4)
            .assert_stderr_contains(&["localhost", "peerage join --name"]);
        ask(&["join", &token, "--yes", "--name", "web1"]).assert_exit(0);
        let notices = ask(&["status", "--json"]).assert_exit(0).json()["notices"].clone();
        assert_eq!(notices, json!([]), "it has a name now");
        host.kill().unwrap();
        host.wait().unwrap();
    }
}
