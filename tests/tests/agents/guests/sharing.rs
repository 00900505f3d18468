//! What other nodes know about a node's guests, while it is up and after it has failed.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::Duration;

use peerage_tests::programs::dockerd::Dockerd;
use peerage_tests::sim::inventory_replication::replication_cost;
use peerage_tests::wait::{LATER, SOON, until};
use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};

use super::{
    fleet_with_containers, guest_names, list_guests, run_cli_line, tree_branch, wait_for_guest,
};

#[test]
fn tree_guests_and_who_has_commands_show_remote_guests() {
    let (fleet, dockerd) = fleet_with_containers(&["web", "db"]);
    dockerd.create_container(
        "app",
        json!({"com.docker.compose.project": "shop", "PODMAN_SYSTEMD_UNIT": "wrong.service"}),
    );
    dockerd.set_container_state("db", "exited");
    wait_for_guest(&fleet[0], "db", |db| db["state"] == "stopped");

    let tree = run_cli_line(&fleet[0], "tree").assert_exit(0).stdout;

    let expected = "\
north: 2 nodes, 3 guests
├─ pve-1   node              alive
└─ pve-2   node              alive
   ├─ app  docker container  running
   ├─ db   docker container  stopped: exited (0)
   └─ web  docker container  running
";
    assert_eq!(tree, expected);
    let running =
        run_cli_line(&fleet[0], "guest list --on pve-2 --engine docker --state running --json")
            .assert_exit(0)
            .json();
    assert_eq!(guest_names(running.as_array().unwrap()), ["app", "web"]);
    assert_eq!(running[0]["managed_by"], json!({"kind": "compose", "name": "shop"}));
    for what in ["172.17.0.1", "02:42:AC:11:00:01", "w?b"] {
        assert_eq!(
            run_cli_line(&fleet[0], &format!("who-has {what} --json")).assert_exit(0).json()[0]["guest"]
                ["name"],
            "web"
        );
    }
    assert_eq!(
        run_cli_line(&fleet[0], "who-has pve-2 --json").assert_exit(0).json()[0]["guest"],
        Value::Null
    );
    run_cli_line(&fleet[0], "who-has 192.0.2.77").assert_exit(3);
    run_cli_line(&fleet[0], "guest list --state up")
        .assert_exit(2)
        .assert_stderr_contains(&["running"]);
    let summary = || fleet[0].members()[1]["guests"].clone();
    until("the node metadata has the counts", LATER, summary, |it| {
        it["containers"] == 3 && it["running"] == 2
    });
}

#[test]
fn remote_watcher_receives_each_change() {
    let (fleet, dockerd) = fleet_with_containers(&["web"]);
    let mut changes = fleet[0].open_event_stream("guest-changes?target=state:running");
    let mut command = fleet[0].cli_command(&["guest", "list", "--follow", "--json"]);
    let mut watching = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut lists = BufReader::new(watching.stdout.take().unwrap()).lines();
    let mut next = || {
        std::iter::from_fn(|| changes.next(SOON))
            .find(|it| it.data.is_object())
            .expect("a change")
            .data
    };
    assert!(lists.next().unwrap().unwrap().contains(r#""state":"running""#));
    assert_eq!(next()["gone"], false);

    dockerd.set_container_state("web", "paused");

    assert_eq!(next()["gone"], true);
    assert!(lists.next().unwrap().unwrap().contains(r#""state":"paused""#));
    watching.kill().unwrap();
    watching.wait().unwrap();
}

#[test]
fn guests_without_a_live_replica_are_reported_as_unknown() {
    let (mut fleet, _dockerd) = fleet_with_containers(&["web"]);
    fleet.kill_agents(&[0, 1]);
    let _ = fs::remove_dir_all(fleet[0].data().join("guests"));
    fleet[0].restart();

    assert_eq!(
        (&tree_branch(&fleet[0], "pve-2")["known"], list_guests(&fleet[0], "").len()),
        (&json!(false), 0)
    );
    run_cli_line(&fleet[0], "tree")
        .assert_exit(0)
        .assert_stderr_contains(&["the guests of pve-2 are not known"]);
}

#[test]
fn stopping_node_sends_its_last_change_to_its_replicas() {
    let dockerd = Dockerd::with_containers(&["web"]);
    let mut fleet =
        Fleet::create_from_agents(vec![Agent::new("pve-1"), dockerd.create_agent("pve-2")]);
    // Change the state often enough to hit the rate limit on inventory replication. The last change
    // then reaches the other node only if it is sent at shutdown.
    for state in ["paused", "running", "paused", "running", "paused", "running", "dead"] {
        dockerd.set_container_state("web", state);
        let own = || tree_branch(&fleet[1], "pve-2")["guests"][0]["engine_state"].clone();
        until("it is listed", LATER, own, |own| own == state);
    }
    fleet[1].stop();
    wait_for_guest(&fleet[0], "web", |web| {
        web["state"] == "unknown" && web["engine_state"] == "dead"
    });
}

#[test]
fn inventory_replication_cost_is_independent_of_cluster_size() {
    let span = Duration::from_secs(1000);
    let (few, many) = (replication_cost(10, 50, 0, span), replication_cost(1000, 50, 0, span));
    assert!(
        many.bytes_per_second < 5.0 && many.bytes_per_second < 1.1 * few.bytes_per_second,
        "{few:?} {many:?}"
    );
    assert!(many.bytes_per_second > 0.0 && many.kept_max <= 15, "{many:?}");
}

#[cfg(feature = "system")]
mod system {
    use peerage_inventory::{REPLICA_COUNT, replica_holders};
    use peerage_types::id::NodeId;

    use super::*;

    /// Waits until the agent has saved a replica of an inventory that lists the guest.
    fn wait_until_saved(agent: &Agent, guest: &str) {
        let file = agent.data().join("guests/kept.v1");
        let saved = || String::from_utf8_lossy(&fs::read(&file).unwrap_or_default()).into_owned();
        until(&format!("{} lists {guest}", file.display()), LATER, saved, |it| it.contains(guest));
    }

    #[test]
    fn new_replica_is_saved_without_waiting_for_the_save_interval() {
        let engines = [Dockerd::with_containers(&["frontend"]), Dockerd::with_containers(&[])];
        let fleet = Fleet::create_from_agents(vec![
            Agent::new("pve-1"),
            engines[0].create_agent("pve-2"),
            engines[1].create_agent("pve-3"),
        ]);
        wait_until_saved(&fleet[0], "frontend");

        engines[1].create_container("database", json!({}));

        wait_until_saved(&fleet[0], "database");
    }

    #[test]
    fn dead_nodes_inventory_is_served_and_re_replicated() {
        let dockerd = Dockerd::with_containers(&["web"]);
        let others = (2..=7).map(|number| Agent::new(&format!("pve-{number}")));
        let mut fleet = Fleet::create_from_agents(
            [dockerd.create_agent("pve-1")].into_iter().chain(others).collect(),
        );
        let ids: Vec<NodeId> = fleet
            .iter()
            .map(|it| it.status()["node"]["id"].as_str().unwrap().parse().unwrap())
            .collect();
        let ranked = replica_holders(ids[0], ids.clone(), ids.len()).into_iter();
        let ranked: Vec<usize> =
            ranked.map(|id| ids.iter().position(|it| *it == id).unwrap()).collect();
        let (first, next) = ranked.split_at(REPLICA_COUNT);
        let keep = |fleet: &Fleet, all: &[usize]| {
            all.iter().for_each(|at| wait_until_saved(&fleet[*at], "web"));
        };
        let is_old = |web: &Value| {
            web["state"] == "unknown"
                && web["engine_state"] == "running"
                && web["age_s"].is_number()
        };
        keep(&fleet, first);

        // Kill the node that runs the guest. No node has queried its guests, so only the nodes that
        // store a replica of its inventory know them.
        fleet.kill_agents(&[0]);
        wait_for_guest(&fleet[first[0]], "web", is_old);
        fleet.kill_agents(&first[..2]);
        keep(&fleet, &next[..2]);
        fleet.kill_agents(&first[2..]);
        keep(&fleet, next);
        wait_for_guest(&fleet[next[2]], "web", is_old);
        run_cli_line(&fleet[next[2]], "guest stop pve-1/web")
            .assert_exit(5)
            .assert_stderr_contains(&["pve-1 does not answer"]);

        // Kill and restart the nodes that store a replica, to check that they keep the inventory on
        // disk.
        fleet.kill_agents(next);
        next.iter().for_each(|at| fleet[*at].restart());
        wait_for_guest(&fleet[next[0]], "web", is_old);

        dockerd.set_container_state("web", "paused");
        fleet[0].restart();
        wait_for_guest(&fleet[next[0]], "web", |web| {
            web["state"] == "paused" && web["age_s"].is_null()
        });
    }
}
