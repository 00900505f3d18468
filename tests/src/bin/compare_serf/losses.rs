//! Measures false positives: how often a live agent is declared down.

use std::thread;
use std::time::{Duration, Instant};

use peerage_tests::Lab;
use peerage_tests::bench::comparison::{BenchResults, Unit};
use peerage_tests::netlab::NetworkFault;
use peerage_tests::process::send_signal;
use rustix::process::Signal;

use crate::side::{MembershipUnderTest, hosts_to_disrupt, wait_all_live};

/// Time for which an agent is frozen with SIGSTOP.
const FREEZE: Duration = Duration::from_secs(1);

/// Number of agents to freeze, one at a time.
const FREEZES: usize = 5;

/// Time to wait after a frozen agent resumes, in case another agent still declares it down.
const DRAIN_TIME: Duration = Duration::from_secs(5);

/// Interval at which the agents' failure reports are collected. It must be short, because each
/// agent keeps only a limited number of them.
const READ_EVERY: Duration = Duration::from_secs(5);

/// Counts how often a live agent is wrongly declared down while agents are briefly frozen, one at a
/// time.
pub(crate) fn measure_freezes(system: &mut impl MembershipUnderTest, results: &mut BenchResults) {
    wait_all_live(system);
    let before = system.down_report_count();
    for victim in hosts_to_disrupt(system.host_count(), FREEZES) {
        send_signal(system.pid(victim), Signal::STOP);
        thread::sleep(FREEZE);
        send_signal(system.pid(victim), Signal::CONT);
        thread::sleep(DRAIN_TIME);
    }
    let downs = system.down_report_count() - before;
    wait_all_live(system);
    let row = format!("False failure reports while {FREEZES} agents are frozen for 1 s each");
    results.add_samples(&row, Unit::Count, vec![downs as f64]);
}

/// Counts how often a live agent is wrongly declared down while `percent` of all packets are
/// dropped.
pub(crate) fn measure_packet_loss(
    system: &mut impl MembershipUnderTest,
    lab: &mut Lab,
    percent: u8,
    duration: Duration,
    results: &mut BenchResults,
) {
    wait_all_live(system);
    lab.inject(NetworkFault::Loss(percent));
    measure_false_reports(system, &format!(" with {percent} % packet loss"), duration, results);
    lab.heal();
    wait_all_live(system);
}

/// Counts how often a live agent is wrongly declared down within `duration`. `condition` ends the
/// row's name.
pub(crate) fn measure_false_reports(
    system: &mut impl MembershipUnderTest,
    condition: &str,
    duration: Duration,
    results: &mut BenchResults,
) {
    let (before, started) = (system.down_report_count(), Instant::now());
    let mut downs = 0;
    while started.elapsed() < duration {
        thread::sleep(READ_EVERY.min(duration.saturating_sub(started.elapsed())));
        downs = system.down_report_count() - before;
    }
    let row = format!("False failure reports in {} s{condition}", duration.as_secs());
    results.add_samples(&row, Unit::Count, vec![downs as f64]);
}
