//! Failure detection with ten agents on separate hosts: only disconnected nodes are declared down.

use std::thread;
use std::time::{Duration, Instant};

use peerage_tests::freeze::Freezes;
use peerage_tests::netlab::NetworkFault;
use peerage_tests::soak::soak_duration;
use peerage_tests::wait::{LATER, SOON};
use peerage_tests::{Fleet, Lab, Layout, StateReports};

/// Number of hosts.
const NODES: usize = 10;

/// Maximum actual duration of an intended one-second freeze. A freeze that took longer is repeated.
const FREEZE_MAX: Duration = Duration::from_millis(1_050);

/// Time to wait after a fault has ended, so that any late report of a node as down has arrived.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// Polling interval for state changes, since agents keep only a bounded number of events.
const READ_EVERY: Duration = Duration::from_secs(5);

#[test]
fn unplugged_host_is_down_until_reconnected() {
    let Some(lab) = Lab::build_or_skip(Layout::with_hosts(NODES)) else { return };
    let mut fleet = Fleet::create_in_lab(&lab);
    let boot_of_it = |fleet: &Fleet| {
        let members = fleet[0].members();
        members.iter().find(|member| member["name"] == "pve-4").map(|it| it["boot"].clone())
    };
    let boot = boot_of_it(&fleet);
    assert!(boot.is_some());

    let started = Instant::now();
    lab.cut_link(3, 0);
    let away = fleet.take_agent(3);
    let mut reports = StateReports::from_now(&fleet);
    fleet.wait_for_member_state("pve-4", &["down"], LATER);
    eprintln!("a pulled cable was seen by all after {:?}", started.elapsed());
    reports.read_new_events(&fleet);
    let others = reports.of_kind("down").into_iter().filter(|verdict| verdict.subject != "pve-4");
    assert_eq!(others.count(), 0, "{reports:#?}");

    lab.restore_link(3, 0);
    fleet.push(away);

    fleet.wait_all_alive();
    assert_eq!(boot_of_it(&fleet), boot, "the agent ran on");
}

#[test]
fn leave_message_arrives_before_failure_detection() {
    let Some(lab) = Lab::build_or_skip(Layout::with_hosts(NODES)) else { return };
    let mut fleet = Fleet::create_in_lab(&lab);
    let mut leaver = fleet.take_agent(6);
    let mut reports = StateReports::from_now(&fleet);
    let started = Instant::now();
    assert!(leaver.stop().success());
    fleet.wait_for_member_state("pve-7", &["down", "left"], SOON);
    eprintln!("a leave message was received by all after {:?}", started.elapsed());
    reports.assert_none_down(&fleet);
    assert_eq!(reports.of_kind("stopped").len(), NODES - 1, "{reports:#?}");
}

#[test]
fn one_second_freeze_causes_no_false_positive() {
    let Some(lab) = Lab::build_or_skip(Layout::with_hosts(NODES)) else { return };
    let fleet = Fleet::create_in_lab(&lab);
    let mut freezes = Freezes::new(2, FREEZE_MAX);
    while freezes.remaining() > 0 {
        let frozen = &fleet[[2, 8][freezes.remaining() - 1]];
        let mut reports = StateReports::from_now(&fleet);
        let is_short = freezes.freeze_and_thaw(|| frozen.pause(), || frozen.resume());
        // Wait before checking, because the resumed node could mistake its own pause for a failure
        // of its peers and declare them down.
        thread::sleep(SETTLE_TIME);
        if is_short {
            reports.assert_none_down(&fleet);
        }
    }
    fleet.wait_all_alive();
}

#[test]
fn no_false_positive_at_10_percent_loss() {
    assert_no_false_positive_under_loss(10);
}

#[test]
fn no_false_positive_at_25_percent_loss() {
    assert_no_false_positive_under_loss(25);
}

#[track_caller]
fn assert_no_false_positive_under_loss(percent: u8) {
    let Some(mut lab) = Lab::build_or_skip(Layout::with_hosts(NODES)) else { return };
    let fleet = Fleet::create_in_lab(&lab);
    let mut reports = StateReports::from_now(&fleet);

    lab.inject(NetworkFault::Loss(percent));
    let lasts = soak_duration(Duration::from_secs(30), Duration::from_secs(300));
    let started = Instant::now();
    while started.elapsed() < lasts {
        thread::sleep(READ_EVERY.min(lasts.saturating_sub(started.elapsed())));
        reports.assert_none_down(&fleet);
    }

    let suspected = reports.of_kind("suspect").len();
    eprintln!("{percent} % lost over {lasts:?}: nobody down, {suspected} times somebody suspect");
    assert!(lab.lost_packets() > 0);
    lab.heal();
    fleet.wait_all_alive();
}
