//! Simulates a cluster of twenty nodes over several years, and measures how much state accumulates
//! on each node.

use std::fmt::Write as _;

use peerage_tests::sim::years::LongTermSim;

const NODES: usize = 20;

/// Simulates `years` years. Returns a table of the state on selected days of the first year and at
/// the end of each year.
pub(crate) fn measure_state_growth(years: usize) -> String {
    let mut table =
        "| day | changes | journal, compacted | writers in the vector | closed writers | a session \
         where nothing differs | the largest change since |\n|---:|---:|---:|---:|---:|---:|---:|\n"
            .to_owned();
    let shown = [7, 30, 90, 150, 195, 239, 242];
    LongTermSim::new(NODES, 1).run_days(years * 365, |day, years| {
        if !shown.contains(&day) && day % 365 != 364 {
            return;
        }
        let held = years.state_sizes();
        let row = format!(
            "| {} | {:.1} kB | {:.1} kB | {} | {} | {} B | {} B |",
            day + 1,
            held.bytes as f64 / 1e3,
            held.journal as f64 / 1e3,
            held.writers,
            held.closed,
            held.session,
            held.largest_change
        );
        eprintln!("{row}");
        writeln!(table, "{row}").expect("a text takes more text");
    });
    table
}
