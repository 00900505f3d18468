//! Measures how soon all agents detect that another agent has left or failed.

use std::thread;
use std::time::{Duration, Instant};

use peerage_tests::Lab;
use peerage_tests::fleet::wait_for_quiet;

use crate::side::{MembershipUnderTest, others, until_member_count, victims, wait_all_live};
use peerage_tests::comparison::{BenchResults, Unit};

/// Time for which a host's network link stays cut. The benchmark does not wait until the isolated
/// agent has declared all others failed, because in a large cluster Serf needs minutes for that.
const LINK_CUT_DURATION: Duration = Duration::from_secs(30);

/// Measures how soon the other agents notice a graceful leave. A different agent leaves in each
/// run.
pub(crate) fn measure_leave(
    side: &mut impl MembershipUnderTest,
    runs: usize,
    figures: &mut BenchResults,
) {
    let hosts = side.hosts();
    let mut measured = Vec::new();
    for victim in victims(hosts, runs) {
        let started = Instant::now();
        side.stop(victim);
        let took = until_member_count(side, others(hosts, victim), hosts - 1, started);
        measured.push(took.as_secs_f64());
        side.wait_for_exit(victim);
        side.start(victim);
        wait_all_live(side);
    }
    figures.add("a graceful leave, until all others know", Unit::Seconds, measured);
}

/// Measures how soon the other agents in an idle cluster notice a killed agent. A different agent
/// is killed in each run.
pub(crate) fn measure_kill(
    side: &mut impl MembershipUnderTest,
    runs: usize,
    figures: &mut BenchResults,
) {
    let hosts = side.hosts();
    let mut measured = Vec::new();
    for victim in victims(hosts, runs) {
        wait_for_quiet();
        let started = Instant::now();
        side.kill(victim);
        let took = until_member_count(side, others(hosts, victim), hosts - 1, started);
        measured.push(took.as_secs_f64());
        side.start(victim);
        wait_all_live(side);
    }
    figures.add("kill -9 at rest, until all survivors say down", Unit::Seconds, measured);
}

/// Cuts one host's network link, and measures how soon the others notice and how soon the cluster
/// recovers once the link is restored. Each run uses a different host.
pub(crate) fn measure_link_cut(
    side: &mut impl MembershipUnderTest,
    lab: &Lab,
    runs: usize,
    figures: &mut BenchResults,
) {
    let hosts = side.hosts();
    let (mut down, mut back) = (Vec::new(), Vec::new());
    for victim in victims(hosts, runs) {
        let started = Instant::now();
        lab.cut_link(victim, 0);
        let took = until_member_count(side, others(hosts, victim), hosts - 1, started);
        down.push(took.as_secs_f64());
        thread::sleep(LINK_CUT_DURATION.saturating_sub(started.elapsed()));
        let started = Instant::now();
        lab.restore_link(victim, 0);
        back.push(until_member_count(side, 0..hosts, hosts, started).as_secs_f64());
    }
    figures.add("cable pulled, until all survivors say down", Unit::Seconds, down);
    let row = format!("cable put back after {} s, until all see all", LINK_CUT_DURATION.as_secs());
    figures.add(&row, Unit::Seconds, back);
}
