//! Runs the real protocol logic (the sans-IO core) of many nodes in one process, on a simulated
//! network. Simulated times and message counts are exact. The CPU time per node is the process's
//! CPU time divided by the number of nodes.

use std::time::Duration;

use peerage_tests::bench::stats::{growth_exponent, quantile};
use peerage_tests::bench::table::Table;
use peerage_tests::process::{cpu_seconds, rss_bytes};
use peerage_tests::sim::spread::{Loss, SpreadResult, simulate_write};
use peerage_tests::sim::swim_sim::SwimSim;

use crate::node_meta;

/// The simulated packet loss rate. The benchmark of writes over breaking connections uses it as the
/// rate of broken connections.
const LOSS: f64 = 0.01;

/// Timeout for reaching a state, in simulated time.
const STATE_TIMEOUT: Duration = Duration::from_secs(300);

/// Time for the startup gossip to die down before a cluster counts as idle.
const SETTLE: Duration = Duration::from_secs(60);

/// Duration of the idle measurement.
const WINDOW: Duration = Duration::from_secs(20);

/// Largest cluster size at which the gossip of node metadata is measured. Each node gossips with a
/// subset of bounded size, so larger clusters would give the same result per node.
const NODE_META_SIZE_MAX: usize = 1_000;

/// Maximum number of nodes that are killed, one at a time, in each of the two failure scenarios: a
/// dead host and a dead agent process.
const KILLED: usize = 15;
const WRITES: u64 = 5;

/// For each table row, the measured pairs of cluster size and cost. They are used to compute how
/// each cost grows with the cluster size.
#[derive(Default)]
struct Costs(Vec<(String, Vec<(f64, f64)>)>);

impl Costs {
    fn record(&mut self, row: &str, size: usize, cost: f64) {
        let at = self.0.iter().position(|(known, _)| known == row).unwrap_or_else(|| {
            self.0.push((row.to_owned(), Vec::new()));
            self.0.len() - 1
        });
        self.0[at].1.push((size as f64, cost));
    }
}

/// Measures clusters of these sizes, and returns a table with the growth of each cost.
pub(crate) fn measure_simulated_clusters(sizes: &[usize]) -> String {
    let (mut table, mut costs) = (Table::new(sizes), Costs::default());
    // The failure detectors go first: memory that the others free would hide their growth.
    let measurements: [fn(usize, &mut CellWriter<'_>); 2] = [measure_liveness, measure_replication];
    for (measure, &size) in
        measurements.iter().flat_map(|it| sizes.iter().map(move |size| (it, size)))
    {
        let mut record_result = |row: &str, figure: String, cost: Option<f64>| {
            eprintln!("N = {size}: {row}: {figure}");
            table.set_cell(row, size, figure);
            if let Some(cost) = cost {
                costs.record(row, size, cost);
            }
        };
        measure(size, &mut record_result);
    }
    let exponents = costs.0.iter().filter_map(|(row, measured)| {
        let exponent = growth_exponent(measured)?;
        Some(format!("  {row}: N^{exponent:.2}\n"))
    });
    format!("{table}\nGrowth with the number of nodes N:\n{}", exponents.collect::<String>())
}

type CellWriter<'a> = dyn FnMut(&str, String, Option<f64>) + 'a;

fn measure_liveness(size: usize, record_result: &mut CellWriter<'_>) {
    let memory_before = rss_bytes(std::process::id());
    let mut simulation = SwimSim::new(size, LOSS, 1);
    let used = || cpu_seconds(std::process::id());
    let before = used();
    match simulation.run_until_all_see_alive(size - 1, STATE_TIMEOUT) {
        Some(took) => {
            record_result("Cold start, until all see each other", format_seconds(took), None)
        }
        None => record_result("Cold start, until all see each other", "never".into(), None),
    }
    let cpu = (used() - before) * 1e3 / size as f64;
    record_result("Cold start: CPU time of failure detection, ms", format!("{cpu:.2}"), Some(cpu));
    simulation.advance(SETTLE);
    let memory = (rss_bytes(std::process::id()) - memory_before).max(0.0) / 1e3 / size as f64;
    record_result("Memory of failure detection, kB", format!("{memory:.0}"), None);
    let kept = simulation.active_view_max() as f64;
    record_result("Persistent connections: maximum", format!("{kept}"), Some(kept));
    let (before, used_before) = (simulation.sent_traffic(), used());
    simulation.advance(WINDOW);
    let per_node = |count: u64| count as f64 / size as f64 / WINDOW.as_secs_f64();
    let datagrams = per_node(simulation.sent_traffic().datagrams - before.datagrams);
    let bytes = per_node(simulation.sent_traffic().bytes - before.bytes);
    let cpu = (used() - used_before) * 1e6 / size as f64 / WINDOW.as_secs_f64();
    record_result(
        "Idle: failure detection, datagrams/s",
        format!("{datagrams:.2}"),
        Some(datagrams),
    );
    record_result("Idle: failure detection, B/s", format!("{bytes:.0}"), Some(bytes));
    record_result(
        "Idle: failure detection, µs of CPU time per second",
        format!("{cpu:.0}"),
        Some(cpu),
    );
    let downs = simulation.false_downs();
    measure_failure_detection(&mut simulation, size, record_result);
    record_result("False failure reports", (simulation.false_downs().max(downs)).to_string(), None);
}

/// Measures failure detection: first for dead hosts, which stop responding, then for dead agent
/// processes, whose ports refuse packets. The victims are spread around the heartbeat ring.
/// Adjacent victims would be monitored by the same node and always die at the same point in its
/// heartbeat interval, which would bias the result.
fn measure_failure_detection(
    simulation: &mut SwimSim,
    size: usize,
    record_result: &mut CellWriter<'_>,
) {
    let (mut dead, mut dialling, each) = (0, 0, KILLED.min(size.div_ceil(4)));
    for (row, refuses) in [("Host failure", false), ("Agent killed", true)] {
        let mut detected = Vec::new();
        for _ in 0..each {
            dead += 1;
            let victim = dead * size / (2 * each + 1);
            if refuses {
                simulation.kill_agent(victim)
            } else {
                simulation.kill_host(victim)
            }
            detected.push(
                simulation
                    .run_until_all_see_alive(size - 1 - dead, STATE_TIMEOUT)
                    .unwrap_or(STATE_TIMEOUT),
            );
            dialling = dialling.max(simulation.refused_count());
            simulation.advance(SETTLE / 4);
        }
        let (median, worst) = (quantile(&detected, 0.5), quantile(&detected, 1.0));
        record_result(
            &format!("{row}, until all detect it: median"),
            format_seconds(median),
            Some(median.as_secs_f64()),
        );
        record_result(&format!("{row}, until all detect it: maximum"), format_seconds(worst), None);
    }
    record_result("Agent killed: nodes that probe it, maximum", dialling.to_string(), None);
}

fn measure_replication(size: usize, record_result: &mut CellWriter<'_>) {
    measure_writes(size, record_result);
    if size <= NODE_META_SIZE_MAX {
        node_meta::measure_metadata_gossip(size, record_result);
    }
}

fn measure_writes(size: usize, record_result: &mut CellWriter<'_>) {
    let write = |loss| Vec::from_iter((0..WRITES).map(|seed| simulate_write(size, loss, seed)));
    let worst = |spreads: &[SpreadResult]| {
        format_seconds(spreads.iter().map(|spread| spread.all_within).max().unwrap_or_default())
    };
    let spreads = write(Loss::Packets(LOSS));
    record_result("Write, until on all nodes: maximum", worst(&spreads), None);
    let frames: Vec<_> = spreads.iter().map(|s| s.frames as f64 / size as f64).collect();
    let frames = quantile(&frames, 0.5);
    record_result("Write: frames per node", format!("{frames:.1}"), Some(frames));
    let spreads = write(Loss::Frames(LOSS));
    let missed = spreads.iter().map(|spread| size - spread.pushed_to).max().unwrap_or(0);
    record_result(
        "Write with 1 % of frames lost: nodes missed by the push",
        missed.to_string(),
        None,
    );
    record_result(
        "Write with 1 % of frames lost, until on all nodes: maximum",
        worst(&spreads),
        None,
    );
}

fn format_seconds(time: Duration) -> String {
    format!("{:.2} s", time.as_secs_f64())
}
