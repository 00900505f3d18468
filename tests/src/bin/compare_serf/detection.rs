//! Measures how soon all agents detect that another agent has left or failed.

use std::thread;
use std::time::{Duration, Instant};

use peerage_tests::Lab;
use peerage_tests::bench::comparison::{BenchResults, Unit};
use peerage_tests::fleet::sleep_until_gossip_settles;

use crate::side::{
    MembershipUnderTest, hosts_except, hosts_to_disrupt, time_until_member_count, wait_all_live,
};

pub(crate) const KILL_ROW: &str = "Agent killed, until all detect it";
pub(crate) const LINK_CUT_ROW: &str = "Link cut, until all detect it";

/// Time for which a host's network link stays cut. The benchmark does not wait until the isolated
/// agent has declared all others failed, because in a large cluster Serf needs minutes for that.
const LINK_CUT_DURATION: Duration = Duration::from_secs(30);

/// Measures how soon the other agents notice a graceful leave. A different agent leaves in each
/// run.
pub(crate) fn measure_leave_detection(
    system: &mut impl MembershipUnderTest,
    runs: usize,
    results: &mut BenchResults,
) {
    let hosts = system.host_count();
    let mut measured = Vec::new();
    for victim in hosts_to_disrupt(hosts, runs) {
        let started = Instant::now();
        system.request_stop(victim);
        let took = time_until_member_count(system, hosts_except(hosts, victim), hosts - 1, started);
        measured.push(took.as_secs_f64());
        system.wait_for_exit(victim);
        system.restart_agent(victim);
        wait_all_live(system);
    }
    results.add_samples("Graceful stop, until all detect it", Unit::Seconds, measured);
}

/// Measures how soon the other agents in an idle cluster notice a killed agent. A different agent
/// is killed in each run.
pub(crate) fn measure_kill_detection(
    system: &mut impl MembershipUnderTest,
    runs: usize,
    results: &mut BenchResults,
) {
    let hosts = system.host_count();
    let mut measured = Vec::new();
    for victim in hosts_to_disrupt(hosts, runs) {
        sleep_until_gossip_settles();
        let started = Instant::now();
        system.kill_agent(victim);
        let took = time_until_member_count(system, hosts_except(hosts, victim), hosts - 1, started);
        measured.push(took.as_secs_f64());
        system.restart_agent(victim);
        wait_all_live(system);
    }
    results.add_samples(KILL_ROW, Unit::Seconds, measured);
}

/// Cuts one host's network link, and measures how soon the others notice and how soon the cluster
/// recovers once the link is restored. Each run uses a different host.
pub(crate) fn measure_link_cut(
    system: &mut impl MembershipUnderTest,
    lab: &Lab,
    runs: usize,
    results: &mut BenchResults,
) {
    let hosts = system.host_count();
    let (mut down, mut back) = (Vec::new(), Vec::new());
    for victim in hosts_to_disrupt(hosts, runs) {
        let started = Instant::now();
        lab.cut_link(victim, 0);
        let took = time_until_member_count(system, hosts_except(hosts, victim), hosts - 1, started);
        down.push(took.as_secs_f64());
        thread::sleep(LINK_CUT_DURATION.saturating_sub(started.elapsed()));
        let started = Instant::now();
        lab.restore_link(victim, 0);
        back.push(time_until_member_count(system, 0..hosts, hosts, started).as_secs_f64());
    }
    results.add_samples(LINK_CUT_ROW, Unit::Seconds, down);
    let row =
        format!("Link restored after {} s, until all see each other", LINK_CUT_DURATION.as_secs());
    results.add_samples(&row, Unit::Seconds, back);
}
