//! Measures how soon agents discover each other after a join or a cold start.

use std::time::Instant;

use peerage_tests::bench::comparison::{BenchResults, Unit};

use crate::side::{MembershipUnderTest, time_until_member_count};

/// Forms the cluster and measures how long a join takes. In each run, the agent on the last host
/// joins again as a new node.
pub(crate) fn form_cluster_and_measure_join(
    system: &mut impl MembershipUnderTest,
    runs: usize,
    results: &mut BenchResults,
) {
    let hosts = system.host_count();
    let last = hosts - 1;
    (0..hosts).for_each(|host| system.start_new_agent(host));
    (1..last).for_each(|host| system.join(host));
    time_until_member_count(system, 0..last, last, Instant::now());
    let mut measured = Vec::new();
    for run in 0..runs.max(1) {
        if run > 0 {
            system.leave(last);
            time_until_member_count(system, 0..last, last, Instant::now());
            system.start_new_agent(last);
        }
        let started = Instant::now();
        system.join(last);
        measured.push(time_until_member_count(system, 0..hosts, hosts, started).as_secs_f64());
    }
    if runs > 0 {
        results.add_samples("Join, until all see each other", Unit::Seconds, measured);
    }
}

/// Measures how long the cluster takes to re-form after all its agents are killed and restarted.
pub(crate) fn measure_cold_start(
    system: &mut impl MembershipUnderTest,
    runs: usize,
    results: &mut BenchResults,
) {
    let hosts = system.host_count();
    let mut measured = Vec::new();
    for _ in 0..runs {
        (0..hosts).for_each(|host| system.kill_agent(host));
        let started = Instant::now();
        (0..hosts).for_each(|host| system.restart_agent(host));
        measured.push(time_until_member_count(system, 0..hosts, hosts, started).as_secs_f64());
    }
    results.add_samples("Cold start, until all see each other", Unit::Seconds, measured);
}
