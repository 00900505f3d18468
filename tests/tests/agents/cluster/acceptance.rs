//! Two partitioned members admit more nodes than an invitation allows. All members report the
//! surplus node, which cannot admit others until an administrator accepts it.

use peerage_tests::users::current_user_name;
use peerage_tests::wait::{LATER, until};
use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};

/// Exit code for a refused command.
const REFUSED: i32 = 4;

/// Builds a cluster of four in which a single-use invitation was used twice. `pve-3` joined through
/// `pve-1` while `pve-2` was down. Then `pve-4` joined through `pve-2` while `pve-1` and `pve-3`
/// were down, so it exceeds the invitation's limit.
///
/// Also returns a token that `pve-4` issued before it could know that.
fn fleet_with_overused_invitation() -> (Fleet, String) {
    let mut fleet = Fleet::create(2);
    let token = fleet[0].create_join_token(json!({"uses": 1}));
    fleet.kill_agents(&[1]);
    let mut third = Agent::start("pve-3");
    third.join(&token).expect("it is the first to come");
    third.kill();
    fleet.kill_agents(&[0]);
    fleet[1].restart();
    let fourth = Agent::start("pve-4");
    fourth.join(&token).expect("the second has not heard of the first to come");
    // Wait until `pve-4` sees `pve-2`, so that its token lists both as seeds. Both must later
    // refuse that token.
    until("it sees the second", LATER, || fourth.member_state("pve-2"), |state| state == "alive");
    let of_fourth = fourth.create_join_token(json!({"uses": "any"}));
    fleet[0].restart();
    third.restart();
    fleet.push(third);
    fleet.push(fourth);
    fleet.wait_all_alive();
    (fleet, of_fourth)
}

#[test]
fn node_over_invite_limit_cannot_invite_until_accepted() {
    let (mut fleet, _) = fleet_with_overused_invitation();
    for agent in fleet.iter() {
        let row = until(
            "it is flagged",
            LATER,
            || member_row(agent, "pve-4"),
            |r| r["accepted"] == false,
        );
        let why = row["unaccepted"].as_str().unwrap_or_default();
        assert!(why.contains("is limited to 1 node, and was already used by pve-3"), "{row}");
        let message = row["message"].as_str().unwrap_or_default();
        assert!(message.contains("peerage node accept pve-4"), "{row}");
        for other in ["pve-1", "pve-2", "pve-3"] {
            assert_eq!(self::member_row(agent, other)["accepted"], true);
        }
        let events = || agent.run_cli(&["events"]).assert_exit(0).stdout;
        // Skip `pve-4`, which might have learned that it is unaccepted before it started emitting
        // events.
        if agent.name() != "pve-4" {
            until("it is an event", LATER, events, |events| events.contains("unaccepted"));
        }
    }
    let notices = fleet[3].status()["notices"].to_string();
    assert!(notices.contains("peerage node accept pve-4"), "{notices}");

    fleet[3]
        .run_cli(&["invite"])
        .assert_exit(REFUSED)
        .assert_stderr_contains(&["already used by pve-3", "accept pve-4"]);
    fleet[3]
        .run_cli(&["node", "accept", "pve-4"])
        .assert_exit(REFUSED)
        .assert_stderr_contains(&["not been accepted itself"]);
    fleet[2].run_cli(&["node", "accept", "pve-9"]).assert_exit(3);
    fleet[0]
        .run_cli_with_stdin(
            &["settings", "set", "app/db", "key=-", "--secret", "--wait", "all"],
            "hunter2",
        )
        .assert_exit(0);
    let reveal = |agent: &Agent| agent.run_cli(&["settings", "get", "app/db", "--reveal"]);
    until("the others get the key", LATER, || reveal(&fleet[2]).code, |code| *code == 0);
    fleet.wait_converged();
    reveal(&fleet[3]).assert_exit(REFUSED).assert_stderr_contains(&["cannot decrypt key"]);

    fleet[2]
        .run_cli(&["node", "accept", "pve-4"])
        .assert_exit(0)
        .assert_stderr_contains(&["pve-4 is accepted"]);

    for agent in fleet.iter() {
        until("it is whole", LATER, || member_row(agent, "pve-4"), |row| row["accepted"] == true);
        let events = || agent.run_cli(&["events"]).assert_exit(0).stdout;
        let accepted = format!("pve-4 was accepted by {} on pve-3", current_user_name());
        until("it is reported", LATER, events, |events| events.contains(&accepted));
    }
    let notices = || fleet[3].status()["notices"].to_string();
    until("nothing is left to do", LATER, notices, |n| !n.contains("node accept"));
    fleet[1]
        .run_cli(&["node", "accept", "pve-4"])
        .assert_exit(0)
        .assert_stderr_contains(&["accepted already"]);
    until("it gets the key", LATER, || reveal(&fleet[3]).stdout, |shown| shown.contains("hunter2"));
    let fifth = Agent::start("pve-5");
    fifth.join(&fleet[3].create_join_token(json!({}))).expect("it invites like any other now");
    fleet.push(fifth);
    fleet.wait_all_alive();
    fleet[0].run_cli(&["members"]).assert_exit(0);
}

/// `pve-4` joined beyond its invitation's use limit, and issued an invitation of its own before it
/// knew. That invitation must be refused until an administrator accepts `pve-4`.
#[test]
fn unaccepted_nodes_invitation_works_once_it_is_accepted() {
    let (fleet, of_fourth) = fleet_with_overused_invitation();
    until(
        "it is flagged",
        LATER,
        || member_row(&fleet[3], "pve-4"),
        |row| row["accepted"] == false,
    );
    let fifth = Agent::start("pve-5");

    let refused = fifth.run_cli(&["join", &of_fourth, "--yes"]);

    refused.assert_exit(REFUSED).assert_stderr_contains(&["pve-4", "node accept pve-4"]);
    assert_eq!(fifth.status()["datacenter"], Value::Null);
    fleet[0].run_cli(&["node", "accept", "pve-4"]).assert_exit(0);
    until(
        "it hears of it",
        LATER,
        || member_row(&fleet[3], "pve-4"),
        |row| row["accepted"] == true,
    );
    fifth.join(&of_fourth).expect("the same string holds");
}

/// Returns an agent's member list entry for `name`.
fn member_row(agent: &Agent, name: &str) -> Value {
    agent.members().into_iter().find(|row| row["name"] == name).unwrap_or_default()
}
