//! Node identity: cloned disks, identity resets and reinstalled hosts.

use std::fs;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use peerage_tests::wait::{LATER, SOON, until};
use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};

/// Exit code of a refused command.
const REFUSED: i32 = 4;

#[test]
fn cloned_disk_is_refused_and_original_is_unaffected() {
    let mut fleet = Fleet::create(3);
    let mut copy = clone_node(&mut fleet, 2);
    fleet.wait_all_alive();
    let before = event_messages(&fleet[0], "pve-3");
    let boot = fleet[2].status()["boot"].clone();

    copy.restart();

    let status = wait_until_refused(&copy);
    let notice = &status["notice"];
    let message = notice["message"].as_str().unwrap();
    let original = format!("127.0.0.1:{}", fleet[2].port().unwrap());
    assert!(message.contains("node.key") && message.contains(&original), "{message}");
    assert!(notice["hint"].as_str().unwrap().contains("peerage reset --identity"), "{notice}");
    copy.run_cli(&["settings", "set", "a/b", "x=1"])
        .assert_exit(REFUSED)
        .assert_stderr_contains(&["node.key", "reset"]);
    for command in [["create", "south"].as_slice(), &["leave"]] {
        copy.run_cli(command).assert_exit(REFUSED).assert_stderr_contains(&["node.key", "reset"]);
    }
    assert!(copy.log_tail().contains("node.key"), "the journal says so, too");
    // No member mistook the clone for the original.
    fleet[2].set_fields("a/b", json!({"x": 1}));
    fleet.wait_for_fields("a/b", &json!({"x": 1}));
    fleet.wait_all_alive();
    assert_eq!(event_messages(&fleet[0], "pve-3"), before);
    assert_eq!(
        (fleet[2].status()["boot"].clone(), fleet[2].status()["notice"].clone()),
        (boot, Value::Null)
    );

    let reset = copy.run_cli(&["reset", "--identity", "--yes"]).assert_exit(0);
    reset.assert_stderr_contains(&["new node", "old key"]);

    let status = copy.status();
    assert_eq!((&status["node"]["state"], &status["notice"]), (&json!("standalone"), &Value::Null));
    assert!(copy.data().join("backup").exists(), "what it had is kept");
    let token = fleet[0].create_join_token(json!({"uses": "any"}));
    copy.run_cli(&["join", &token, "--name", "pve-4", "--yes"]).assert_exit(0);
    fleet.push(copy);
    fleet.wait_all_alive();
    fleet.wait_for_fields("a/b", &json!({"x": 1}));
}

/// A refused clone must stay refused across restarts. Otherwise it could take over while the
/// original is down, and the original would be refused on its return.
#[test]
fn clone_stays_refused_until_identity_reset() {
    let mut fleet = Fleet::create(3);
    let mut copy = clone_node(&mut fleet, 2);
    copy.restart();
    wait_until_refused(&copy);
    copy.stop();
    fleet.kill_agents(&[2]);
    fleet.wait_for_member_state("pve-3", &["down"], LATER);

    copy.restart();

    let status = copy.status();
    assert_eq!(status["node"]["state"], "refused", "{status}");
    let write = copy.run_cli(&["settings", "set", "a/b", "x=1"]).assert_exit(REFUSED);
    write.assert_stderr_contains(&["node.key", "reset --identity", "join --replace"]);
    fleet[2].restart();
    fleet.wait_all_alive();
    assert_eq!(fleet[2].status()["notice"], Value::Null);
    assert_eq!(copy.status()["node"]["state"], "refused");

    // Now retire the original for good, and let the clone replace it under a new identity.
    fleet.kill_agents(&[2]);
    let _original = fleet.take_agent(2);
    fleet.wait_for_member_state("pve-3", &["down"], LATER);
    let token = fleet[0].create_join_token(json!({"uses": "any"}));
    copy.run_cli(&["reset", "--identity", "--yes"]).assert_exit(0);
    assert_eq!(copy.status()["notice"], Value::Null);
    wait_for_alive_count(&fleet[0], 2);
    copy.run_cli(&["join", "--replace", &token, "--yes"]).assert_exit(0);
    assert_eq!(copy.status()["node"]["name"], "pve-3");
    fleet.push(copy);
    fleet.wait_all_alive();
}

/// The original and its clone both start while the only other member is down. That member then
/// meets both at once, or the clone first. Either way, the clone must be the one that is refused.
#[test]
fn later_clone_is_refused_even_if_a_peer_meets_it_first() {
    for copy_is_met_first in [false, true] {
        let mut fleet = Fleet::create(2);
        let mut copy = clone_node(&mut fleet, 1);
        fleet.kill_agents(&[0]);
        copy.restart();
        if copy_is_met_first {
            fleet[1].pause();
        }

        fleet[0].restart();

        if copy_is_met_first {
            let state = || fleet[0].member_state("pve-2");
            until("the copy is met", LATER, state, |state| state == "alive");
            fleet[1].resume();
        }
        wait_until_refused(&copy);
        fleet[1].set_fields("a/b", json!({"x": 1}));
        fleet.wait_for_fields("a/b", &json!({"x": 1}));
        fleet.wait_all_alive();
    }
}

#[test]
fn restart_after_kill_is_not_a_duplicate_identity() {
    let mut fleet = Fleet::create(3);
    for _ in 0..3 {
        fleet[2].kill();
        fleet[2].restart();
        fleet.wait_all_alive();
        assert_eq!(fleet[2].status()["node"]["state"], "member");
    }
}

#[test]
fn a_removed_host_joins_again_with_a_new_identity() {
    let mut fleet = Fleet::create(2);
    let removed = fleet.take_agent(1);
    fleet[0].run_cli(&["node", "remove", "pve-2"]).assert_exit(0);
    let state = || status_or_null(&removed)["node"]["state"].clone();
    until("it learns of its removal", LATER, state, |state| state == "removed");
    let hint = removed.status()["notice"]["hint"].as_str().unwrap().to_owned();
    assert!(hint.contains("peerage reset --identity"), "{hint}");

    let reset = removed.run_cli(&["reset", "--identity", "--json"]).assert_exit(0).json();

    assert_eq!(removed.status()["node"]["id"], reset["node"]["id"]);
    assert_ne!(reset["was"], reset["node"]["id"]);
    assert!(Path::new(reset["old_key"].as_str().unwrap()).exists());
    removed
        .join(&fleet[0].create_join_token(json!({})))
        .expect("it is a new node under a free name");
}

#[test]
fn member_cannot_reset_identity() {
    let fleet = Fleet::create(2);
    let before = fleet[1].status()["node"].clone();

    fleet[1]
        .run_cli(&["reset", "--identity", "--yes"])
        .assert_exit(REFUSED)
        .assert_stderr_contains(&["member", "peerage leave"]);

    assert_eq!(fleet[1].status()["node"], before);
    fleet[1].run_cli(&["reset"]).assert_exit(2).assert_stderr_contains(&["--identity"]);
}

#[test]
fn identity_reset_works_on_stopped_data_dir() {
    let mut fleet = Fleet::create(2);
    let was = fleet[1].status()["node"]["id"].clone();
    let folder = fleet[1].data().to_str().unwrap().to_owned();
    let reset = ["reset", "--identity", "--yes", "--data-dir", &folder];
    fleet[1].run_cli(&reset).assert_exit(1).assert_stderr_contains(&["another agent"]);
    fleet[1].stop();

    fleet[1].run_cli(&reset).assert_exit(0);

    fleet[1].restart();
    let status = fleet[1].status();
    assert_ne!(status["node"]["id"], was);
    assert_eq!(status["datacenter"], Value::Null);
    assert_eq!(fs::read_dir(fleet[1].data().join("backup")).unwrap().count(), 1);
}

#[test]
fn offline_reset_without_cluster_data_explains_the_effect_on_vms() {
    let mut agent = Agent::start("pve-1");
    agent.stop();
    let folder = agent.data().to_str().unwrap().to_owned();
    agent
        .run_cli(&["reset", "--identity", "--yes", "--data-dir", &folder])
        .assert_exit(0)
        .assert_stderr_contains(&["VMs stay on this host"]);
}

/// A node that left or was removed still has the join token in its configuration. It must not use
/// that token to rejoin automatically after an identity reset.
#[test]
fn departed_node_does_not_auto_join_after_reset() {
    for is_removed in [false, true] {
        let fleet = Fleet::create(1);
        let token = fleet[0].create_join_token(json!({"uses": "any"}));
        let mut agent = Agent::new("pve-2").args(&["--join", &token]);
        agent.restart();
        let datacenter = || status_or_null(&agent)["datacenter"]["name"].clone();
        until("it has joined by itself", LATER, datacenter, |name| name == "north");
        if is_removed {
            fleet[0].run_cli(&["node", "remove", "pve-2"]).assert_exit(0);
            let state = || status_or_null(&agent)["node"]["state"].clone();
            until("it learns of its removal", LATER, state, |state| state == "removed");
        } else {
            agent.run_cli(&["leave"]).assert_exit(0);
        }

        agent.run_cli(&["reset", "--identity", "--yes"]).assert_exit(0);

        let log = || agent.log_tail();
        until("it stays out", LATER, log, |log| log.contains("not joining by itself"));
        let status = agent.status();
        assert_eq!(status["node"]["state"], "standalone");
        assert!(status["notice"]["hint"].as_str().unwrap().contains("join"), "{status}");
        agent.join(&token).expect("a new node can join explicitly");
        assert_eq!(agent.status()["notice"], Value::Null);
        let seen = || member_states(&fleet[0], "pve-2");
        until("it is a member again", LATER, seen, |states| states.contains(&"alive".to_owned()));
    }
}

#[test]
fn reinstalled_host_replaces_down_member() {
    let mut fleet = Fleet::create(3);
    let token = fleet[0].create_join_token(json!({"uses": "any"}));
    fleet[0]
        .set_fields("hooks/own", json!({"run": "reload", "paths": ["app"], "nodes": ["pve-3"]}));
    fleet.wait_converged();
    fleet.kill_agents(&[2]);
    let mut old = fleet.take_agent(2);
    fleet.wait_for_member_state("pve-3", &["down"], LATER);
    let reinstalled = Agent::start("pve-3");
    reinstalled
        .run_cli(&["join", &token, "--yes"])
        .assert_exit(REFUSED)
        .assert_stderr_contains(&["taken", "--replace"]);

    wait_for_alive_count(&fleet[0], 2);
    reinstalled
        .run_cli(&["join", &token, "--replace", "--yes"])
        .assert_exit(0)
        .assert_stderr_contains(&["hooks/own names former members (pve-3)"]);

    assert_eq!(reinstalled.status()["node"]["name"], "pve-3");
    fleet.push(reinstalled);
    fleet.wait_all_alive();
    for agent in fleet.iter() {
        until(
            "the old one is removed",
            SOON,
            || member_states(agent, "pve-3"),
            |states| *states == ["alive", "removed"],
        );
    }
    old.restart();
    let status = until(
        "the old node learns of its removal",
        LATER,
        || status_or_null(&old),
        |status| status["node"]["state"] == "removed",
    );
    let message = status["notice"]["message"].as_str().unwrap();
    assert!(message.contains("join --replace"), "{message}");
}

#[test]
fn live_member_cannot_be_replaced() {
    let fleet = Fleet::create(3);
    let token = fleet[0].create_join_token(json!({"uses": "any"}));
    let reinstalled = Agent::start("pve-3");
    let address = format!("127.0.0.1:{}", fleet[2].port().unwrap());

    for name in ["pve-3", "pve-1"] {
        let refused = reinstalled.run_cli(&["join", &token, "--replace", "--name", name, "--yes"]);
        refused.assert_exit(REFUSED).assert_stderr_contains(&[name, "cannot be replaced"]);
    }
    let refused = reinstalled.client().post("join", &json!({"token": token, "replace": true}));
    refused.unwrap_err().assert_contains(&["pve-3", "it is online", &address]);

    assert_eq!(reinstalled.status()["datacenter"], Value::Null);
    fleet.wait_all_alive();
    assert_eq!(member_states(&fleet[1], "pve-3"), ["alive"]);
}

#[test]
fn reinstalled_host_replaces_member_unattended() {
    let mut fleet = Fleet::create(3);
    let token = fleet[0].create_join_token(json!({"uses": "any"}));
    fleet.kill_agents(&[2]);
    let _old = fleet.take_agent(2);
    fleet.wait_for_member_state("pve-3", &["down"], LATER);
    let mut reinstalled = Agent::new("pve-3").args(&["--join", &token, "--replace"]);

    reinstalled.restart();

    let datacenter = || reinstalled.status()["datacenter"]["name"].clone();
    until("it has joined", LATER, datacenter, |name| name == "north");
    fleet.push(reinstalled);
    fleet.wait_all_alive();
}

#[test]
fn restarting_member_is_not_replaced() {
    let mut fleet = Fleet::create(3);
    let token = fleet[0].create_join_token(json!({"uses": "any"}));
    assert!(fleet[2].stop().success());
    let mut old = fleet.take_agent(2);
    fleet.wait_for_member_state("pve-3", &["down"], LATER);
    let mut reinstalled = Agent::new("pve-3").args(&["--join", &token, "--replace"]);
    reinstalled.restart();
    let log = || reinstalled.log_tail();
    until("the joiner has to wait", LATER, log, |log| {
        log.contains("may still be online: its agent was stopped")
    });

    old.restart();

    fleet.push(old);
    fleet.wait_all_alive();
    until("it gives up", LATER, log, |log| log.contains("the join was refused"));
    assert_eq!(reinstalled.status()["datacenter"], Value::Null);
    assert_eq!(member_states(&fleet[0], "pve-3"), ["alive"]);
}

/// Waits until `agent` sees `count` members alive, including itself. Suspected members do not
/// count.
fn wait_for_alive_count(agent: &Agent, count: usize) {
    let seen = || agent.status()["members"]["alive"].clone();
    until("those that are left show as alive", LATER, seen, |alive| *alive == count);
}

/// Copies a node's disk to a new, stopped agent, and restarts the node. Agent starts are ordered by
/// their time in whole seconds, so this waits for the next second to make sure that the clone
/// counts as the later one.
fn clone_node(fleet: &mut Fleet, node: usize) -> Agent {
    fleet[node].stop();
    let copy = Agent::new(&format!("pve-{}", node + 1));
    let disk = copy.temp_file_path("disk");
    fleet[node].save_disk(&disk);
    copy.restore_disk(&disk);
    fleet[node].restart();
    let boot = fleet[node].status()["boot"].as_u64().unwrap();
    let seconds = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    until("a copy would be the later", SOON, seconds, |now| *now > boot);
    copy
}

/// Waits until the agent reports a duplicate identity, and returns its status.
#[track_caller]
fn wait_until_refused(copy: &Agent) -> Value {
    until(
        "the copy is refused",
        LATER,
        || status_or_null(copy),
        |status| status["node"]["state"] == "refused",
    )
}

/// Returns the agent's status, or null if the request fails while its membership is ending.
fn status_or_null(agent: &Agent) -> Value {
    agent.client().get("status").unwrap_or_default()
}

/// Returns the sorted states of all members called `name`.
fn member_states(agent: &Agent, name: &str) -> Vec<String> {
    let members = agent.members();
    let of_name = members.iter().filter(|member| member["name"] == name);
    let mut states: Vec<_> =
        of_name.map(|m| m["state"].as_str().unwrap_or_default().to_owned()).collect();
    states.sort();
    states
}

/// Returns the messages of the agent's events about node `name`.
fn event_messages(agent: &Agent, name: &str) -> Vec<String> {
    let mut events = agent.open_event_stream("events?follow=false");
    let mut messages = Vec::new();
    while let Some(event) = events.next(SOON) {
        let kind = event.data["kind"].as_str().unwrap_or_default();
        let message = event.data["message"].as_str().unwrap_or_default();
        // Ignore a node that goes silent and returns without a restart, because a stall of the test
        // machine causes that.
        let is_stall = ["suspect", "down"].contains(&kind)
            || kind == "alive" && event.data["data"]["was"] == "suspect"
            || message.contains("its agent kept running");
        if event.data["node"] == name && !["settings", "duplicate"].contains(&kind) && !is_stall {
            messages.push(message.to_owned());
        }
    }
    messages
}

#[cfg(feature = "system")]
mod system {
    use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
    use std::path::PathBuf;

    use peerage_tests::report_skip;

    use super::*;

    /// UID and GID of the unprivileged user `nobody`.
    const NOBODY: u32 = 65534;

    /// With the package, the agent's user owns the data directory, but root runs the reset.
    #[test]
    fn reset_by_root_preserves_data_dir_owner() {
        if !rustix::process::geteuid().is_root() {
            return report_skip("only root can act as another user");
        }
        let mut fleet = Fleet::create(2);
        fleet[1].stop();
        let folder = fleet[1].data().to_owned();
        let home = folder.parent().unwrap();
        fs::set_permissions(home, fs::Permissions::from_mode(0o711)).unwrap();
        chown_recursive(&folder, NOBODY);

        let folder_name = folder.to_str().unwrap();
        fleet[1]
            .run_cli(&["reset", "--identity", "--yes", "--data-dir", folder_name])
            .assert_exit(0);

        for path in walk_dir(&folder) {
            let found = fs::symlink_metadata(&path).unwrap();
            assert_eq!((found.uid(), found.gid()), (NOBODY, NOBODY), "{}", path.display());
        }
        assert!(folder.join("node.key.old").exists());
        // Unlike `reset`, the agent does not switch to the directory's owner. It refuses to start
        // as root instead.
        let mut as_root = Agent::new("pve-2").with_data_dir(folder.clone());
        as_root
            .run_until_exit()
            .assert_exit(1)
            .assert_stderr_contains(&["belongs to user 65534", "sudo -u '#65534' peerage"]);
        chown_recursive(&folder, 0);
        fleet[1].restart();
        assert_eq!(fleet[1].status()["datacenter"], Value::Null);
    }

    /// Recursively changes the owner and group of a directory to `user`.
    fn chown_recursive(folder: &Path, user: u32) {
        for path in walk_dir(folder) {
            chown(&path, Some(user), Some(user)).unwrap();
        }
    }

    /// Returns a directory and all paths below it.
    fn walk_dir(folder: &Path) -> Vec<PathBuf> {
        let mut found = vec![folder.to_owned()];
        let mut looked_at = 0;
        while let Some(path) = found.get(looked_at).cloned() {
            looked_at += 1;
            if path.is_dir() {
                found.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            }
        }
        found
    }

    #[test]
    fn replace_is_refused_by_a_seed_that_sees_only_half_the_members() {
        let mut fleet = Fleet::create(4);
        let token = fleet[0].create_join_token(json!({"uses": "any"}));
        let mut gone: Vec<Agent> = (0..2).map(|_| fleet.take_agent(2)).collect();
        gone.iter_mut().for_each(Agent::kill);
        for name in ["pve-3", "pve-4"] {
            fleet.wait_for_member_state(name, &["down"], LATER);
        }
        let reinstalled = Agent::start("pve-4");

        wait_for_alive_count(&fleet[0], 2);
        let refused = reinstalled.run_cli(&["join", &token, "--replace", "--yes"]);
        refused
            .assert_exit(REFUSED)
            .assert_stderr_contains(&["reaches only 1 of 2 other members", "peerage node remove"]);

        fleet[0].run_cli(&["node", "remove", "pve-3"]).assert_exit(0);
        wait_for_alive_count(&fleet[0], 2);
        reinstalled.run_cli(&["join", &token, "--replace", "--yes"]).assert_exit(0);
    }
}
