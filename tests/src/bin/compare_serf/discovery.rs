//! Measures how soon agents discover each other after a join or a cold start.

use std::time::Instant;

use crate::side::{MembershipUnderTest, until_member_count};
use peerage_tests::comparison::{BenchResults, Unit};

/// Forms the cluster and measures how long a join takes. In each run, the agent on the last host
/// joins again as a new node.
pub(crate) fn form_cluster(
    side: &mut impl MembershipUnderTest,
    runs: usize,
    figures: &mut BenchResults,
) {
    let hosts = side.hosts();
    let last = hosts - 1;
    (0..hosts).for_each(|host| side.start_fresh(host));
    (1..last).for_each(|host| side.join(host));
    until_member_count(side, 0..last, last, Instant::now());
    let mut measured = Vec::new();
    for run in 0..runs.max(1) {
        if run > 0 {
            side.leave(last);
            until_member_count(side, 0..last, last, Instant::now());
            side.start_fresh(last);
        }
        let started = Instant::now();
        side.join(last);
        measured.push(until_member_count(side, 0..hosts, hosts, started).as_secs_f64());
    }
    if runs > 0 {
        figures.add("one node joins, until all see all", Unit::Seconds, measured);
    }
}

/// Measures how long the cluster takes to re-form after all its agents are killed and restarted.
pub(crate) fn measure_cold_start(
    side: &mut impl MembershipUnderTest,
    runs: usize,
    figures: &mut BenchResults,
) {
    let hosts = side.hosts();
    let mut measured = Vec::new();
    for _ in 0..runs {
        (0..hosts).for_each(|host| side.kill(host));
        let started = Instant::now();
        (0..hosts).for_each(|host| side.start(host));
        measured.push(until_member_count(side, 0..hosts, hosts, started).as_secs_f64());
    }
    figures.add("cold start of all, until all see all", Unit::Seconds, measured);
}
