//! MTU black holes: paths that pass small packets and drop large ones, e.g. through a tunnel. QUIC
//! cannot reduce its packet size below 1,200 bytes.
//!
//! A member behind such a path must not be declared down just because its heartbeats were packed
//! into large packets. It also must not appear healthy while no settings reach it.

use peerage_tests::wait::{LATER, eventually, until};
use peerage_tests::{Agent, Fleet, Lab, Layout, StateReports};
use serde_json::{Value, json};

/// An MTU, in bytes, that is too small for full QUIC packets (1,200 bytes of UDP payload). The
/// failure detector's datagrams still fit in a small cluster. With many updates to gossip, they
/// would grow to 1,100 bytes and be dropped too.
const NARROW_BYTES: u32 = 1100;
const USUAL_BYTES: u32 = 1500;

#[test]
fn black_hole_is_reported_and_member_stays_alive() {
    report_and_heal_black_hole();
}

fn report_and_heal_black_hole() -> Option<StateReports> {
    let lab = Lab::build_or_skip(Layout::with_hosts(3))?;
    let fleet = Fleet::create_in_lab(&lab);
    let reports = StateReports::from_now(&fleet);

    lab.set_path_mtu(1, 0, NARROW_BYTES);
    let big = large_document(200_000);
    fleet[0].set_fields("a/big", big.clone());

    let row = wait_for_black_hole(&fleet[0], "pve-2");
    let message = row["message"].as_str().unwrap();
    assert!(message.contains("check the MTU of the path"), "{row}");
    assert_ne!(fleet[1].document_fields("a/big"), big);
    // The problem is also reported on other nodes, and to a client that waits for a write.
    let reported = until(
        "pve-3 shows it",
        LATER,
        || member_row(&fleet[2], "pve-1"),
        |row| {
            row["notices"]
                .as_array()
                .is_some_and(|reported| reported.iter().any(|one| one["kind"] == "bulk"))
        },
    );
    assert!(reported["message"].as_str().unwrap().contains("large packets from"), "{reported}");
    let notices = &fleet[0].status()["notices"];
    assert!(notices.as_array().unwrap().iter().any(|one| one["kind"] == "bulk"), "{notices}");
    // A small write and its acknowledgement get through.
    fleet[0]
        .run_cli(&["settings", "set", "a/b", "x=1", "--wait", "all", "--timeout", "2m"])
        .assert_exit(0);
    let large = format!("x={}", "y".repeat(2_000));
    let waited =
        fleet[0].run_cli(&["settings", "set", "a/c", &large, "--wait", "all", "--timeout", "1s"]);
    waited
        .assert_exit(6)
        .assert_stderr_contains(&["pve-2 is reachable, but large packets have been dropped"]);
    let lag = fleet[0].client().get("lag").unwrap();
    let lag = lag.as_array().unwrap().iter().find(|lag| lag["name"] == "pve-2").unwrap();
    assert!(lag["message"].as_str().unwrap().contains("large packets"), "{lag}");

    lab.set_path_mtu(1, 0, USUAL_BYTES);

    fleet.wait_for_fields("a/big", &big);
    fleet.wait_converged();
    for agent in fleet.iter() {
        let standing = || agent.status()["notices"].clone();
        until("it is over", LATER, standing, |notices| *notices == json!([]));
    }
    assert_eq!(member_row(&fleet[0], "pve-2")["stalled_s"], Value::Null);
    let reports = reports.finish(&fleet);
    let reported = reports.of_kind("bulk");
    let of_first: Vec<_> = reported.iter().filter(|one| one.reporter == "pve-1").collect();
    assert_eq!(of_first.len(), 2, "one notice begins and ends: {reported:#?}");
    Some(reports)
}

#[test]
fn black_hole_message_includes_the_interface_mtu() {
    let Some(lab) = Lab::build_or_skip(Layout::with_hosts(2)) else { return };
    let fleet = Fleet::create_in_lab(&lab);

    lab.set_interface_mtu(0, 0, NARROW_BYTES);
    fleet[0].set_fields("a/big", large_document(200_000));

    let row = wait_for_black_hole(&fleet[0], "pve-2");
    let message = row["message"].as_str().unwrap();
    assert!(message.contains("has an MTU of 1100 bytes, but QUIC needs 1228"), "{row}");
}

#[test]
fn black_hole_fails_over_to_other_link() {
    fail_over_from_black_hole();
}

fn fail_over_from_black_hole() -> Option<StateReports> {
    let lab = Lab::build_or_skip(Layout::with_hosts(3).networks(2))?;
    let fleet = Fleet::create_in_lab(&lab);
    let reports = StateReports::from_now(&fleet);

    lab.set_path_mtu(1, 0, NARROW_BYTES);
    let big = large_document(200_000);
    fleet[0].set_fields("a/big", big.clone());

    fleet.wait_for_fields("a/big", &big);
    // The third node may have relayed the document, so check the link itself.
    eventually("it is reached by the wider path", LATER, || {
        let row = member_row(&fleet[0], "pve-2");
        let link = row["link"].as_str().unwrap_or_default();
        match link.contains("10.78.") || link.contains("fd77:1:") {
            true => Ok(()),
            false => Err(row),
        }
    });
    Some(reports.finish(&fleet))
}

fn large_document(bytes: usize) -> Value {
    json!({ "x": "y".repeat(bytes) })
}

/// Waits until the member is reported as alive and behind a black hole.
#[track_caller]
fn wait_for_black_hole(agent: &Agent, name: &str) -> Value {
    let row = eventually("it is shown", LATER, || {
        let row = member_row(agent, name);
        match row["stalled_s"].is_number() && row["state"] == "alive" {
            true => Ok(row),
            false => Err(row),
        }
    });
    assert!(row["message"].as_str().unwrap().contains("large packets"), "{row}");
    row
}

/// Returns the agent's member list entry for `name`.
fn member_row(agent: &Agent, name: &str) -> Value {
    let members = agent.members();
    members.into_iter().find(|member| member["name"] == name).unwrap_or_default()
}

mod long {
    use std::thread;
    use std::time::{Duration, Instant};

    use peerage_tests::netlab::NetworkFault;

    use super::*;

    /// How long a lossy link is observed.
    const OBSERVATION_TIME: Duration = Duration::from_secs(20);

    /// Packet loss that is independent of size must not be mistaken for a black hole.
    #[test]
    fn packet_loss_is_not_reported_as_black_hole() {
        let Some(mut lab) = Lab::build_or_skip(Layout::with_hosts(3)) else { return };
        let fleet = Fleet::create_in_lab(&lab);
        let mut reports = StateReports::from_now(&fleet);

        lab.inject(NetworkFault::Loss(25));
        let start = Instant::now();
        for round in 0.. {
            fleet[round % 3].set_fields(&format!("a/{round}"), large_document(100_000));
            thread::sleep(Duration::from_millis(500));
            if start.elapsed() > OBSERVATION_TIME {
                break;
            }
        }
        assert!(lab.lost_packets() > 0);
        lab.heal();

        fleet.wait_converged();
        reports.read_new_events(&fleet);
        assert!(reports.of_kind("bulk").is_empty(), "{:#?}", reports.of_kind("bulk"));
    }

    #[test]
    fn black_hole_causes_no_false_positive() {
        for reports in [report_and_heal_black_hole(), fail_over_from_black_hole()].iter().flatten()
        {
            assert!(reports.of_kind("down").is_empty(), "{reports:#?}");
        }
    }
}
