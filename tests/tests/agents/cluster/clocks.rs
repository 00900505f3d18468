//! Clock skew: members detect and report it, a node with a large skew refuses writes, and its clock
//! does not drag the others along.

use std::time::{Duration, Instant};

use peerage_cluster::wire::{ClockReading, StreamKind};
use peerage_tests::compromised::{CompromisedMember, DialPolicy, now};
use peerage_tests::wait::{LATER, SOON, until};
use peerage_tests::{Agent, Fleet};

/// Timeout for a node to notice that its clock skew has changed. It is this long because a node
/// that gets a late clock reading from a peer only asks again after about a minute.
const SKEW_CHECK_TIMEOUT: Duration = Duration::from_secs(180);

/// Timeout for one clock request. The test repeats a request that timed out.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Long enough for every agent to have checked its clock several times.
const SEVERAL_CHECKS: Duration = Duration::from_secs(5);

/// A request delayed on a busy host must not make an agent believe that its clock is ahead.
#[test]
fn future_clock_reading_warns_but_delayed_one_does_not() {
    let mut fleet = Fleet::create(2);
    let peer = CompromisedMember::impersonate_agent(&mut fleet.take_agent(1), DialPolicy::Accept);
    let ask = |ahead_ms| {
        let wall_ms = now().wall_ms.saturating_add_signed(ahead_ms);
        let (node, question) = (peer.other_members()[0], ClockReading { wall_ms }.encode());
        // Reconnect first, because the agent closes the connection whenever it declares this peer
        // down.
        let _ = peer.try_connect_to_all();
        peer.block_on(peer.mesh().request(node, StreamKind::Clock, &question, ANSWER_TIMEOUT))
            .is_ok()
    };

    until("it is asked", LATER, || ask(-5_000), |is_answered| *is_answered);
    let begun = Instant::now();
    let seen = || (ask(-5_000), event_messages(&fleet[0], "clock"));
    let (_, reported) =
        until("it has looked", SKEW_CHECK_TIMEOUT, seen, |_| begun.elapsed() >= SEVERAL_CHECKS);
    assert_eq!(reported.len(), 0, "{reported:?}");

    let seen = || (ask(5_000), notice_message(&fleet[0]));
    until("it is warned", SKEW_CHECK_TIMEOUT, seen, |(_, reported)| reported.contains("s behind"));
}

/// Returns the message of the most important notice, or an empty string.
fn notice_message(agent: &Agent) -> String {
    agent.status()["notice"]["message"].as_str().unwrap_or_default().to_owned()
}

/// Returns the messages of an agent's events of this kind.
fn event_messages(agent: &Agent, kind: &str) -> Vec<String> {
    let mut stream = agent.open_event_stream("events?follow=false");
    let mut found = Vec::new();
    while let Some(event) = stream.next(SOON) {
        if event.data["kind"] == kind {
            found.push(event.data["message"].as_str().unwrap_or_default().to_owned());
        }
    }
    found
}

#[cfg(feature = "system")]
mod system {
    use std::time::{SystemTime, UNIX_EPOCH};

    use peerage_tests::programs::faketime;
    use peerage_tests::wait::eventually;
    use serde_json::{Value, json};

    use super::*;

    /// Exit code for a refused command.
    const REFUSED: i32 = 4;

    #[test]
    fn small_skew_is_reported_everywhere_and_allows_writes() {
        let library = faketime::libfaketime_path();
        let fleet = fleet_with_fake_clocks(3, &library);

        fleet[2].set_clock_offset("+3s");

        let warned =
            |reported: &String| reported.contains("s ahead of the median of 2 other nodes");
        until("it is warned", SKEW_CHECK_TIMEOUT, || notice_message(&fleet[2]), warned);
        for agent in fleet.iter() {
            let member = until(
                "its clock shows on all",
                SKEW_CHECK_TIMEOUT,
                || member_row(agent, "pve-3"),
                |member| (2_500..=3_500).contains(&member["clock_ahead_ms"].as_i64().unwrap_or(0)),
            );
            assert!(member["message"].as_str().unwrap_or_default().contains("clock"), "{member}");
        }
        assert_eq!((top_notice(&fleet[0]), top_notice(&fleet[1])), (Value::Null, Value::Null));
        fleet[2].run_cli(&["settings", "set", "a/b", "x=1"]).assert_exit(0);
        fleet[2].set_clock_offset("+0s");
        until("it is right again", SKEW_CHECK_TIMEOUT, || top_notice(&fleet[2]), Value::is_null);
        let reported = event_messages(&fleet[2], "clock");
        assert_eq!(reported.len(), 2, "one warning and one all-clear: {reported:?}");
    }

    /// To a node whose clock is fast, the timestamps in its peers' handshakes just look delayed. It
    /// must query their clocks to detect the skew.
    #[test]
    fn node_starting_with_a_fast_clock_is_warned() {
        let library = faketime::libfaketime_path();
        let mut fleet = fleet_with_fake_clocks(2, &library);
        fleet[1].kill();
        fleet[1].set_clock_offset("+3s");

        fleet[1].restart();

        until(
            "it is warned",
            SKEW_CHECK_TIMEOUT,
            || notice_message(&fleet[1]),
            |reported| reported.contains("s ahead of"),
        );
    }

    #[test]
    fn large_skew_refuses_writes_until_corrected() {
        let library = faketime::libfaketime_path();
        let fleet = fleet_with_fake_clocks(3, &library);
        fleet[0].set_fields("a/b", json!({"x": 0}));

        for (shift, figure) in [("+130s", "ahead of"), ("-130s", "behind")] {
            fleet[2].set_clock_offset(shift);
            let refusing = || fleet[2].status()["clock"]["refusing"].clone();
            until("it refuses to write", SKEW_CHECK_TIMEOUT, refusing, |refusing| refusing == true);

            let refused = fleet[2].run_cli(&["settings", "set", "a/b", "x=1"]).assert_exit(REFUSED);
            refused.assert_stderr_contains(&[
                "clock",
                "2 min",
                figure,
                "the median of 2 other nodes",
                "timedatectl",
            ]);
            fleet[2]
                .run_cli(&["node", "rename", "pve-1", "other"])
                .assert_exit(REFUSED)
                .assert_stderr_contains(&["clock"]);
            // The node still receives the others' writes, and the others get no warning.
            fleet[0].set_fields("c/d", json!({ "shift": shift }));
            fleet.wait_for_fields("c/d", &json!({ "shift": shift }));
            assert_eq!((top_notice(&fleet[0]), top_notice(&fleet[1])), (Value::Null, Value::Null));

            fleet[2].set_clock_offset("+0s");
            let write = || fleet[2].try_set_fields("a/b", json!({ "x": shift }));
            eventually("it writes again", SKEW_CHECK_TIMEOUT, write);
            fleet.wait_for_fields("a/b", &json!({ "x": shift }));
        }
    }

    #[test]
    fn skew_between_two_nodes_warns_both_and_allows_writes() {
        let library = faketime::libfaketime_path();
        let fleet = fleet_with_fake_clocks(2, &library);

        fleet[1].set_clock_offset("+120s");

        for agent in fleet.iter() {
            let notice = until(
                "both are warned",
                SKEW_CHECK_TIMEOUT,
                || notice_message(agent),
                |reported| reported.contains("clock"),
            );
            assert!(notice.contains("one of the two clocks is wrong"), "{notice}");
            agent
                .run_cli(&["settings", "set", &format!("by/{}", agent.name()), "x=1"])
                .assert_exit(0);
        }
        fleet.wait_for_fields("by/pve-1", &json!({"x": 1}));
        fleet.wait_for_fields("by/pve-2", &json!({"x": 1}));
    }

    /// A seed (the member that a new node contacts) whose own clock is wrong must say so, instead
    /// of blaming the new node's clock or an expired token. The new node must then try the other
    /// seeds.
    #[test]
    fn seed_with_a_wrong_clock_does_not_block_joins() {
        let library = faketime::libfaketime_path();
        let mut fleet = fleet_with_fake_clocks(3, &library);
        let token = fleet[2].create_join_token(json!({"ttl": "1h"}));
        let strict = fleet[2].create_join_token(json!({"ttl": "1h", "strict": true}));
        fleet[2].set_clock_offset("+2h");
        let refusing = || fleet[2].status()["clock"]["refusing"].clone();
        until("its clock is refused", SKEW_CHECK_TIMEOUT, refusing, |refusing| refusing == true);
        let joiner = Agent::start("pve-4");

        let only_seed = joiner.run_cli(&["join", &strict, "--yes"]).assert_exit(REFUSED);

        only_seed.assert_stderr_contains(&[
            "the clock of pve-3 is ",
            "2 other nodes",
            "set the clock of pve-3",
        ]);
        let figure = only_seed.stderr.split("the clock of pve-3 is ").nth(1).unwrap_or_default();
        assert!(
            ["2 h ahead", "1 h 59 min"].iter().any(|about| figure.starts_with(about)),
            "{figure}"
        );
        joiner.run_cli(&["join", &token, "--yes"]).assert_exit(0);
        fleet.push(joiner);
        fleet.wait_all_alive();
    }

    /// With only two members, neither can determine whose clock is wrong. The one with the wrong
    /// clock therefore refuses the new node, which must then join through the other.
    #[test]
    fn joiner_refused_for_skew_is_admitted_by_the_next_seed() {
        let library = faketime::libfaketime_path();
        let mut fleet = fleet_with_fake_clocks(2, &library);
        let token = fleet[1].create_join_token(json!({"uses": "any"}));
        fleet[1].set_clock_offset("-120s");
        let joiner = Agent::start("pve-3");

        joiner.run_cli(&["join", &token, "--yes"]).assert_exit(0);

        fleet.push(joiner);
        fleet.wait_all_alive();
    }

    #[test]
    fn node_with_a_wrong_clock_can_leave() {
        let library = faketime::libfaketime_path();
        let fleet = fleet_with_fake_clocks(3, &library);
        fleet[2].set_clock_offset("-1h");
        let refusing = || fleet[2].status()["clock"]["refusing"].clone();
        until("it refuses to write", SKEW_CHECK_TIMEOUT, refusing, |refusing| refusing == true);

        fleet[2].run_cli(&["leave"]).assert_exit(0);

        fleet.wait_for_member_state("pve-3", &["left"], LATER);
    }

    #[test]
    fn wrong_clock_does_not_undo_removals() {
        let library = faketime::libfaketime_path();
        for shift in ["+30d", "-30d"] {
            let mut fleet = fleet_with_fake_clocks(4, &library);
            fleet[0].set_fields("a/b", json!({"x": 1}));
            fleet.wait_for_fields("a/b", &json!({"x": 1}));
            // Two nodes go offline and return with wrong clocks. One of them is removed meanwhile.
            fleet.kill_agents(&[2, 3]);
            fleet[0].run_cli(&["node", "remove", "pve-4"]).assert_exit(0);
            fleet[0].run_cli(&["settings", "unset", "a/b"]).assert_exit(0);
            fleet[2].set_clock_offset(shift);
            fleet[3].set_clock_offset(shift);

            fleet[2].restart();
            fleet[3].restart();

            let removed = fleet.take_agent(3);
            // Tolerate request errors, because the agent briefly stops responding when its
            // membership ends.
            let status = || removed.client().get("status").unwrap_or_default();
            let state = || status()["node"]["state"].clone();
            until("it is notified", LATER, state, |state| state == "removed");
            fleet.wait_for_member_state("pve-4", &["removed"], LATER);
            fleet.wait_converged();
            assert_eq!(fleet[0].document_fields("a/b"), Value::Null);
            let refusing = || fleet[2].status()["clock"]["refusing"].clone();
            until("its clock is refused", SKEW_CHECK_TIMEOUT, refusing, |refusing| {
                refusing == true
            });
        }
    }

    /// The node with the wrong clock starts alone, so it cannot detect the skew and accepts a
    /// write.
    #[test]
    fn future_writes_merge_without_advancing_other_clocks() {
        let library = faketime::libfaketime_path();
        let mut fleet = fleet_with_fake_clocks(3, &library);
        fleet.kill_agents(&[0, 1, 2]);
        fleet[2].set_clock_offset("+2d");
        fleet[2].restart();
        fleet[2].set_fields("by/wrong", json!({"x": 1}));

        fleet[0].restart();
        fleet[1].restart();

        fleet.wait_for_fields("by/wrong", &json!({"x": 1}));
        fleet[0].set_fields("by/right", json!({"x": 1}));
        // A write with a correct clock also overrides the value from the future.
        fleet[0].set_fields("by/wrong", json!({"x": 2}));
        fleet.wait_for_fields("by/wrong", &json!({"x": 2}));
        let history = fleet[0].client().get("history/by/right").unwrap();
        let stamp = history[0]["stamp"].as_str().unwrap();
        let at_ms = u64::from_str_radix(&stamp[..16], 16).unwrap() >> 16;
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
        assert!(at_ms <= now_ms + 60_000, "{stamp} is {} ms ahead", at_ms.saturating_sub(now_ms));
    }

    #[test]
    fn clock_jumps_are_detected_and_do_not_affect_uptime() {
        let fleet = fleet_with_fake_clocks(3, &faketime::libfaketime_path());
        make_clock_jump(&fleet);
        assert!(fleet[2].status()["uptime_s"].as_u64().unwrap() < 3_600);
    }

    /// Makes the clock of `pve-3` jump in both directions, and waits until it has noticed each jump.
    fn make_clock_jump(fleet: &Fleet) {
        for shift in ["+1d", "-1d", "+90s", "-90s", "+0s"] {
            fleet[2].set_clock_offset(shift);
            let refusing = || fleet[2].status()["clock"]["refusing"].clone();
            let expected = json!(shift != "+0s");
            until("the clock is judged", SKEW_CHECK_TIMEOUT, refusing, |refusing| {
                *refusing == expected
            });
        }

        fleet.wait_all_alive();
    }

    /// Builds a cluster in which `pve-3` and above, and always the last node, have an adjustable
    /// clock.
    fn fleet_with_fake_clocks(nodes: usize, library: &str) -> Fleet {
        let mut fleet = Fleet::start_standalone(1);
        fleet[0].create_cluster("north");
        let token = fleet[0].create_join_token(json!({"uses": "any"}));
        for n in 2..=nodes {
            let mut agent = Agent::new(&format!("pve-{n}"));
            if n == nodes || n >= 3 {
                agent = agent.with_fake_clock(library);
            }
            agent.restart();
            agent.join(&token).expect("its clock is right");
            fleet.push(agent);
        }
        fleet.wait_all_alive();
        fleet
    }

    /// Returns an agent's member list entry for `name`.
    fn member_row(agent: &Agent, name: &str) -> Value {
        agent.members().into_iter().find(|member| member["name"] == name).unwrap_or_default()
    }

    fn top_notice(agent: &Agent) -> Value {
        agent.status()["notice"].clone()
    }

    mod long {
        use super::*;

        /// Wall-clock jumps must not get any node declared down, because timers use the monotonic
        /// clock. On a host that stalls, a node is rightly declared down.
        #[test]
        fn clock_jumps_cause_no_false_downs() {
            let fleet = fleet_with_fake_clocks(3, &faketime::libfaketime_path());
            let before = event_messages(&fleet[0], "down");
            make_clock_jump(&fleet);
            assert_eq!(before, event_messages(&fleet[0], "down"));
        }
    }
}
