//! Removals and leaves that some nodes miss: a seed that does not know it was removed, a node that
//! leaves in isolation, and nodes that remove each other. Each node is eventually notified, and no
//! data is lost.

use std::time::Duration;

use peerage_tests::wait::{LATER, SOON, eventually, until};
use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};

/// Timeout for a node to report that other members reject it. It is long because the node confirms
/// the rejection after a delay, and retries once if that fails.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(180);

/// Builds a cluster of two in which the first node has removed the second and is stopped. The
/// second is running and unaware of its removal.
fn fleet_with_removed_seed() -> Fleet {
    let mut fleet = Fleet::create(2);
    fleet.kill_agents(&[1]);
    fleet[0].run_cli(&["node", "remove", "pve-2"]).assert_exit(0);
    fleet.kill_agents(&[0]);
    fleet[1].restart();
    fleet
}

/// A node that was admitted by an already removed member is unknown to the real members. It must
/// get a notice about this, or it would stay isolated with no explanation.
#[test]
fn node_admitted_by_removed_seed_is_notified_and_can_rejoin() {
    let mut fleet = fleet_with_removed_seed();
    let newcomer = Agent::start("pve-3");
    newcomer.join(&fleet[1].create_join_token(json!({}))).expect("the seed does not know yet");
    newcomer.set_fields("a/b", json!({"x": 1}));

    fleet[0].restart();

    let notice = until(
        "it is notified",
        NOTICE_TIMEOUT,
        || status_or_null(&newcomer)["notice"]["message"].as_str().unwrap_or_default().to_owned(),
        |notice| notice.contains("does not accept this node"),
    );
    assert!(["pve-1 does not accept", "pve-2 was removed by"].iter().all(|w| notice.contains(w)));
    let hint = newcomer.status()["notice"]["hint"].as_str().unwrap_or_default().to_owned();
    assert!(["export", "leave", "from pve-1"].iter().all(|word| hint.contains(word)), "{hint}");
    assert!(events_output(&newcomer).contains("contested"));
    let state = || status_or_null(&fleet[1])["node"]["state"].clone();
    until("the seed heard, too", LATER, state, |state| state == "removed");
    // The newcomer keeps running so that its operator can save its settings.
    assert_eq!(newcomer.document_fields("a/b"), json!({"x": 1}));
    let settings = newcomer.run_cli(&["settings", "export"]).assert_exit(0).stdout;

    let departure = newcomer.run_cli(&["leave", "--force", "--json"]).assert_exit(0).json();
    assert_eq!(departure["told"], json!([]));
    newcomer.join(&fleet[0].create_join_token(json!({}))).expect("its key was not removed");
    newcomer.run_cli_with_stdin(&["settings", "apply", "-f", "-"], &settings).assert_exit(0);

    let _seed = fleet.take_agent(1);
    fleet.push(newcomer);
    fleet.wait_all_alive();
    fleet.wait_for_fields("a/b", &json!({"x": 1}));
    assert_eq!(fleet[1].status()["notice"], Value::Null);
}

#[test]
fn removed_seed_reports_its_removal_to_joiners() {
    let mut fleet = fleet_with_removed_seed();
    let token = fleet[1].create_join_token(json!({"uses": "any"}));
    fleet[0].restart();
    until(
        "it knows",
        LATER,
        || status_or_null(&fleet[1])["node"]["state"].clone(),
        |s| s == "removed",
    );
    fleet.kill_agents(&[0]);
    let newcomer = Agent::start("pve-3");

    let failure = newcomer.join(&token).expect_err("no node can admit it");

    failure.assert_contains(&["was removed from north", "on pve-1"]);
}

/// A node that leaves while no member is reachable must announce this later. Otherwise the other
/// members would show it as down forever.
#[test]
fn isolated_leave_warns_and_is_announced_on_reconnect() {
    let mut fleet = Fleet::create(2);
    fleet.kill_agents(&[0]);
    let departure = fleet[1].run_cli(&["leave", "--force", "--json"]).assert_exit(0).json();
    assert_eq!(departure["told"], json!([]));
    let notice = departure["notice"].to_string();
    assert!(notice.contains("no other member") && notice.contains("peerage node remove pve-2"));
    let kept = fleet[1].status()["notice"].to_string();
    assert!(kept.contains("no other member"), "{kept}");
    // The pending leave notification survives a restart.
    fleet.kill_agents(&[1]);
    fleet[1].restart();

    fleet[0].restart();

    eventually("it is heard that it left", LATER, || {
        match fleet[0].member_state("pve-2").as_str() {
            "left" => Ok(()),
            state => Err(state.to_owned()),
        }
    });
    fleet[1].join(&fleet[0].create_join_token(json!({}))).expect("it comes back as anyone would");
    fleet.wait_all_alive();
}

#[test]
fn leave_raises_no_notice_if_a_peer_was_reached_or_none_exists() {
    let fleet = Fleet::create(2);
    let heard = fleet[1].run_cli(&["leave", "--json"]).assert_exit(0).json();
    assert_eq!((&heard["told"], &heard["notice"]), (&json!(["pve-1"]), &Value::Null));
    until("it is gone", SOON, || fleet[0].member_state("pve-2"), |state| state != "alive");
    let last = fleet[0].run_cli(&["leave", "--force", "--json"]).assert_exit(0).json();
    assert_eq!((&last["told"], &last["notice"]), (&json!([]), &Value::Null));
}

/// Two nodes remove each other, so each rejects the other's connections, and no third node can
/// relay the removals. Both must still report the situation.
#[test]
fn mutually_removed_nodes_are_notified_and_keep_their_data() {
    let mut fleet = fleet_with_removed_seed();
    fleet[1].run_cli(&["node", "remove", "pve-1"]).assert_exit(0);
    fleet[0].restart();
    fleet[0].set_fields("a/b", json!({"x": 1}));
    fleet[1].set_fields("a/b", json!({"x": 2}));

    for (agent, other) in [(&fleet[0], "pve-2"), (&fleet[1], "pve-1")] {
        let notices_text = until(
            "each is notified",
            NOTICE_TIMEOUT,
            || status_or_null(agent)["notice"].to_string(),
            |notice| notice.contains("consider this node removed"),
        );
        assert!(
            notices_text.contains(other) && notices_text.contains("reset --identity"),
            "{notices_text}"
        );
        assert!(events_output(agent).contains("contested"));
    }

    assert_eq!(fleet[0].document_fields("a/b"), json!({"x": 1}));
    assert_eq!(fleet[1].document_fields("a/b"), json!({"x": 2}));
}

/// Two nodes remove each other during a partition. Once the other members learn of both removals,
/// both nodes must be removed everywhere.
#[test]
fn mutual_removals_both_apply_once_other_members_learn_them() {
    let mut fleet = Fleet::create(4);
    fleet.kill_agents(&[1, 3]);
    fleet[0].run_cli(&["node", "remove", "pve-2"]).assert_exit(0);
    let state = || fleet[2].member_state("pve-2");
    until("the third has heard", LATER, state, |state| state == "removed");
    fleet.kill_agents(&[0, 2]);
    fleet[1].restart();
    fleet[3].restart();
    // Use `--force`, because `pve-2` might not be connected to `pve-4` yet, and would then refuse
    // the removal as an isolated node.
    fleet[1].run_cli(&["node", "remove", "pve-1", "--force"]).assert_exit(0);
    let state = || fleet[3].member_state("pve-1");
    until("the fourth has heard", LATER, state, |state| state == "removed");

    fleet[0].restart();
    fleet[2].restart();

    for (agent, by) in [(&fleet[0], "pve-2"), (&fleet[1], "pve-1")] {
        let removed = until(
            "each is removed and notified",
            LATER,
            || status_or_null(agent),
            |status| status["node"]["state"] == "removed",
        );
        assert!(removed["notice"]["message"].as_str().is_some_and(|m| m.contains(by)), "{removed}");
    }
    for name in ["pve-1", "pve-2"] {
        for agent in [&fleet[2], &fleet[3]] {
            until("both are out", LATER, || agent.member_state(name), |state| state == "removed");
        }
    }
}

/// Returns the agent's status, or null if it does not respond while it leaves.
fn status_or_null(agent: &Agent) -> Value {
    agent.client().get("status").unwrap_or_default()
}

/// Returns the output of `peerage events`.
fn events_output(agent: &Agent) -> String {
    agent.run_cli(&["events"]).assert_exit(0).stdout
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    /// A node leaves and then rejoins through a member that was itself removed. Its notice must say
    /// that the rejoin is invalid, not that it left earlier.
    #[test]
    fn node_rejoining_through_removed_seed_is_notified() {
        let mut fleet = Fleet::create(3);
        let back = fleet.take_agent(2);
        back.run_cli(&["leave"]).assert_exit(0);
        for agent in fleet.iter() {
            until("all have heard", LATER, || agent.member_state("pve-3"), |state| state == "left");
        }
        fleet.kill_agents(&[1]);
        fleet[0].run_cli(&["node", "remove", "pve-2"]).assert_exit(0);
        fleet.kill_agents(&[0]);
        fleet[1].restart();
        back.join(&fleet[1].create_join_token(json!({}))).expect("the seed does not know yet");

        fleet[0].restart();

        until(
            "it is notified",
            NOTICE_TIMEOUT,
            || status_or_null(&back)["notice"]["message"].as_str().unwrap_or_default().to_owned(),
            |notice| {
                notice.contains("does not accept this node")
                    && notice.contains("pve-2 was removed by")
            },
        );
        assert_eq!(fleet[0].member_state("pve-3"), "left");
    }

    /// Two pairs of nodes remove each other during a partition. No node is isolated, but all four
    /// must still get a notice.
    #[test]
    fn mutually_removed_groups_notify_every_node_with_a_remedy() {
        let mut fleet = Fleet::create(4);
        let remove_nodes = |fleet: &Fleet, by: usize, other: usize, out: [&str; 2]| {
            for name in out {
                fleet[by].run_cli(&["node", "remove", name]).assert_exit(0);
                let state = || fleet[other].member_state(name);
                until("its own side has heard", LATER, state, |state| state == "removed");
            }
        };
        fleet.kill_agents(&[1, 3]);
        remove_nodes(&fleet, 0, 2, ["pve-2", "pve-4"]);
        fleet.kill_agents(&[0, 2]);
        fleet[1].restart();
        fleet[3].restart();
        // Wait until `pve-2` sees `pve-4`, because a node that reaches fewer than half of the
        // members refuses to remove one.
        let mate = || fleet[1].member_state("pve-4");
        until("they meet", LATER, mate, |state| state == "alive");
        remove_nodes(&fleet, 1, 3, ["pve-1", "pve-3"]);

        fleet[0].restart();
        fleet[2].restart();

        for (node, own, theirs) in [(0, 1, 2), (2, 1, 2), (1, 2, 1), (3, 2, 1)] {
            let agent = &fleet[node];
            let removed_here = if own == 1 { ["pve-2", "pve-4"] } else { ["pve-1", "pve-3"] };
            let notices_text = until(
                "each of the four is notified",
                NOTICE_TIMEOUT,
                || status_or_null(agent)["notices"].to_string(),
                |notices| notices.contains("consider this node removed"),
            );
            let (own, theirs) = (format!("pve-{own}"), format!("pve-{theirs}"));
            let words = [
                format!("removed here by root on {own}"),
                format!("as {theirs} did"),
                "reset --identity".into(),
                "new Join Information".into(),
            ];
            for word in words {
                assert!(notices_text.contains(&word), "{word:?} is not in {notices_text}");
            }
            assert!(events_output(agent).contains("contested"));
            // The node finds out separately for each of its two removed peers that it is still
            // running. Check that notices and member rows agree, whether it knows of one or both.
            let of_both = || {
                let rows = agent.members();
                let notices = status_or_null(agent)["notices"].to_string();
                let of_one = |name: &str| {
                    let row = rows.iter().find(|row| row["name"] == name).expect("it is listed");
                    let is_in_notices = notices.contains(&format!("{name} (removed"));
                    (is_in_notices, row.to_string().contains("it is running, but considers"))
                };
                removed_here.map(of_one)
            };
            let is_reported = |both: &[(bool, bool); 2]| {
                both.iter().all(|(notice, row)| notice == row) && both.iter().any(|(_, row)| *row)
            };
            until("rows and notices name the same nodes", NOTICE_TIMEOUT, of_both, is_reported);
        }
    }
}
