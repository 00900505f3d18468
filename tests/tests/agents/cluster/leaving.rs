//! Leaving the cluster, and permanent removal by another member.

use std::fs;
use std::path::Path;

use peerage_tests::users::current_user_name;
use peerage_tests::wait::{LATER, SOON, eventually, until};
use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};

/// Exit code of a refused command.
const REFUSED: i32 = 4;

#[test]
fn node_is_standalone_after_leaving() {
    let mut fleet = Fleet::create(3);
    fleet[0].set_fields("a/b", json!({"x": 1}));
    fleet.wait_for_fields("a/b", &json!({"x": 1}));

    let departure = fleet[1].run_cli(&["leave", "--json"]).assert_exit(0).json();

    assert_eq!(fleet[1].status()["datacenter"], Value::Null);
    fleet[1]
        .run_cli(&["settings", "set", "a/b", "x=2"])
        .assert_exit(REFUSED)
        .assert_stderr_contains(&["create", "join"]);
    let backup = Path::new(departure["backup"].as_str().unwrap());
    assert!(fs::metadata(backup).is_ok(), "{} keeps what it had", backup.display());
    let gone = fleet.take_agent(1);
    wait_until_left(&fleet, "pve-2");
    fleet.wait_all_alive();
    fleet.wait_for_fields("a/b", &json!({"x": 1}));
    drop(gone);
}

#[test]
fn a_node_that_left_joins_again_with_another_token() {
    let fleet = Fleet::create(2);
    fleet[1].run_cli(&["leave"]).assert_exit(0);
    wait_until_left(&fleet, "pve-2");

    fleet[1].join(&fleet[0].create_join_token(json!({}))).expect("its name and its place are free");

    fleet.wait_all_alive();
}

#[test]
fn first_node_can_leave() {
    let mut fleet = Fleet::create(2);
    fleet[0].set_fields("a/b", json!({"x": 1}));
    fleet.wait_for_fields("a/b", &json!({"x": 1}));
    fleet[0].run_cli(&["leave"]).assert_exit(0);
    let founder = fleet.take_agent(0);
    wait_until_left(&fleet, "pve-1");
    assert_eq!(fleet[0].document_fields("a/b"), json!({"x": 1}));
    founder.join(&fleet[0].create_join_token(json!({}))).expect("it comes back as anyone would");
    assert_eq!(founder.document_fields("a/b"), json!({"x": 1}));
}

#[test]
fn removed_node_keeps_running_and_reports_who_removed_it() {
    let mut fleet = Fleet::create(3);

    fleet[0].run_cli(&["node", "remove", "pve-2"]).assert_exit(0);

    assert_removed_by(&fleet[1], "pve-1");
    let mut removed = fleet.take_agent(1);
    fleet.wait_for_member_state("pve-2", &["removed"], LATER);
    // The node stays removed after a restart, whatever it claims about itself.
    removed.kill();
    removed.restart();
    assert_removed_by(&removed, "pve-1");
    fleet.wait_for_member_state("pve-2", &["removed"], SOON);
}

#[test]
fn node_removed_while_offline_is_refused_on_return() {
    let mut fleet = Fleet::create(3);
    fleet[2].set_fields("a/b", json!({"x": 1}));
    fleet.wait_for_fields("a/b", &json!({"x": 1}));
    fleet.kill_agents(&[2]);
    fleet[1].run_cli(&["node", "remove", "pve-3"]).assert_exit(0);
    // The first node must learn of the removal before the member that issued it is killed.
    fleet.wait_for_member_state("pve-3", &["removed"], LATER);
    fleet.kill_agents(&[1]);

    fleet[2].restart();

    assert_removed_by(&fleet[2], "pve-2");
    assert_eq!(fleet[0].member_state("pve-3"), "removed");
    assert_eq!(fleet[0].document_fields("a/b"), json!({"x": 1}), "what it wrote before stays");
}

#[test]
fn the_old_disk_of_a_removed_node_stays_removed() {
    let mut fleet = Fleet::create(3);
    fleet[2].set_fields("a/b", json!({"x": 1}));
    fleet.wait_converged();
    fleet[2].stop();
    let disk = fleet[2].temp_file_path("disk");
    fleet[2].save_disk(&disk);
    fleet[2].restart();
    fleet.wait_all_alive();
    fleet[0].run_cli(&["node", "remove", "pve-3"]).assert_exit(0);
    assert_removed_by(&fleet[2], "pve-1");
    fleet[2].stop();
    fleet[2].restore_disk(&disk);
    // Pause the other members, so that the restored node can write before it learns of its removal.
    fleet[0].pause();
    fleet[1].pause();
    fleet[2].restart();
    let _ = fleet[2].try_set_fields("a/b", json!({"x": "from the past"}));

    fleet[0].resume();
    fleet[1].resume();

    assert_removed_by(&fleet[2], "pve-1");
    let _removed = fleet.take_agent(2);
    fleet.wait_for_member_state("pve-3", &["removed"], LATER);
    fleet.wait_for_fields("a/b", &json!({"x": 1}));
}

#[test]
fn removed_node_cannot_rejoin_with_any_token() {
    let mut fleet = Fleet::start_standalone(2);
    fleet[0].create_cluster("north");
    let token = fleet[0].create_join_token(json!({"uses": "any"}));
    fleet[1].join(&token).unwrap();
    fleet.wait_all_alive();
    fleet[0].run_cli(&["node", "remove", "pve-2"]).assert_exit(0);
    assert_removed_by(&fleet[1], "pve-1");

    for token in [token, fleet[0].create_join_token(json!({}))] {
        let failure = fleet[1].join(&token).expect_err("its key is out for good");
        failure.assert_contains(&["removed"]);
    }

    let _removed = fleet.take_agent(1);
    fleet.wait_for_member_state("pve-2", &["removed"], SOON);
}

/// One node can remove only three members without confirmation, so that a compromised host cannot
/// remove all the others.
#[test]
fn fourth_removal_needs_confirmation_by_another_node() {
    let mut fleet = Fleet::create(6);
    for removed in ["pve-3", "pve-4", "pve-5"] {
        fleet[1].run_cli(&["node", "remove", removed]).assert_exit(0);
    }
    (2..5).for_each(|at| assert_removed_by(&fleet[at], "pve-2"));

    let refused = fleet[1].run_cli(&["node", "remove", "pve-6"]);

    refused
        .assert_exit(REFUSED)
        .assert_stderr_contains(&["pve-6 was not removed", "peerage node confirm pve-6"]);
    let mut gone: Vec<_> = (2..5).rev().map(|at| fleet.take_agent(at)).collect();
    fleet.wait_all_alive();
    fleet[2].set_fields("a/b", json!({"x": 1}));
    fleet.wait_for_fields("a/b", &json!({"x": 1}));
    let asked = || {
        let members = fleet[0].members();
        let asked = members.iter().find(|member| member["name"] == "pve-6");
        asked.map(|member| member["unconfirmed"].clone()).unwrap_or_default()
    };
    until("the others see who requested the removal", LATER, asked, |asked| {
        *asked == format!("{} on pve-2", current_user_name())
    });
    fleet[1]
        .run_cli(&["node", "confirm", "pve-6"])
        .assert_exit(REFUSED)
        .assert_stderr_contains(&["another member"]);

    fleet[0].run_cli(&["node", "confirm", "pve-6"]).assert_exit(0);

    assert_removed_by(&fleet[2], "pve-2");
    gone.push(fleet.take_agent(2));
    fleet.wait_for_member_state("pve-6", &["removed"], LATER);
}

#[test]
fn a_name_is_free_again_once_its_node_is_removed() {
    let mut fleet = Fleet::create(2);
    fleet.kill_agents(&[1]);
    fleet[0].run_cli(&["node", "remove", "pve-2"]).assert_exit(0);
    let _old = fleet.take_agent(1);
    let new = Agent::start("pve-2");

    new.join(&fleet[0].create_join_token(json!({}))).expect("the name is free");

    eventually("it is alive under that name", SOON, || {
        let members = fleet[0].members();
        let alive = members.iter().any(|m| m["name"] == "pve-2" && m["state"] == "alive");
        if alive { Ok(()) } else { Err(members) }
    });
}

#[test]
fn removing_unknown_node_fails() {
    let fleet = Fleet::create(2);
    fleet[0]
        .run_cli(&["node", "remove", "pve-9"])
        .assert_exit(3)
        .assert_stderr_contains(&["pve-9"]);
    assert_eq!(fleet[0].members().len(), 2);
}

#[test]
fn a_node_is_renamed_from_any_node() {
    let fleet = Fleet::create(3);
    fleet[0].run_cli(&["node", "rename", "pve-2", "db-1"]).assert_exit(0);
    for agent in fleet.iter() {
        until(
            "it has its new name",
            LATER,
            || agent.member_state("db-1"),
            |state| state == "alive",
        );
        assert_eq!(agent.member_state("pve-2"), "");
    }
    let name = || fleet[1].status()["node"]["name"].clone();
    until("it knows its own name", LATER, name, |name| name == "db-1");
    fleet[0]
        .run_cli(&["node", "rename", "db-1", "pve-3"])
        .assert_exit(REFUSED)
        .assert_stderr_contains(&["pve-3", "taken"]);
}

/// Waits until all agents list the node as left, or no longer list it.
#[track_caller]
fn wait_until_left(fleet: &Fleet, name: &str) {
    fleet.wait_for_member_state(name, &["left", ""], SOON);
}

/// Waits until the node reports its removal, then checks that it names `by` and refuses writes.
#[track_caller]
fn assert_removed_by(agent: &Agent, remover: &str) {
    let status = until(
        "it knows that it was removed",
        LATER,
        || agent.client().get("status").unwrap_or_default(),
        |status| status["node"]["state"] == "removed",
    );
    let notice = status["notice"]["message"].as_str().unwrap_or_default().to_owned();
    assert!(notice.contains("removed") && notice.contains(remover), "{notice:?}");
    let failure = agent.try_set_fields("a/b", json!({"x": "after"})).expect_err("it is not in it");
    assert_eq!(failure.code(), "refused", "{failure}");
}

/// If the backup fails on leaving (e.g. on a full disk), the next cluster must not overwrite the
/// old data, and the agent must still be able to start in between.
#[test]
fn failed_archive_is_retried_before_new_cluster() {
    let mut node = Agent::start("pve-1");
    node.create_cluster("north");
    node.set_fields("storages/nas1", json!({"path": "/srv"}));
    let backups = node.data().join("backup");
    fs::write(&backups, "in the way").unwrap();

    node.run_cli(&["leave", "--force"])
        .assert_exit(1)
        .assert_stderr_contains(&["now standalone", "could not be archived"]);
    node.run_cli(&["create", "south"])
        .assert_exit(1)
        .assert_stderr_contains(&["could not be archived"]);
    node.stop();
    node.restart();
    assert_eq!(node.status()["datacenter"], Value::Null);

    fs::remove_file(&backups).unwrap();
    node.run_cli(&["create", "south"]).assert_exit(0);
    assert_eq!(fs::read_dir(&backups).unwrap().count(), 1);
    assert_eq!(node.documents(), json!([]));
}

/// The node's command line still has a valid join token. A restart must not use it to undo the
/// leave.
#[test]
fn node_that_left_does_not_auto_join_on_restart() {
    let founder = Agent::start("pve-1");
    founder.create_cluster("north");
    let token = founder.create_join_token(json!({"uses": "any"}));
    let mut node = Agent::new("pve-2").args(&["--join", &token]);
    node.restart();
    let datacenter = |node: &Agent| node.status()["datacenter"]["name"].clone();
    until("it has joined by itself", SOON, || datacenter(&node), |name| name == "north");

    node.run_cli(&["leave"]).assert_exit(0);
    node.stop();
    node.restart();

    let log = || node.log_tail();
    until("it says that it does not join", SOON, log, |log| log.contains("not joining by itself"));
    assert_eq!(datacenter(&node), Value::Null);
}

#[test]
fn status_answers_while_a_node_learns_of_its_removal() {
    let fleet = Fleet::create(2);
    let (client, deadline) = (fleet[1].client(), std::time::Instant::now() + LATER);
    std::thread::scope(|scope| {
        // A pause between the requests would miss the moment.
        scope.spawn(move || {
            while client.get("status").unwrap()["node"]["state"] == "member" {
                assert!(std::time::Instant::now() < deadline, "it is still a member");
            }
        });
        fleet[0].run_cli(&["node", "remove", "pve-2", "--force"]).assert_exit(0);
    });
}
