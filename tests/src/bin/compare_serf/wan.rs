//! Compares peerage, Serf and etcd on nine hosts at three distant sites.
//!
//! The three systems run at the same time, each in its own lab, because they mostly wait for the
//! network. Also requires Debian's `etcd-server`, `vde-switch` and `vde-wirefilter`.

use std::thread;
use std::time::Duration;

use peerage_tests::bench::comparison::{BenchResults, Comparison, OURS};
use peerage_tests::netlab::{Families, LabError, SiteLink};
use peerage_tests::skip::require_programs;
use peerage_tests::{Lab, Layout};

use crate::etcd::Etcd;
use crate::peerage::Peerage;
use crate::serf::Serf;
use crate::side::MembershipUnderTest;
use crate::{SerfBenchArgs, detection, discovery, losses, messages};

const SITES: usize = 3;
const HOSTS: usize = 3 * SITES;

/// The pairs of sites, with their round-trip times in milliseconds. The last host, which joins, is at the
/// site farthest from its seed.
const ROUND_TRIPS: [([usize; 2], u64); 3] = [([0, 1], 30), ([1, 2], 80), ([0, 2], 150)];

const LOSS_PERCENT: u8 = 1;

/// A lost packet doubles the time of a join, so fewer runs have no stable median.
const JOIN_RUNS_MIN: usize = 15;

/// Runs the selected benchmarks for each system.
pub(crate) fn compare_systems(args: &SerfBenchArgs) -> Result<Comparison, LabError> {
    require_programs(&["etcd"]);
    let measure = |name| {
        let lab = Lab::build(Layout::with_hosts(HOSTS).families(Families::V4))?;
        let links = ROUND_TRIPS.map(|(sites, ms)| SiteLink {
            sites,
            rtt: Duration::from_millis(ms),
            loss_percent: LOSS_PERCENT,
        });
        let _links = lab.split_into_sites(SITES, &links);
        let mut results = BenchResults::new(format!("{name} at {SITES} sites"));
        match name {
            OURS => measure_gossip_system(&mut Peerage::new(&lab), &lab, args, &mut results),
            "Serf" => measure_gossip_system(&mut Serf::new(&lab), &lab, args, &mut results),
            _ => {
                let mut etcd = Etcd::new(&lab);
                measure_healthy_cluster(&mut etcd, args, &mut results);
                if args.wants("kill") || args.wants("cable") {
                    etcd.measure_leader_failures(&lab, args.runs, &mut results);
                }
            }
        }
        Ok(results)
    };
    let mut comparison = Comparison::against(&["Serf", "etcd"]);
    thread::scope(|scope| {
        for (name, thread) in
            [OURS, "Serf", "etcd"].map(|name| (name, scope.spawn(move || measure(name))))
        {
            comparison.add_results(name, HOSTS, thread.join().expect("the measurement succeeds")?);
        }
        Ok(())
    })?;
    Ok(comparison)
}

fn measure_healthy_cluster(
    system: &mut impl MembershipUnderTest,
    args: &SerfBenchArgs,
    results: &mut BenchResults,
) {
    let joins = if args.wants("join") { args.runs.max(JOIN_RUNS_MIN) } else { 0 };
    discovery::form_cluster_and_measure_join(system, joins, results);
    if args.wants("message") {
        messages::measure_broadcast(system, results);
    }
    if args.wants("loss") {
        losses::measure_false_reports(system, "", Duration::from_secs(args.loss_seconds), results);
    }
}

fn measure_gossip_system(
    system: &mut impl MembershipUnderTest,
    lab: &Lab,
    args: &SerfBenchArgs,
    results: &mut BenchResults,
) {
    measure_healthy_cluster(system, args, results);
    if args.wants("kill") {
        detection::measure_kill_detection(system, args.runs, results);
    }
    if args.wants("cable") {
        detection::measure_link_cut(system, lab, args.runs, results);
    }
}
