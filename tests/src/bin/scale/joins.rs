//! Compares a mass join with that of version 0.1, in alternating runs.

use std::thread;
use std::time::Duration;

use peerage_tests::binary::{RELEASE_0_1, old_version_binary};
use peerage_tests::process::cpu_seconds;
use peerage_tests::stats::format_median_range;
use peerage_tests::{Agent, Fleet};

use crate::processes::measure_join;

const RUNS: usize = 3;

/// The CPU time includes this much after the joins, because gossip is deferred until then.
const AFTERMATH: Duration = Duration::from_secs(30);

/// Prints the table.
pub(crate) fn compare_joins(size: usize, at_once: usize) {
    let old = old_version_binary(RELEASE_0_1).expect("PEERAGE_OLD_BINS has version 0.1");
    let run = |is_old: bool| {
        let agents = (1..=size).map(|number| Agent::new(&format!("pve-{number}")));
        let fleet = Fleet::start_standalone_from(
            agents.map(|it| if is_old { it.with_binary(&old) } else { it }).collect(),
        );
        let cpu = || fleet.iter().map(|agent| cpu_seconds(agent.pid())).sum::<f64>();
        let (before, time) = (cpu(), measure_join(&fleet, at_once));
        thread::sleep(AFTERMATH);
        fleet.iter().for_each(Agent::pause);
        [time.as_secs_f64(), cpu() - before]
    };
    let runs = [(); RUNS].map(|()| (run(false), run(true)));
    println!(
        "| {size} agents, {at_once} at a time | peerage | 0.1 | Ratio |\n| --- | ---: | ---: | ---: |"
    );
    let rows = [
        "Until all see each other".to_owned(),
        format!("CPU time of all, until {AFTERMATH:?} later"),
    ];
    for (at, row) in rows.iter().enumerate() {
        let new = format_median_range(&runs.map(|it| it.0[at]), "s");
        let old = format_median_range(&runs.map(|it| it.1[at]), "s");
        let ratio = format_median_range(&runs.map(|it| it.0[at] / it.1[at]), "×");
        println!("| {row} | {new} | {old} | {ratio} |");
    }
}
