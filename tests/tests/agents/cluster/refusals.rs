//! Every reason to refuse a join. Each refusal reports its cause and changes no state.

use peerage_tests::ports::ReservedPorts;
use peerage_tests::wait::{SOON, eventually, until};
use peerage_tests::{Agent, Fleet, ProcessOutput};
use serde_json::{Value, json};

/// Exit code of a command that failed for a reason outside the agent.
const FAILED: i32 = 1;

/// Exit code of a refused command.
const REFUSED: i32 = 4;

#[test]
fn unreachable_seed_error_names_its_address() {
    let mut fleet = start_seed_and_joiner();
    let token = fleet[0].create_join_token(json!({"uses": "any"}));
    let address = format!("127.0.0.1:{}", fleet[0].port().unwrap());
    fleet.kill_agents(&[0]);

    run_join(&fleet[1], &token).assert_exit(FAILED).assert_stderr_contains(&[&address]);

    assert_eq!(fleet[1].status()["datacenter"], Value::Null);
    fleet[0].restart();
    assert_eq!(fleet[0].members().len(), 1);
    run_join(&fleet[1], &token).assert_exit(0);
}

#[test]
fn an_expired_token_is_refused() {
    let fleet = start_seed_and_joiner();
    let token = fleet[0].create_join_token(json!({"ttl": "1s"}));
    until(
        "the token has expired",
        SOON,
        || fleet[1].client().post("inspect", &json!({ "token": token })).unwrap()["valid"].clone(),
        |valid| valid == false,
    );
    assert_refused(&fleet, &token, &["expired"]);
}

#[test]
fn a_token_that_is_used_up_is_refused() {
    let mut fleet = start_seed_and_joiner();
    let token = fleet[0].create_join_token(json!({"uses": 1}));
    let third = Agent::start("pve-3");
    third.join(&token).unwrap();
    fleet.push(third);

    assert_refused(&fleet, &token, &["used up"]);

    assert_eq!(fleet[0].client().get("invites").unwrap()[0]["state"], "used up");
}

#[test]
fn a_revoked_token_is_refused_by_every_member() {
    let mut fleet = Fleet::create(2);
    let invite = fleet[0].client().post("invites", &json!({})).unwrap();
    let (token, id) = (invite["token"].as_str().unwrap(), invite["id"].as_str().unwrap());
    fleet[0].run_cli(&["invite", "revoke", id]).assert_exit(0);
    eventually("the other member knows", SOON, || {
        let invites = fleet[1].client().get("invites").unwrap();
        let known = invites.as_array().unwrap().iter().any(|invite| invite["state"] == "revoked");
        if known { Ok(()) } else { Err(invites) }
    });
    fleet.kill_agents(&[0]);
    let third = Agent::start("pve-3");

    run_join(&third, token).assert_exit(REFUSED).assert_stderr_contains(&["revoked"]);

    assert_eq!(third.status()["datacenter"], Value::Null);
    assert_eq!(fleet[1].members().len(), 2);
}

#[test]
fn token_without_secret_requires_correct_password() {
    let fleet = start_seed_and_joiner();
    let invite = fleet[0].client().post("invites", &json!({"no_secret": true})).unwrap();
    let (token, password) = (&invite["token"], invite["password"].as_str().unwrap());
    let before = snapshot_state(&fleet);
    let post = |request: Value| fleet[1].client().post("join", &request);

    let without = post(json!({ "token": token })).unwrap_err();
    let other = password.chars().rev().collect::<String>();
    let wrong = post(json!({ "token": token, "password": other })).unwrap_err();

    assert_eq!((without.code(), wrong.code()), ("refused", "refused"));
    without.assert_contains(&["without its secret"]);
    wrong.assert_contains(&["not the password"]);
    assert_eq!(snapshot_state(&fleet), before);
    post(json!({ "token": token, "password": password })).expect("the password opens it");
}

#[test]
fn strict_token_is_accepted_only_by_issuer() {
    let mut fleet = Fleet::create(2);
    let third = Agent::start("pve-3");
    let token = fleet[0].create_join_token(json!({"strict": true}));
    fleet.kill_agents(&[0]);

    run_join(&third, &token).assert_exit(FAILED);

    assert_eq!(third.status()["datacenter"], Value::Null);
    assert_eq!(fleet[1].members().len(), 2);
    fleet[0].restart();
    run_join(&third, &token).assert_exit(0);
}

#[test]
fn a_name_that_is_taken_is_refused() {
    let fleet = start_seed_and_joiner();
    let token = fleet[0].create_join_token(json!({"uses": "any"}));
    let before = snapshot_state(&fleet);

    let answer = fleet[1].run_cli(&["join", &token, "--name", "pve-1", "--yes"]);

    let holder = fleet[0].status()["node"]["id"].as_str().unwrap()[..8].to_owned();
    answer.assert_exit(REFUSED).assert_stderr_contains(&["pve-1", "taken", &holder]);
    assert_eq!(snapshot_state(&fleet), before);
    fleet[1].join(&token).expect("under its own name it gets in");
}

#[test]
fn a_name_outside_the_invitations_pattern_is_refused() {
    let fleet = start_seed_and_joiner();
    let token = fleet[0].create_join_token(json!({"node_name": "web-*"}));
    assert_refused(&fleet, &token, &["web-*", "pve-2"]);
}

#[test]
fn seed_in_another_cluster_error_names_both() {
    let fleet = start_seed_and_joiner();
    let token = fleet[0].create_join_token(json!({"uses": "any"}));
    fleet[0].client().post("leave?force=true", &json!({})).unwrap();
    fleet[0].create_cluster("south");
    assert_refused(&fleet, &token, &["north", "south"]);
}

#[test]
fn a_member_does_not_join_again() {
    let fleet = Fleet::create(2);
    let other = Agent::start("oak-1");
    other.create_cluster("south");
    let before = snapshot_state(&fleet);

    run_join(&fleet[1], &other.create_join_token(json!({})))
        .assert_exit(REFUSED)
        .assert_stderr_contains(&["already", "north"]);
    // Joining with a token of the node's own cluster succeeds, but only reconnects the node to the
    // issuer. The member list does not change.
    run_join(&fleet[1], &fleet[0].create_join_token(json!({})))
        .assert_exit(0)
        .assert_stderr_contains(&["already", "reconnected to pve-1"]);

    assert_eq!(member_names_and_ids(&fleet[1]), before[1]["members"]);
    assert_eq!(other.members().len(), 1);
}

#[test]
fn corrupt_token_is_refused_locally() {
    let fleet = start_seed_and_joiner();
    let token = fleet[0].create_join_token(json!({"uses": "any"}));
    let before = snapshot_state(&fleet);
    let middle = token.len() / 2;
    let other = if token.as_bytes()[middle] == b'A' { 'B' } else { 'A' };
    let changed = format!("{}{other}{}", &token[..middle], &token[middle + 1..]);
    let cut = &token[..token.len() - 3];

    for wrong in [changed.as_str(), cut, "peerage1-", "hello"] {
        let answer = run_join(&fleet[1], wrong);
        assert!([2, REFUSED].contains(&answer.code), "{answer:?}");
        assert!(!answer.stderr.trim().is_empty());
    }

    assert_eq!(snapshot_state(&fleet), before);
}

#[test]
fn unreachable_joiner_error_names_the_blocked_address() {
    let mut fleet = Fleet::start_standalone(1);
    fleet[0].create_cluster("north");
    let token = fleet[0].create_join_token(json!({"uses": "any"}));
    // Nothing listens at this address, so to the seed the joiner appears to be firewalled.
    let closed = ReservedPorts::reserve_any();
    let address = format!("127.0.0.1:{}", closed.port());
    let mut joiner = Agent::new("pve-2").args(&["--advertise", &address]);
    joiner.restart();
    fleet.push(joiner);
    let before = snapshot_state(&fleet);

    let answer = run_join(&fleet[1], &token);

    assert!([FAILED, REFUSED].contains(&answer.code), "{answer:?}");
    answer.assert_stderr_contains(&[&address]);
    assert_eq!(snapshot_state(&fleet), before);
}

#[test]
fn refused_unattended_join_keeps_agent_running() {
    let founder = Agent::start("pve-1");
    founder.create_cluster("north");
    let token = founder.create_join_token(json!({"node_name": "web-*"}));
    let mut joiner = Agent::new("pve-2").args(&["--join", &token]);

    joiner.restart();

    eventually("its log shows the cause", SOON, || {
        let log = joiner.log_tail();
        if log.contains("web-*") { Ok(()) } else { Err(log) }
    });
    assert_eq!(joiner.status()["datacenter"], Value::Null);
    assert_eq!(founder.members().len(), 1);
}

/// Starts a one-node cluster "north" and a standalone node.
fn start_seed_and_joiner() -> Fleet {
    let fleet = Fleet::start_standalone(2);
    fleet[0].create_cluster("north");
    fleet
}

fn run_join(joiner: &Agent, token: &str) -> ProcessOutput {
    joiner.run_cli(&["join", token, "--yes"])
}

/// Asserts that the second node's join is refused, that the error contains all the given
/// substrings, and that no node's state changes.
#[track_caller]
fn assert_refused(fleet: &Fleet, token: &str, expected: &[&str]) {
    let before = snapshot_state(fleet);
    run_join(&fleet[1], token).assert_exit(REFUSED).assert_stderr_contains(expected);
    assert_eq!(snapshot_state(fleet), before);
}

/// Returns the state that a refusal must not change.
fn snapshot_state(fleet: &Fleet) -> Vec<Value> {
    let of = |agent: &Agent| {
        let status = agent.status();
        json!({
            "datacenter": status["datacenter"],
            "node": status["node"],
            "digest": status["settings"]["digest"],
            "members": member_names_and_ids(agent),
            "used": agent.client().get("invites").ok().map(|invites| invites[0]["used"].clone()),
        })
    };
    fleet.iter().map(of).collect()
}

/// Returns the members' names and IDs.
fn member_names_and_ids(agent: &Agent) -> Value {
    let members = agent.client().get("members").unwrap_or_else(|_| json!([]));
    members.as_array().unwrap().iter().map(|m| json!([m["name"], m["id"]])).collect()
}

#[cfg(feature = "system")]
mod system {
    use peerage_tests::programs::faketime;

    use super::*;

    #[test]
    fn a_clock_that_is_two_minutes_off_is_refused() {
        let library = faketime::libfaketime_path();
        let mut fleet = Fleet::start_standalone(1);
        fleet[0].create_cluster("north");
        let token = fleet[0].create_join_token(json!({"uses": "any"}));
        let mut joiner = Agent::new("pve-2").with_fake_clock(&library);
        joiner.set_clock_offset("+120s");
        joiner.restart();
        fleet.push(joiner);
        assert_refused(&fleet, &token, &["clock"]);
    }
}
