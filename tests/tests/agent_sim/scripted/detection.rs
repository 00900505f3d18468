//! Failure detection: how soon stops, kills and disconnections are seen, and that short freezes are
//! tolerated.

use std::time::Duration;

use peerage_api::ErrorCode;
use peerage_api::monitor::alerts::ListAlerts;
use peerage_swim::liveness::State;

use super::harness::simulate;

/// Maximum time from the stop request until all nodes have seen the leave message.
const LEAVE_LATENCY_MAX: Duration = Duration::from_millis(200);

/// Maximum time until all nodes have declared a silent node down.
const DETECTION_LATENCY_MAX: Duration = Duration::from_secs(5);

/// Maximum time from the end of a fault until all nodes see each other as alive.
const RECOVERY_LATENCY_MAX: Duration = Duration::from_secs(10);

/// The longest freeze that must be tolerated.
const FREEZE: Duration = Duration::from_secs(1);

/// Time after a fault within which a late false positive would be reported.
const SETTLE_TIME: Duration = Duration::from_secs(5);

#[test]
fn graceful_stop_is_seen_by_all_before_failure_detection() {
    simulate(|cluster| {
        cluster.form(5);

        cluster.request_stop(2);

        let latency = cluster.wait_for_state(2, State::Left, LEAVE_LATENCY_MAX);
        println!("all saw the stop after {latency:?}");
        cluster.wait_for_exit(2);
        cluster.run_for(SETTLE_TIME);
        cluster.assert_none_down();
        let stops = cluster.reports("stopped");
        let mut reporters: Vec<usize> = stops.iter().map(|stop| stop.reporter).collect();
        reporters.sort_unstable();
        assert_eq!(reporters, cluster.others(2));
        for stop in stops {
            assert_eq!(stop.event.message, "the agent on h2 was stopped");
        }
    });
}

#[test]
fn call_does_not_wait_for_a_node_that_is_down() {
    simulate(|cluster| {
        cluster.form(3);
        cluster.kill(2);
        cluster.wait_for_state(2, State::Down, DETECTION_LATENCY_MAX);

        // The calls meet the old connection, dials in progress, and the pauses between those.
        for _ in 0..20 {
            let started = cluster.now();
            let error = cluster.call(0, ListAlerts { node: "h2".into() }).unwrap_err();
            assert!(cluster.now() - started < Duration::from_millis(50), "{error:?}");
            assert_eq!(error.code, ErrorCode::NodeUnreachable);
            cluster.run_for(Duration::from_millis(500));
        }
    });
}

#[test]
fn one_second_freeze_causes_no_false_positive() {
    simulate(|cluster| {
        cluster.form(5);
        for host in 0..5 {
            cluster.freeze(host);
            cluster.run_for(FREEZE);
            cluster.thaw(host);
            cluster.run_for(SETTLE_TIME);
            cluster.assert_none_down();
        }
        assert!(!cluster.reports("suspect").is_empty(), "no freeze was noticed");
        cluster.wait_all_alive(Duration::ZERO);
    });
}

/// A node must not mistake its own pause for a failure of its peers.
#[test]
fn resumed_node_declares_no_peer_down() {
    simulate(|cluster| {
        cluster.form(3);
        for host in 0..3 {
            cluster.stall(host, FREEZE);
            cluster.run_for(SETTLE_TIME);
            cluster.assert_none_down();
        }
        cluster.wait_all_alive(Duration::ZERO);
    });
}

#[test]
fn killed_node_is_down_on_all_of_five_within_five_seconds() {
    simulate(|cluster| {
        cluster.form(5);

        cluster.kill(0);

        let latency = cluster.wait_for_state(0, State::Down, DETECTION_LATENCY_MAX);
        println!("all saw the kill after {latency:?}");
        cluster.restart(0);
        cluster.wait_all_alive(RECOVERY_LATENCY_MAX);
        cluster.assert_only_down(0);
    });
}

#[test]
fn frozen_node_is_down_until_thawed() {
    simulate(|cluster| {
        cluster.form(3);

        cluster.freeze(1);

        cluster.wait_for_state(1, State::Down, DETECTION_LATENCY_MAX);
        cluster.run_for(SETTLE_TIME);
        cluster.wait_for_state(1, State::Down, Duration::ZERO);
        cluster.assert_only_down(1);

        cluster.thaw(1);

        let latency = cluster.wait_all_alive(RECOVERY_LATENCY_MAX);
        println!("all were alive after {latency:?}");
    });
}

#[test]
fn unplugged_host_is_down_until_reconnected() {
    simulate(|cluster| {
        cluster.form(5);
        let boot = cluster.member(0, 3).boot;
        assert!(boot.is_some());

        cluster.partition(&[&[3], &cluster.others(3)]);

        let latency = cluster.wait_for_state(3, State::Down, DETECTION_LATENCY_MAX);
        println!("all saw the disconnection after {latency:?}");
        cluster.run_for(SETTLE_TIME);
        cluster.wait_for_state(3, State::Down, Duration::ZERO);
        cluster.assert_only_down(3);

        cluster.heal();

        let latency = cluster.wait_all_alive(RECOVERY_LATENCY_MAX);
        println!("all were alive after {latency:?}");
        assert_eq!(cluster.member(0, 3).boot, boot, "the agent was not restarted");
    });
}
