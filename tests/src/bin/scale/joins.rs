//! Measures a mass join, and optionally that of another build in alternating runs.

use std::path::Path;
use std::thread;
use std::time::Duration;

use peerage_tests::bench::stats::format_median_range;
use peerage_tests::process::cpu_seconds;
use peerage_tests::{Agent, Fleet};

use crate::processes::measure_join;

const RUNS: usize = 3;

/// The CPU time includes this much after the joins, because gossip is deferred until then.
const AFTERMATH: Duration = Duration::from_secs(30);

/// Prints the table. With a `baseline` binary, it also has that build's figures and the ratios.
pub(crate) fn measure_mass_joins(size: usize, at_once: usize, baseline: Option<&Path>) {
    let run = |binary: Option<&Path>| {
        let agents = (1..=size).map(|number| {
            let agent = Agent::new(&format!("pve-{number}"));
            match binary {
                Some(binary) => agent.with_binary(binary),
                None => agent,
            }
        });
        let fleet = Fleet::start_standalone_from(agents.collect());
        let cpu = || fleet.iter().map(|agent| cpu_seconds(agent.pid())).sum::<f64>();
        let before = cpu();
        let time = measure_join(&fleet, at_once);
        thread::sleep(AFTERMATH);
        fleet.iter().for_each(Agent::pause);
        [time.as_secs_f64(), cpu() - before]
    };
    let heading = format!("| {size} agents, {at_once} at a time | peerage |");
    let rows = [
        "Until all see each other".to_owned(),
        format!("CPU time of all, until {AFTERMATH:?} later"),
    ];

    let Some(baseline) = baseline else {
        let runs = [(); RUNS].map(|()| run(None));
        println!("{heading}\n| --- | ---: |");
        for (at, row) in rows.iter().enumerate() {
            println!("| {row} | {} |", format_median_range(&runs.map(|times| times[at]), "s"));
        }
        return;
    };

    let runs = [(); RUNS].map(|()| (run(None), run(Some(baseline))));
    println!("{heading} Baseline | Ratio |\n| --- | ---: | ---: | ---: |");
    for (at, row) in rows.iter().enumerate() {
        let new = format_median_range(&runs.map(|(new, _)| new[at]), "s");
        let old = format_median_range(&runs.map(|(_, old)| old[at]), "s");
        let ratio = format_median_range(&runs.map(|(new, old)| new[at] / old[at]), "×");
        println!("| {row} | {new} | {old} | {ratio} |");
    }
}
