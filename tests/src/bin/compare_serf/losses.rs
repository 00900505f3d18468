//! Measures false positives: how often a live agent is declared down.

use std::thread;
use std::time::{Duration, Instant};

use peerage_tests::Lab;
use peerage_tests::netlab::NetworkFault;
use peerage_tests::process::signal;
use rustix::process::Signal;

use crate::side::{MembershipUnderTest, victims, wait_all_live};
use peerage_tests::comparison::{BenchResults, Unit};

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
pub(crate) fn measure_freezes(side: &mut impl MembershipUnderTest, figures: &mut BenchResults) {
    wait_all_live(side);
    let before = side.down_count();
    for victim in victims(side.hosts(), FREEZES) {
        signal(side.pid(victim), Signal::STOP);
        thread::sleep(FREEZE);
        signal(side.pid(victim), Signal::CONT);
        thread::sleep(DRAIN_TIME);
    }
    let downs = side.down_count() - before;
    wait_all_live(side);
    let row = format!("false downs: {FREEZES} agents frozen for 1 s each, in turn");
    figures.add(&row, Unit::Count, vec![downs as f64]);
}

/// Counts how often a live agent is wrongly declared down while `percent` of all packets are
/// dropped.
pub(crate) fn measure_packet_loss(
    side: &mut impl MembershipUnderTest,
    lab: &mut Lab,
    percent: u8,
    duration: Duration,
    figures: &mut BenchResults,
) {
    wait_all_live(side);
    let before = side.down_count();
    lab.inject(NetworkFault::Loss(percent));
    let started = Instant::now();
    let mut downs = 0;
    while started.elapsed() < duration {
        thread::sleep(READ_EVERY.min(duration.saturating_sub(started.elapsed())));
        downs = side.down_count() - before;
    }
    lab.heal();
    wait_all_live(side);
    let row = format!("false downs: {percent} % of all packets lost for {} s", duration.as_secs());
    figures.add(&row, Unit::Count, vec![downs as f64]);
}
