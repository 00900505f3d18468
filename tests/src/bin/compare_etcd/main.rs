//! Benchmarks peerage against etcd, alternating the same writes between them with the same client.
//!
//! `cargo run --profile dist --features bench --bin compare_etcd -- [--nodes 3,10] [--rows
//! one,sustained] [--runs 5]`. Requires Debian's `etcd-server` package, or another etcd 3 in
//! `PATH`. Each system is accessed through its native API: peerage with JSON over its socket, etcd
//! with gRPC. etcd runs with default settings, without TLS.

mod bulk;
mod connection;
mod etcd;
mod latency;
mod peerage;
mod side;
mod sustained;

use std::process::ExitCode;
use std::thread;

use clap::Parser;
use etcd::Etcd;
use peerage::Peerage;
use peerage_tests::bench::arguments::min_integer_parser;
use peerage_tests::bench::comparison::{BenchResults, Comparison, OURS};
use tokio::runtime;
use tokio::task::LocalSet;

/// The benchmark groups that `--rows` can select, in the order in which they are run.
const ROWS: [&str; 3] = ["one", "sustained", "many"];

/// Benchmark peerage against etcd.
#[derive(Debug, Parser)]
struct EtcdBenchArgs {
    /// Cluster sizes to measure, at least three nodes each
    #[arg(long, value_delimiter = ',', default_value = "3,10", value_parser = min_integer_parser(3))]
    nodes: Vec<usize>,
    /// The benchmark groups to run
    #[arg(long, value_delimiter = ',', default_values = ROWS, value_parser = ROWS)]
    rows: Vec<String>,
    /// Number of runs for each measurement
    #[arg(long, default_value = "5", value_parser = min_integer_parser(1))]
    runs: usize,
}

fn main() -> ExitCode {
    let args = EtcdBenchArgs::parse();
    let etcd = match etcd::etcd_version() {
        Ok(version) => version,
        Err(error) => {
            eprintln!("etcd does not run (Debian package etcd-server): {error}");
            return ExitCode::FAILURE;
        }
    };
    let runtime = runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime can be made");
    let mut comparison = Comparison::against(&["etcd"]);
    for &nodes in &args.nodes {
        let [ours, theirs] = LocalSet::new().block_on(&runtime, measure_both_systems(nodes, &args));
        comparison.add_results(OURS, nodes, ours);
        comparison.add_results("etcd", nodes, theirs);
    }
    println!("{comparison}");
    println!(
        "Medians of {} runs, least and most in brackets. {etcd}; {} cores.",
        args.runs,
        thread::available_parallelism().map_or(1, usize::from)
    );
    ExitCode::SUCCESS
}

/// Runs the selected benchmarks for peerage and etcd at one cluster size, each group on a fresh
/// cluster. The two systems alternate after each run, because the speed of a shared machine varies
/// from minute to minute.
async fn measure_both_systems(nodes: usize, args: &EtcdBenchArgs) -> [BenchResults; 2] {
    let [mut ours, mut theirs] =
        [OURS, "etcd"].map(|side| BenchResults::new(format!("{side} at {nodes}")));
    for row in &args.rows {
        match row.as_str() {
            "one" => {
                for _ in 0..args.runs {
                    latency::measure_latency(&Peerage::start_cluster(nodes), &mut ours).await;
                    latency::measure_latency(&Etcd::start_cluster(nodes), &mut theirs).await;
                }
            }
            "sustained" => {
                let (peerage, etcd) = (Peerage::start_cluster(nodes), Etcd::start_cluster(nodes));
                for connections in sustained::CONNECTIONS {
                    for run in 0..args.runs {
                        sustained::measure_throughput(&peerage, connections, run, &mut ours).await;
                        sustained::measure_throughput(&etcd, connections, run, &mut theirs).await;
                    }
                }
            }
            _ => {
                for _ in 0..args.runs {
                    bulk::measure_import_and_restart(Peerage::start_cluster(nodes), &mut ours)
                        .await;
                    bulk::measure_import_and_restart(Etcd::start_cluster(nodes), &mut theirs).await;
                    bulk::measure_atomic_import(Peerage::start_cluster(nodes), &mut ours).await;
                }
            }
        }
    }
    [ours, theirs]
}
