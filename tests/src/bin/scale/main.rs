//! Benchmarks large clusters: convergence time, cost per node, and how both scale.
//!
//! `cargo run --profile dist --features bench --bin scale -- [--nodes 100,200,300] [--at-once 4]
//! [--window 60]` measures agent processes that share this machine. With [--simulated
//! 10,32,100,300,1000] the sans-IO cores run in this process on a simulated network, and the table
//! ends with the growth exponent of each cost. With [--years 10] twenty nodes are simulated for
//! that many years, and the table shows the state that accumulates on each.

mod joins;
mod node_meta;
mod processes;
mod simulated;
mod years;

use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use peerage_tests::bench::arguments::min_integer_parser;

/// Benchmark large clusters.
#[derive(Debug, Parser)]
#[command(arg_required_else_help = true)]
struct ScaleBenchArgs {
    /// Cluster sizes to measure with real processes
    #[arg(long, value_delimiter = ',', value_parser = min_integer_parser(2))]
    nodes: Vec<usize>,
    /// Cluster sizes to measure on a simulated network
    #[arg(long, value_delimiter = ',', value_parser = min_integer_parser(2))]
    simulated: Vec<usize>,
    /// Cluster size at which to measure a mass join
    #[arg(long, value_parser = min_integer_parser(2))]
    joins: Option<usize>,
    /// Another build of peerage to compare the mass join with
    #[arg(long, value_name = "FILE", requires = "joins")]
    baseline: Option<PathBuf>,
    /// Number of years to simulate with twenty nodes
    #[arg(long, default_value_t = 0)]
    years: usize,
    /// Number of processes that join concurrently
    #[arg(long, default_value_t = 4, value_parser = min_integer_parser(1))]
    at_once: usize,
    /// Duration of the idle measurement, in seconds
    #[arg(long, default_value_t = 60)]
    window: u64,
}

fn main() {
    let args = ScaleBenchArgs::parse();
    if cfg!(debug_assertions) {
        eprintln!("This is a debug build: its results say nothing about a release build.");
    }
    if !args.simulated.is_empty() {
        println!("{}", simulated::measure_simulated_clusters(&args.simulated));
    }
    if let Some(size) = args.joins {
        joins::measure_mass_joins(size, args.at_once, args.baseline.as_deref());
    }
    if args.years > 0 {
        println!("{}", years::measure_state_growth(args.years));
    }
    if !args.nodes.is_empty() {
        let window = Duration::from_secs(args.window);
        println!("{}", processes::measure_process_clusters(&args.nodes, args.at_once, window));
    }
}
