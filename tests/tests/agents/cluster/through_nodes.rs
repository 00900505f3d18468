//! Requests forwarded with `--node`, and merging of permissions changed on both sides of a
//! partition.

use std::thread;
use std::time::{Duration, Instant};

use peerage_tests::Fleet;
use peerage_tests::wait::{LATER, until};

#[test]
fn frozen_node_fails_only_requests_to_it() {
    request_from_frozen_and_running_node();
}

/// Sends requests to a frozen node and to a running one at the same time, then thaws the first.
/// Returns the longest time until a request to the first failed, and until one to the second
/// succeeded.
fn request_from_frozen_and_running_node() -> (Duration, Duration) {
    let fleet = Fleet::create(3);
    let request = |node| fleet[0].run_cli(&["--node", node, "status"]);
    let time_to_fail = || {
        let asked = Instant::now();
        request("pve-2").assert_exit(5).assert_stderr_contains(&["pve-2 does not answer"]);
        asked.elapsed()
    };
    let time_to_succeed = |node| {
        let asked = Instant::now();
        until("the running node answers", LATER, || request(node), |output| output.code == 0);
        asked.elapsed()
    };

    fleet[1].pause();
    let longest = thread::scope(|scope| {
        let failing: Vec<_> = (0..8).map(|_| scope.spawn(time_to_fail)).collect();
        let success = (0..8).map(|_| time_to_succeed("pve-3")).max().unwrap();
        let failure = failing.into_iter().map(|it| it.join().unwrap()).max().unwrap();
        (failure, success)
    });
    fleet[1].resume();
    time_to_succeed("pve-2");
    longest
}

/// Root on a compromised host must not be able to make other nodes leave or remove each other.
#[test]
fn membership_commands_are_not_forwarded() {
    let fleet = Fleet::create(3);
    for order in [&["leave", "--force"][..], &["node", "remove", "pve-3", "--force"]] {
        let output = fleet[0].run_cli(&[&["--node", "pve-2"], order].concat());
        output.assert_exit(4).assert_stderr_contains(&["cannot be forwarded from"]);
    }
    fleet.wait_all_alive();
}

#[cfg(feature = "system")]
mod system {
    use peerage_tests::{Agent, Lab, Layout};

    use super::*;

    #[test]
    fn conflicting_permissions_merge_to_least_privilege() {
        let Some(mut lab) = Lab::build_or_skip(Layout::with_hosts(4)) else { return };
        let fleet = Fleet::create_in_lab(&lab);
        let run = |node: usize, words: &str| {
            let words: Vec<&str> = words.split(' ').collect();
            fleet[node].run_cli(&words).assert_exit(0)
        };
        for words in [
            "group add editors",
            "grant add --to group:editors --role SettingsEditor --path /",
            "user add ada --group editors",
            "user add bob --group editors",
            "user add eve --group editors",
        ] {
            run(0, words);
        }
        let token = run(0, "token create ci --user bob --scope SettingsEditor@/ --json").json();
        let id = token["about"]["id"].as_str().expect("a token has an id").to_owned();
        for agent in fleet.iter() {
            until(
                "all know eve",
                LATER,
                || is_allowed(agent, "eve", "settings.modify"),
                |may| *may,
            );
        }

        let sides: [&[usize]; 2] = [&[0, 1], &[2, 3]];
        lab.partition(&sides);
        // One side removes ada from the group. The other removes and re-adds her, and sets a
        // comment.
        run(0, "user set ada --quit editors");
        run(2, "user set ada --quit editors");
        run(2, "user set ada --join editors");
        run(2, "user set ada --comment fine");
        // One side deletes bob, the other grants him more privileges.
        run(0, "user remove bob");
        run(2, "grant add --to user:bob --role Administrator --path /");
        // One side denies eve everything, the other grants it temporarily.
        run(0, "grant add --to user:eve --role Administrator --path / --deny");
        run(2, "grant add --to user:eve --role Administrator --path / --expires 2h");
        // Both sides add a user with the same name.
        run(0, "user add zoe --comment first");
        run(2, "user add Zoe --comment second");
        assert!(
            is_allowed(&fleet[3], "ada", "settings.modify")
                && is_allowed(&fleet[3], "bob", "settings.modify")
        );
        lab.heal();

        fleet.wait_all_alive();
        fleet.wait_converged();
        for agent in fleet.iter() {
            for user in ["ada", "bob", "eve"] {
                let name = agent.name();
                until(
                    &format!("{name}: {user} may not"),
                    LATER,
                    || is_allowed(agent, user, "settings.modify"),
                    |may| !*may,
                );
            }
            let users = agent.run_cli(&["user", "list", "--json"]).assert_exit(0).json();
            let named = |comment: &str| {
                let users = users.as_array().expect("a list");
                let user = users.iter().find(|user| user["comment"] == comment);
                user.map(|user| user["name"].as_str().unwrap_or_default().to_owned())
            };
            assert_eq!(named("first").as_deref(), Some("zoe"), "{users}");
            assert!(named("second").is_some_and(|name| name.starts_with("Zoe~")), "{users}");
            let tokens = agent.run_cli(&["token", "list", "--json"]).assert_exit(0).stdout;
            assert!(!tokens.contains(&id), "bob's token ended with him: {tokens}");
        }
    }

    /// Returns whether `agent` reports that `user` has the privilege on `/settings/dns`.
    fn is_allowed(agent: &Agent, user: &str, right: &str) -> bool {
        let output = agent.run_cli(&["user", "can", user, right, "/settings/dns", "--json"]);
        output.code == 0 && output.json()["allowed"] == true
    }
}

#[cfg(feature = "system")]
mod long {
    use super::*;

    /// Maximum time for a request to a hung node to fail: two seconds plus a margin for load.
    const FAILURE_TIME_MAX: Duration = Duration::from_secs(6);

    #[test]
    fn frozen_node_delays_only_requests_to_it() {
        let (failure, success) = request_from_frozen_and_running_node();
        assert!(failure < FAILURE_TIME_MAX, "{failure:?}");
        assert!(success < Duration::from_secs(2), "{success:?}");
    }
}
