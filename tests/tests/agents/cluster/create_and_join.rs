//! Creating a cluster and joining it.

use std::fs;
use std::thread;
use std::time::Duration;

use peerage_tests::wait::{LATER, SOON, eventually, until};
use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};

/// Number of joins that are interrupted by a crash.
const CRASHES: u64 = 8;

#[test]
fn node_creates_a_cluster_as_its_first_member() {
    let node = Agent::start("pve-1");
    assert_eq!(node.status()["datacenter"], Value::Null);

    node.run_cli(&["create", "north"]).assert_exit(0);

    assert_eq!(node.status()["datacenter"]["name"], "north");
    let members = node.members();
    assert_eq!(members.len(), 1);
    assert_eq!(members[0]["name"], "pve-1");
    assert_eq!(members[0]["self"], true);
    assert_eq!(members[0]["state"], "alive");
    node.run_cli(&["create", "south"]).assert_exit(4).assert_stderr_contains(&["north"]);
    assert_eq!(node.status()["datacenter"]["name"], "north");
}

#[test]
fn standalone_node_suggests_create_or_join() {
    let node = Agent::start("pve-1");
    node.run_cli(&["settings", "set", "storages/nas1", "path=/srv"])
        .assert_exit(4)
        .assert_stderr_contains(&["create", "join"]);
    node.run_cli(&["invite"]).assert_exit(4).assert_stderr_contains(&["create", "join"]);
    assert_eq!(node.status()["datacenter"], Value::Null);
}

#[test]
fn invite_prints_token_on_stdout_and_command_on_stderr() {
    let node = Agent::start("pve-1");
    node.create_cluster("north");

    let invite = node.run_cli(&["invite", "--ttl", "1h"]).assert_exit(0);

    let token = invite.stdout.trim();
    assert!(token.starts_with("peerage1-") && !token.contains(char::is_whitespace), "{token:?}");
    invite.assert_stderr_contains(&["peerage join", token]);
    let listed = node.run_cli(&["--json", "invite", "list"]).assert_exit(0);
    assert_eq!(listed.json()[0]["uses"], 1);
    assert_eq!(listed.json()[0]["state"], "open");
    assert!(!listed.stdout.contains(token), "the list shows a secret again");
}

#[test]
fn inspect_describes_a_token_without_using_it() {
    let node = Agent::start("pve-1");
    node.create_cluster("north");
    let token = node.create_join_token(json!({"uses": 1, "node_name": "pve-*"}));
    let other = Agent::start("pve-2");

    let inspected = other.run_cli(&["invite", "inspect", &token, "--json"]).assert_exit(0).json();

    assert_eq!(inspected["datacenter"]["name"], "north");
    assert_eq!(inspected["datacenter"]["id"], node.status()["datacenter"]["id"]);
    assert_eq!(inspected["seeds"][0]["id"], node.status()["node"]["id"]);
    assert_eq!((&inspected["uses"], &inspected["valid"]), (&json!(1), &json!(true)));
    assert_eq!(inspected["node_name"], "pve-*");
    assert_eq!(node.client().get("invites").unwrap()[0]["used"], 0);
}

#[test]
fn node_joins_with_token_argument() {
    check_join(|joiner, token| {
        joiner.run_cli(&["join", token, "--yes"]).assert_exit(0);
    });
}

#[test]
fn node_joins_with_token_on_stdin() {
    check_join(|joiner, token| {
        joiner.run_cli_with_stdin(&["join", "-"], &format!("{token}\n")).assert_exit(0);
    });
}

#[test]
fn node_joins_with_token_file() {
    check_join(|joiner, token| {
        let file = joiner.temp_file_path("token");
        fs::write(&file, format!("{token}\n")).unwrap();
        joiner.run_cli(&["join", "--file", file.to_str().unwrap()]).assert_exit(0);
    });
}

#[test]
fn node_joins_unattended_by_flag() {
    check_unattended_join(|joiner, token| joiner.args(&["--join", token]));
}

#[test]
fn node_joins_unattended_by_file() {
    check_unattended_join(|joiner, token| {
        let file = joiner.temp_file_path("token");
        fs::write(&file, token).unwrap();
        joiner.args(&["--join-file", file.to_str().unwrap()])
    });
}

/// With cloud-init, the file can exist before its content does. The agent must keep reading it
/// instead of giving up.
#[test]
fn unusable_join_file_is_reported_and_retried() {
    let mut fleet = Fleet::start_standalone(1);
    fleet[0].create_cluster("north");
    let (client, token) = (fleet[0].client(), fleet[0].create_join_token(json!({"uses": "any"})));
    let revoked = client.post("invites", &json!({})).unwrap();
    client.delete(&format!("invites/{}", revoked["id"].as_str().unwrap())).unwrap();
    let mut joiner = Agent::new("pve-2");
    let file = joiner.temp_file_path("token");
    joiner = joiner.args(&["--join-file", file.to_str().unwrap()]);
    let path = file.to_str().unwrap();
    let waits_for = |joiner: &Agent, word: &str| {
        let shown = || joiner.status()["notices"][0].clone();
        let notice = until(&format!("{word:?} is a notice"), SOON, shown, |notice| {
            notice["message"].as_str().is_some_and(|message| message.contains(word))
        });
        assert_eq!(notice["kind"], "joins");
        assert!(notice["message"].as_str().unwrap().contains(path), "{notice}");
        assert!(notice["hint"].as_str().unwrap().contains(path), "{notice}");
        let events = joiner.run_cli(&["events"]).assert_exit(0).stdout;
        assert!(events.contains(word), "{events}");
        assert!(joiner.status()["datacenter"].is_null());
    };

    joiner.restart();
    waits_for(&joiner, "No such file");
    fs::write(&file, "").unwrap();
    waits_for(&joiner, "it is empty");
    fs::write(&file, &token[..token.len() / 2]).unwrap();
    waits_for(&joiner, "is damaged");
    fs::write(&file, revoked["token"].as_str().unwrap()).unwrap();
    waits_for(&joiner, "revoked");

    let (head, tail) = token.split_at(70);
    fs::write(&file, format!("\u{feff}# for pve-2\r\n{head}\r\n{tail}\r\n")).unwrap();
    fleet.push(joiner);
    fleet.wait_all_alive();
    assert_eq!(fleet[1].status()["notices"], json!([]));
}

#[test]
fn node_joins_unattended_by_environment() {
    check_unattended_join(|joiner, token| joiner.env("PEERAGE_JOIN", token));
}

#[test]
fn node_joins_under_the_requested_name() {
    let fleet = Fleet::start_standalone(2);
    fleet[0].create_cluster("north");
    let token = fleet[0].create_join_token(json!({"uses": "any"}));

    fleet[1].run_cli(&["join", &token, "--name", "web-7", "--yes"]).assert_exit(0);

    eventually("the founder lists the new name", SOON, || match fleet[0].member_state("web-7") {
        state if state == "alive" => Ok(()),
        state => Err(state),
    });
    assert_eq!(fleet[1].status()["node"]["name"], "web-7");
}

/// During a join, the member connects back to the new node to check that it is reachable, and
/// closes that connection at once. This must not be logged as a rejected peer.
#[test]
fn successful_join_logs_no_rejection() {
    let fleet = Fleet::create(6);
    for agent in fleet.iter() {
        assert!(!agent.log_tail().contains("was rejected"), "{}", agent.log_tail());
    }
}

#[test]
fn any_member_invites_and_admits_while_the_founder_is_down() {
    let mut fleet = Fleet::create(2);
    fleet.kill_agents(&[0]);
    let token = fleet[1].create_join_token(json!({"uses": "any"}));
    let third = Agent::start("pve-3");

    third.join(&token).expect("the second node admits it");

    assert_eq!(third.status()["datacenter"], fleet[1].status()["datacenter"]);
    fleet[0].restart();
    fleet.push(third);
    fleet.wait_all_alive();
}

#[test]
fn founders_token_works_through_another_seed() {
    let mut fleet = Fleet::create(3);
    let token = fleet[0].create_join_token(json!({"uses": "any"}));
    fleet.kill_agents(&[0]);
    let fourth = Agent::start("pve-4");

    let joined = fourth.join(&token).expect("another seed admits it");

    assert!(["pve-2", "pve-3"].contains(&joined["seed"].as_str().unwrap()), "{joined}");
}

#[test]
fn joined_node_has_all_settings() {
    let fleet = Fleet::start_standalone(2);
    fleet[0].create_cluster("north");
    for i in 0..50 {
        fleet[0].set_fields(&format!("docs/{i:02}"), json!({"text": "x".repeat(200), "i": i}));
    }

    fleet[1].join(&fleet[0].create_join_token(json!({}))).unwrap();

    eventually("the joiner holds what the founder holds", SOON, || {
        let (mine, theirs) = (fleet[0].documents(), fleet[1].documents());
        if mine == theirs { Ok(()) } else { Err(theirs) }
    });
}

#[test]
fn second_join_completes_one_interrupted_by_a_crash() {
    let mut fleet = Fleet::start_standalone(1);
    fleet[0].create_cluster("north");
    let token = fleet[0].create_join_token(json!({"uses": CRASHES}));
    for round in 0..CRASHES {
        let mut joiner = Agent::start(&format!("pve-{}", round + 2));
        let id = joiner.status()["node"]["id"].clone();
        thread::scope(|scope| {
            let (client, token) = (joiner.client(), &token);
            let answer = scope.spawn(move || client.post("join", &json!({ "token": token })));
            // A join takes a few milliseconds. Each round interrupts it a little later.
            thread::sleep(Duration::from_millis(round * 3));
            joiner.kill();
            let _ = answer.join().expect("the client does not panic");
        });

        joiner.restart();
        // If the crash came after the last step, the node has already joined.
        if joiner.status()["datacenter"].is_null() {
            joiner.join(&token).unwrap_or_else(|failure| panic!("round {round}: {failure}"));
        }

        assert_eq!(joiner.status()["node"]["id"], id, "it came back as another node");
        fleet.push(joiner);
    }
    fleet.wait_all_alive();
    assert_eq!(fleet[0].members().len(), fleet.len(), "each node was admitted once");
    assert_eq!(fleet[0].client().get("invites").unwrap()[0]["used"], CRASHES);
}

/// Joins a second node by calling the given closure with that node and a token, then checks both
/// nodes.
fn check_join(join: impl FnOnce(&Agent, &str)) {
    let fleet = Fleet::start_standalone(2);
    fleet[0].create_cluster("north");
    let token = fleet[0].create_join_token(json!({"uses": "any"}));
    fleet[0].set_fields("storages/nas1", json!({"path": "/srv"}));

    join(&fleet[1], &token);

    assert_eq!(fleet[1].status()["datacenter"], fleet[0].status()["datacenter"]);
    fleet.wait_all_alive();
    fleet.wait_for_fields("storages/nas1", &json!({"path": "/srv"}));
}

/// Starts a second node that is configured to join at startup. Restarts it to check that a member
/// ignores the token.
fn check_unattended_join(configure: impl FnOnce(Agent, &str) -> Agent) {
    let mut fleet = Fleet::start_standalone(1);
    fleet[0].create_cluster("north");
    let token = fleet[0].create_join_token(json!({"uses": 1}));
    let mut joiner = configure(Agent::new("pve-2"), &token);

    joiner.restart();

    let joined =
        eventually("it has joined", LATER, || match joiner.status()["datacenter"].take() {
            Value::Null => Err(joiner.log_tail()),
            datacenter => Ok(datacenter),
        });
    assert_eq!(joined, fleet[0].status()["datacenter"]);
    joiner.kill();
    joiner.restart();
    fleet.push(joiner);
    fleet.wait_all_alive();
}
