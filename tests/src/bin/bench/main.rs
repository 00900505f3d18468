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
mod resources;
mod tasks;
mod unauthenticated;
mod users;
mod web_server;
mod web_ui;
mod writes;

use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;
use peerage_tests::bench::arguments::min_integer_parser;
use peerage_tests::bench::stats::quantile;
use peerage_tests::bench::table::Table;
use peerage_tests::{Agent, Fleet, binary};

/// The benchmark groups that `--rows` can select, in the order in which they are run.
const ROWS: [&str; 23] = [
    "join",
    "cold",
    "write",
    "down",
    "settle",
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
    "added",
    "gossip",
    "tasks",
];

/// The benchmark groups that do not depend on the cluster size, because they use at most two
/// agents.
const SIZE_INDEPENDENT_ROWS: [&str; 4] = ["users", "pages", "held", "gossip"];

/// Maximum time to wait for the agents to reach the state that a benchmark is timing.
const STATE_TIMEOUT: Duration = Duration::from_secs(120);

/// Measure the resource use and latency of peerage.
#[derive(Debug, Parser)]
struct BenchArgs {
    /// Cluster sizes to measure, at least two nodes each
    #[arg(long, value_delimiter = ',', default_value = "3,10,32", value_parser = min_integer_parser(2))]
    nodes: Vec<usize>,
    /// The benchmark groups to run
    #[arg(long, value_delimiter = ',', default_values = ROWS, value_parser = ROWS)]
    rows: Vec<String>,
    /// Number of runs for each measurement
    #[arg(long, default_value = "5", value_parser = min_integer_parser(1))]
    runs: usize,
}

fn main() {
    let args = BenchArgs::parse();
    if cfg!(debug_assertions) {
        eprintln!("This is a debug build: its results say nothing about a release build.");
    }
    let mut table = Table::new(&args.nodes);
    let size =
        std::fs::metadata(binary::peerage_binary()).map(|metadata| metadata.len()).unwrap_or(0);
    if args.rows.iter().any(|row| !SIZE_INDEPENDENT_ROWS.contains(&row.as_str())) {
        for &nodes in &args.nodes {
            measure_cluster_size(nodes, &args, &mut table);
        }
    }
    let wants = |row: &str| args.rows.iter().any(|wanted| wanted == row);
    if wants("users") {
        users::measure_local_users(args.runs, &mut result_recorder(args.nodes[0], &mut table));
    }
    if wants("pages") {
        web_server::measure_web_server(args.runs, &mut result_recorder(args.nodes[0], &mut table));
    }
    if wants("held") {
        replica_size::measure_replica_size(&mut result_recorder(args.nodes[0], &mut table));
    }
    if wants("gossip") {
        resources::simulate_gossip(&mut result_recorder(args.nodes[0], &mut table));
    }
    println!("{table}");
    println!("Size of the binary: {:.1} MB", size as f64 / 1e6);
    println!(
        "Medians of {} runs; 2 to {} agents share {} cores.",
        args.runs,
        args.nodes.iter().max().unwrap_or(&2),
        thread::available_parallelism().map_or(1, usize::from)
    );
}

/// Runs all selected benchmarks at one cluster size.
fn measure_cluster_size(nodes: usize, args: &BenchArgs, table: &mut Table) {
    let wants = |row: &str| args.rows.iter().any(|wanted| wanted == row);
    let mut record_result = result_recorder(nodes, table);
    let mut fleet = if wants("join") {
        mesh::measure_join(nodes, args.runs, &mut record_result)
    } else {
        Fleet::create(nodes)
    };
    if wants("cold") {
        mesh::measure_cold_start(&mut fleet, args.runs, &mut record_result);
    }
    if wants("write") {
        writes::measure_single_writes(&fleet, &mut record_result);
    }
    if wants("down") {
        mesh::measure_failure_detection(&mut fleet, args.runs, &mut record_result);
    }
    if wants("settle") {
        idle::measure_traffic_after_restarts(&mut fleet, &mut record_result);
    }
    if wants("idle") {
        idle::measure_idle(&fleet, args.runs, &mut record_result);
    }
    if wants("disk") {
        disk::measure_isolated_writes(&fleet, &mut record_result);
    }
    if wants("sustained") {
        writes::measure_sustained_writes(&fleet, args.runs, &mut record_result);
    }
    if wants("import") {
        writes::measure_import(&fleet, args.runs, &mut record_result);
    }
    if wants("strangers") {
        unauthenticated::measure_under_attack(&mut fleet, args.runs, &mut record_result);
    }
    if wants("shown") {
        web_ui::measure_web_ui(&fleet, &mut record_result);
    }
    // Stop this cluster: the remaining benchmarks need fresh agents without earlier writes.
    drop(fleet);
    if wants("slow") {
        writes::compare_with_slow_member(&Fleet::create(nodes), args.runs, &mut record_result);
    }
    if wants("apart") {
        writes::compare_with_unreplicated(nodes, args.runs, &mut record_result);
    }
    if wants("older") {
        writes::compare_with_old_version(nodes, args.runs, &mut record_result);
    }
    if wants("added") {
        idle::compare_with_old_version(nodes, args.runs, &mut record_result);
    }
    if wants("tasks") {
        tasks::measure_first_page(nodes, &mut record_result);
    }
    if wants("webless") {
        idle::measure_memory_without_web_ui(nodes, &mut record_result);
    }
    if wants("documents") {
        idle::measure_memory_with_documents(&Fleet::create(nodes), &mut record_result);
    }
    if wants("programs") {
        consumers::measure_consumers(nodes, args.runs, &mut record_result);
    }
}

/// Returns a callback that stores a benchmark result in the table's column for this cluster size,
/// and prints it as progress.
fn result_recorder(nodes: usize, table: &mut Table) -> impl FnMut(&str, String) {
    move |row, figure| {
        eprintln!("N = {nodes}: {row}: {figure}");
        table.set_cell(row, nodes, figure);
    }
}

/// Returns the time from `started` until every agent has satisfied the predicate. An agent that has
/// satisfied it is not polled again.
fn time_until_all_satisfy(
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
fn format_median_ms(durations: &[Duration]) -> String {
    format!("{:.1} ms", quantile(durations, 0.5).as_secs_f64() * 1000.0)
}

/// Formats the median and the 99th percentile, in milliseconds.
fn format_median_and_p99_ms(durations: &[Duration]) -> String {
    let worst = quantile(durations, 0.99).as_secs_f64() * 1000.0;
    format!("{}, p99 {worst:.1} ms", format_median_ms(durations))
}
