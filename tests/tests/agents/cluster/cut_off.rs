//! Isolated hosts, and clusters whose addresses all change: an agent suspects its own host first,
//! members are not removed by mistake, and the cluster can be reconnected.

use peerage_tests::{Agent, Fleet};
use serde_json::json;

/// Exit code for a refused command.
const REFUSED: i32 = 4;

#[test]
fn reconnect_requires_members_of_the_same_cluster() {
    let mut fleet = Fleet::create(2);
    let outsider = Agent::start("oak-1");
    outsider
        .run_cli(&["reconnect", &fleet[0].create_join_token(json!({}))])
        .assert_exit(REFUSED)
        .assert_stderr_contains(&["join"]);
    outsider.create_cluster("south");
    let of_another = outsider.create_join_token(json!({}));
    fleet[0]
        .run_cli(&["reconnect", &of_another])
        .assert_exit(REFUSED)
        .assert_stderr_contains(&["already", "north"]);
    assert_eq!(fleet[0].members().len(), 2);

    let own = fleet[0].client().post("invites", &json!({"strict": true})).unwrap();
    let own = own["token"].as_str().unwrap();
    fleet[0]
        .run_cli(&["reconnect", own])
        .assert_exit(REFUSED)
        .assert_stderr_contains(&["created on this node", "peerage invite"]);
    fleet.kill_agents(&[0]);
    let address = format!("127.0.0.1:{}", fleet[0].port().unwrap());
    fleet[1]
        .run_cli(&["reconnect", own])
        .assert_exit(1)
        .assert_stderr_contains(&["pve-1", &address]);
    fleet[1].run_cli(&["reconnect", "peerage1-nonsense"]).assert_exit(2);
}

#[cfg(feature = "system")]
mod system {
    use peerage_tests::wait::{LATER, SOON, eventually, until};
    use peerage_tests::{Lab, Layout};
    use serde_json::Value;

    use super::*;

    /// An isolated node must not advise removing all others, which would leave it alone in the
    /// cluster after the link returns.
    #[test]
    fn isolated_node_blames_its_own_link_and_refuses_removals() {
        let Some(lab) = Lab::build_or_skip(Layout::with_hosts(4)) else { return };
        let fleet = Fleet::create_in_lab(&lab);

        lab.cut_link(0, 0);

        let notice = until(
            "it says that it is cut off",
            LATER,
            || notice_message(&fleet[0]),
            |message| {
                message
                    .contains("this node cannot reach any other member; the interface eth0 is down")
            },
        );
        for (name, state) in [("pve-2", "down"), ("pve-3", "down"), ("pve-4", "down")] {
            until(
                "it misses the others",
                LATER,
                || fleet[0].member_state(name),
                |seen| seen == state,
            );
            let row = member_message(&fleet[0], name);
            assert!(
                row.starts_with(
                    "this node cannot reach any other member; the interface eth0 is down"
                ),
                "{row}"
            );
            assert!(!row.contains("remove"), "{row}");
            let refused = fleet[0].run_cli(&["node", "remove", name]).assert_exit(REFUSED);
            refused.assert_stderr_contains(&[
                "this node cannot reach any other member; the interface eth0 is down",
                "cannot be undone",
                "--force",
            ]);
        }
        let over_http = fleet[0].client().delete("members/pve-2").unwrap_err();
        assert_eq!(over_http.code(), "needs_force", "{notice}");
        assert!(member_message(&fleet[0], "pve-1").contains("eth0 is down"));
        let output = fleet[0].run_cli(&["status"]).assert_exit(0);
        output.assert_stderr_contains(&[
            "this node cannot reach any other member; the interface eth0 is down",
            "network cable",
        ]);
        let events = || fleet[0].run_cli(&["events"]).assert_exit(0).stdout;
        until("it is an event", SOON, events, |printed| printed.contains("eth0 is down"));
        // The other nodes report `pve-1` as down, and do not suspect their own network.
        fleet[1..].iter().for_each(|agent| {
            let down = || agent.member_state("pve-1");
            until("it is missed", LATER, down, |state| state == "down");
            assert!(
                member_message(agent, "pve-1").contains("`peerage node remove` it"),
                "{}",
                member_message(agent, "pve-1")
            );
            assert_eq!(notice_message(agent), "");
        });

        lab.restore_link(0, 0);

        fleet.wait_all_alive();
        until("all is well", SOON, || notice_message(&fleet[0]), String::is_empty);
        assert_eq!(fleet[0].members().len(), 4);
    }

    /// Nodes on the minority side of a partition must refuse to remove the unreachable majority
    /// without `--force`.
    #[test]
    fn only_the_majority_side_removes_members_without_force() {
        let Some(mut lab) = Lab::build_or_skip(Layout::with_hosts(5)) else { return };
        let fleet = Fleet::create_in_lab(&lab);

        lab.partition(&[&[0, 1], &[2, 3, 4]]);

        for agent in &fleet[..2] {
            let seen = || agent.status()["members"]["down"].clone();
            until("the larger side is missed", LATER, seen, |down| *down == 3);
            agent
                .run_cli(&["node", "remove", "pve-5"])
                .assert_exit(REFUSED)
                .assert_stderr_contains(&["reaches 1 of 4", "--force"]);
            assert!(notice_message(agent).contains("this node reaches 1 of 4 other members"));
            assert!(!member_message(agent, "pve-5").contains("remove"));
        }
        let seen = || fleet[2].status()["members"]["down"].clone();
        until("the smaller side is missed", LATER, seen, |down| *down == 2);
        assert!(member_message(&fleet[2], "pve-1").contains("`peerage node remove` it"));
        fleet[2].run_cli(&["node", "remove", "pve-1"]).assert_exit(0);

        lab.heal();

        let state = || fleet[0].client().get("status").unwrap_or_default()["node"]["state"].clone();
        until("it is notified", LATER, state, |state| state == "removed");
        until(
            "its side sees it again",
            LATER,
            || fleet[1].member_state("pve-5"),
            |state| state == "alive",
        );
    }

    /// When all addresses change at once, no node can find another. Passing a join token to a node
    /// must reconnect them.
    #[test]
    fn renumbered_cluster_reconnects_with_join_information() {
        let Some(mut lab) = Lab::build_or_skip(Layout::with_hosts(3)) else { return };
        let mut fleet = Fleet::create_in_lab(&lab);
        fleet[1].set_fields("storages/nas1", json!({"x": 1}));
        fleet.wait_for_fields("storages/nas1", &json!({"x": 1}));
        let ids: Vec<_> = fleet.iter().map(|agent| agent.status()["node"]["id"].clone()).collect();
        fleet.kill_agents(&[0, 1, 2]);
        for host in 0..3_u8 {
            lab.renumber(host.into(), 200 + u16::from(host));
        }
        fleet.iter_mut().for_each(Agent::restart);
        for agent in fleet.iter() {
            let seen = || agent.status()["members"]["down"].clone();
            until("it misses all others", LATER, seen, |down| *down == 2);
            let other = if agent.name() == "pve-1" { "pve-2" } else { "pve-1" };
            let message = member_message(agent, other);
            assert!(
                ["peerage invite", "peerage reconnect TOKEN"].iter().all(|w| message.contains(w)),
                "{message}"
            );
        }
        fleet[2].set_fields("storages/nas2", json!({"x": 2}));

        // Revoke the invitation, to show that reconnecting needs only the addresses in the token.
        let invite = fleet[0].client().post("invites", &json!({"uses": 1})).unwrap();
        let (token, id) = (invite["token"].as_str().unwrap(), invite["id"].as_str().unwrap());
        fleet[0].run_cli(&["invite", "revoke", id]).assert_exit(6);
        let met = fleet[1].run_cli(&["reconnect", token, "--json"]).assert_exit(0).json();
        assert_eq!(met["met"][0]["name"], "pve-1", "{met}");
        fleet[2]
            .run_cli(&["join", token, "--yes"])
            .assert_exit(0)
            .assert_stderr_contains(&["already", "reconnected to pve-1"]);

        fleet.wait_all_alive();
        fleet.wait_for_fields("storages/nas1", &json!({"x": 1}));
        fleet.wait_for_fields("storages/nas2", &json!({"x": 2}));
        fleet.wait_converged();
        let now: Vec<_> = fleet.iter().map(|agent| agent.status()["node"]["id"].clone()).collect();
        assert_eq!(now, ids, "nobody became another");
        assert!(
            fleet[1]
                .run_cli(&["events"])
                .assert_exit(0)
                .stdout
                .contains("reconnected to pve-1 with Join Information")
        );
        // Reconnecting to a connected member succeeds immediately.
        fleet[1]
            .run_cli(&["reconnect", token])
            .assert_exit(0)
            .assert_stderr_contains(&["reconnected to pve-1 of north"]);
    }

    /// Returns the message of the agent's most important notice.
    fn notice_message(agent: &Agent) -> String {
        let status = agent.client().get("status").unwrap_or_default();
        status["notice"]["message"].as_str().unwrap_or_default().to_owned()
    }

    /// Returns the message in an agent's member list entry for `name`.
    fn member_message(agent: &Agent, name: &str) -> String {
        let member = eventually("the member is listed", SOON, || {
            let members = agent.members();
            members.into_iter().find(|member| member["name"] == name).ok_or(Value::Null)
        });
        member["message"].as_str().unwrap_or_default().to_owned()
    }
}
