//! What other nodes know about a node's guests, while it is up and after it has failed.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::Duration;

use peerage_tests::dockerd::Dockerd;
use peerage_tests::patience::{LATER, SOON, until};
use peerage_tests::sim::keepers::cost;
use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};

use super::{branch, guests, names, pair, run, shows};

#[test]
fn the_tree_the_list_and_who_has_tell_the_guests_of_another_node() {
    let (fleet, dockerd) = pair(&["web", "db"]);
    dockerd.make(
        "app",
        json!({"com.docker.compose.project": "shop", "PODMAN_SYSTEMD_UNIT": "wrong.service"}),
    );
    dockerd.set("db", "exited");
    shows(&fleet[0], "db", |db| db["state"] == "stopped");

    let tree = run(&fleet[0], "tree").exits(0).stdout;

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
        run(&fleet[0], "guests --on pve-2 --engine docker --state running --json").exits(0).json();
    assert_eq!(names(running.as_array().unwrap()), ["app", "web"]);
    assert_eq!(running[0]["managed_by"], json!({"kind": "compose", "name": "shop"}));
    for what in ["172.17.0.1", "02:42:AC:11:00:01", "w?b"] {
        assert_eq!(
            run(&fleet[0], &format!("who-has {what} --json")).exits(0).json()[0]["guest"]["name"],
            "web"
        );
    }
    assert_eq!(run(&fleet[0], "who-has pve-2 --json").exits(0).json()[0]["guest"], Value::Null);
    run(&fleet[0], "who-has 192.0.2.77").exits(3);
    run(&fleet[0], "guests --state up").exits(2).says(&["running"]);
    let summary = || fleet[0].members()[1]["guests"].clone();
    until("the node metadata has the counts", LATER, summary, |it| {
        it["containers"] == 3 && it["running"] == 2
    });
}

#[test]
fn who_watches_on_another_node_is_told_of_each_change() {
    let (fleet, dockerd) = pair(&["web"]);
    let mut changes = fleet[0].events("guest-changes?target=state:running");
    let mut command = fleet[0].cli_command(&["guests", "--watch", "--json"]);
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

    dockerd.set("web", "paused");

    assert_eq!(next()["gone"], true);
    assert!(lists.next().unwrap().unwrap().contains(r#""state":"paused""#));
    watching.kill().unwrap();
    watching.wait().unwrap();
}

#[test]
fn guests_that_nobody_alive_knows_are_told_as_not_known() {
    let (mut fleet, _dockerd) = pair(&["web"]);
    fleet.kill(&[0, 1]);
    let _ = fs::remove_dir_all(fleet[0].data().join("guests"));
    fleet[0].restart();

    assert_eq!(
        (&branch(&fleet[0], "pve-2")["known"], guests(&fleet[0], "").len()),
        (&json!(false), 0)
    );
    run(&fleet[0], "tree").exits(0).says(&["the guests of pve-2 are not known"]);
}

#[test]
fn a_node_that_stops_leaves_its_last_change_with_its_keepers() {
    let dockerd = Dockerd::with(&["web"]);
    let mut fleet = Fleet::found_of(vec![Agent::named("pve-1"), dockerd.agent("pve-2")]);
    // More changes than the inventory replicas are sent within half a minute.
    for state in ["paused", "running", "paused", "running", "paused", "running", "dead"] {
        dockerd.set("web", state);
        let own = || branch(&fleet[1], "pve-2")["guests"][0]["engine_state"].clone();
        until("it is listed", LATER, own, |own| own == state);
    }
    fleet[1].stop();
    shows(&fleet[0], "web", |web| web["state"] == "unknown" && web["engine_state"] == "dead");
}

#[test]
fn keepers_cost_a_node_the_same_little_among_1000_nodes_as_among_10() {
    let span = Duration::from_secs(1000);
    let (few, many) = (cost(10, 50, 0, span), cost(1000, 50, 0, span));
    assert!(
        many.bytes_per_second < 5.0 && many.bytes_per_second < 1.1 * few.bytes_per_second,
        "{few:?} {many:?}"
    );
    assert!(many.bytes_per_second > 0.0 && many.kept_max <= 15, "{many:?}");
}

#[cfg(feature = "system")]
mod system {
    use peerage_proto::guests::{KEEPERS, keepers};
    use peerage_proto::id::NodeId;

    use super::*;

    #[test]
    fn the_guests_of_a_dead_node_are_shown_by_its_keepers_and_then_by_the_next_ones() {
        let dockerd = Dockerd::with(&["web"]);
        let others = (2..=7).map(|number| Agent::named(&format!("pve-{number}")));
        let mut fleet =
            Fleet::found_of([dockerd.agent("pve-1")].into_iter().chain(others).collect());
        let ids: Vec<NodeId> = fleet
            .iter()
            .map(|it| it.status()["node"]["id"].as_str().unwrap().parse().unwrap())
            .collect();
        let ranked = keepers(ids[0], ids.clone(), ids.len()).into_iter();
        let ranked: Vec<usize> =
            ranked.map(|id| ids.iter().position(|it| *it == id).unwrap()).collect();
        let (first, next) = ranked.split_at(KEEPERS);
        let keep = |fleet: &Fleet, all: &[usize]| {
            for agent in all.iter().map(|at| &fleet[*at]) {
                let kept = || {
                    String::from_utf8_lossy(
                        &fs::read(agent.data().join("guests/kept.v1")).unwrap_or_default(),
                    )
                    .into_owned()
                };
                until("a keeper has it on its disk", LATER, kept, |kept| kept.contains("web"));
            }
        };
        let is_old = |web: &Value| {
            web["state"] == "unknown"
                && web["engine_state"] == "running"
                && web["age_s"].is_number()
        };
        keep(&fleet, first);

        // No node has queried the guests yet, so only the replica holders know them.
        fleet.kill(&[0]);
        shows(&fleet[first[0]], "web", is_old);
        fleet.kill(&first[..2]);
        keep(&fleet, &next[..2]);
        fleet.kill(&first[2..]);
        keep(&fleet, next);
        shows(&fleet[next[2]], "web", is_old);
        run(&fleet[next[2]], "guest stop pve-1/web").exits(5).says(&["pve-1 does not answer"]);

        // The replica holders have the inventory on disk.
        fleet.kill(next);
        next.iter().for_each(|at| fleet[*at].restart());
        shows(&fleet[next[0]], "web", is_old);

        dockerd.set("web", "paused");
        fleet[0].restart();
        shows(&fleet[next[0]], "web", |web| web["state"] == "paused" && web["age_s"].is_null());
    }
}
