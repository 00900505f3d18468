//! The main benchmark: prints a table of resource use and latency at several cluster sizes.
//!
//! `cargo run --profile dist --features bench --bin bench -- [--nodes 3,10,32] [--rows join,idle]
//! [--runs 5]`. The agents run the binary of the same profile and share this machine's cores, so
//! the results for large clusters are upper bounds.

mod consumers;
mod disk;
mod idle;
mod mesh;
mod replica_size;
mod unauthenticated;
mod users;
mod web_server;
mod web_ui;
mod writes;

use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;
use peerage_tests::arguments::at_least;
use peerage_tests::stats::quantile;
use peerage_tests::table::Table;
use peerage_tests::{Agent, Fleet, binary};

/// The benchmark groups that `--rows` can select, in the order in which they are run.
const ROWS: [&str; 19] = [
    "join",
    "cold",
    "write",
    "down",
    "idle",
    "disk",
    "sustained",
    "import",
    "strangers",
    "shown",
    "slow",
    "apart",
    "older",
    "webless",
    "documents",
    "programs",
    "users",
    "pages",
    "held",
];

/// The benchmark groups that do not depend on the cluster size, because they use at most two
/// agents.
const SIZE_INDEPENDENT_ROWS: [&str; 3] = ["users", "pages", "held"];

/// Maximum time to wait for the agents to reach the state that a benchmark is timing.
const STATE_TIMEOUT: Duration = Duration::from_secs(120);

/// Measure the resource use and latency of peerage.
#[derive(Debug, Parser)]
struct BenchArgs {
    /// Cluster sizes to measure, at least two nodes each
    #[arg(long, value_delimiter = ',', default_value = "3,10,32", value_parser = at_least(2))]
    nodes: Vec<usize>,
    /// The benchmark groups to run
    #[arg(long, value_delimiter = ',', default_values = ROWS, value_parser = ROWS)]
    rows: Vec<String>,
    /// Number of runs for each measurement
    #[arg(long, default_value = "5", value_parser = at_least(1))]
    runs: usize,
}

fn main() {
    let plan = BenchArgs::parse();
    if cfg!(debug_assertions) {
        eprintln!("This is a debug build: its results say nothing about a release build.");
    }
    let mut table = Table::new(&plan.nodes);
    let size = std::fs::metadata(binary::peerage()).map(|metadata| metadata.len()).unwrap_or(0);
    if plan.rows.iter().any(|row| !SIZE_INDEPENDENT_ROWS.contains(&row.as_str())) {
        for &nodes in &plan.nodes {
            measure(nodes, &plan, &mut table);
        }
    }
    let wants = |row: &str| plan.rows.iter().any(|wanted| wanted == row);
    if wants("users") {
        users::measure_local_users(plan.runs, &mut cell_writer(plan.nodes[0], &mut table));
    }
    if wants("pages") {
        web_server::measure_web_server(plan.runs, &mut cell_writer(plan.nodes[0], &mut table));
    }
    if wants("held") {
        replica_size::measure_replica_size(&mut cell_writer(plan.nodes[0], &mut table));
    }
    println!("{table}");
    println!("Size of the binary: {:.1} MB", size as f64 / 1e6);
    println!(
        "Medians of {} runs; 2 to {} agents share {} cores.",
        plan.runs,
        plan.nodes.iter().max().unwrap_or(&2),
        thread::available_parallelism().map_or(1, usize::from)
    );
}

/// Runs all selected benchmarks at one cluster size.
fn measure(nodes: usize, plan: &BenchArgs, table: &mut Table) {
    let wants = |row: &str| plan.rows.iter().any(|wanted| wanted == row);
    let mut cell = cell_writer(nodes, table);
    let mut fleet = if wants("join") {
        mesh::measure_join(nodes, plan.runs, &mut cell)
    } else {
        Fleet::create(nodes)
    };
    if wants("cold") {
        mesh::measure_cold_start(&mut fleet, plan.runs, &mut cell);
    }
    if wants("write") {
        writes::measure_single_writes(&fleet, &mut cell);
    }
    if wants("down") {
        mesh::measure_failure_detection(&mut fleet, plan.runs, &mut cell);
    }
    if wants("idle") {
        idle::measure_idle(&fleet, plan.runs, &mut cell);
    }
    if wants("disk") {
        disk::measure_isolated_writes(&fleet, &mut cell);
    }
    if wants("sustained") {
        writes::measure_sustained(&fleet, plan.runs, &mut cell);
    }
    if wants("import") {
        writes::measure_import(&fleet, plan.runs, &mut cell);
    }
    if wants("strangers") {
        unauthenticated::measure_under_attack(&mut fleet, plan.runs, &mut cell);
    }
    if wants("shown") {
        web_ui::measure_web_ui(&fleet, &mut cell);
    }
    // Stop this cluster: the remaining benchmarks need fresh agents without earlier writes.
    drop(fleet);
    if wants("slow") {
        writes::compare_with_slow_member(&Fleet::create(nodes), plan.runs, &mut cell);
    }
    if wants("apart") {
        writes::compare_with_unreplicated(nodes, plan.runs, &mut cell);
    }
    if wants("older") {
        writes::compare_with_old_version(nodes, plan.runs, &mut cell);
    }
    if wants("webless") {
        idle::measure_without_web(nodes, &mut cell);
    }
    if wants("documents") {
        idle::measure_with_documents(&Fleet::create(nodes), &mut cell);
    }
    if wants("programs") {
        consumers::measure_consumers(nodes, plan.runs, &mut cell);
    }
}

/// Returns a callback that stores a benchmark result in the table's column for this cluster size,
/// and prints it as progress.
fn cell_writer(nodes: usize, table: &mut Table) -> impl FnMut(&str, String) {
    move |row, figure| {
        eprintln!("N = {nodes}: {row}: {figure}");
        table.set(row, nodes, figure);
    }
}

/// Returns the time from `started` until every agent has satisfied the predicate. An agent that has
/// satisfied it is not polled again.
fn time_until_all(
    agents: &[&Agent],
    started: Instant,
    predicate: impl Fn(&Agent) -> bool,
) -> Duration {
    let mut waiting: Vec<_> = agents.to_vec();
    while !waiting.is_empty() {
        assert!(started.elapsed() < STATE_TIMEOUT, "{} agents never got there", waiting.len());
        waiting.retain(|agent| !predicate(agent));
        if !waiting.is_empty() {
            thread::sleep(Duration::from_millis(1));
        }
    }
    started.elapsed()
}

/// Formats the median, in milliseconds.
fn median_ms(measured: &[Duration]) -> String {
    format!("{:.1} ms", quantile(measured, 0.5).as_secs_f64() * 1000.0)
}

/// Formats the median and the 99th percentile, in milliseconds.
fn median_and_p99_ms(measured: &[Duration]) -> String {
    let worst = quantile(measured, 0.99).as_secs_f64() * 1000.0;
    format!("{}, p99 {worst:.1} ms", median_ms(measured))
}
