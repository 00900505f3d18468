//! Benchmarks peerage against HashiCorp Serf, in turn, on the same layout of network namespaces.
//!
//! `cargo run --profile dist --features bench --bin compare_serf -- [--nodes 10,32,64] [--rows
//! join,idle] [--runs 5] [--loss-seconds 300]`. Requires root and Debian's packages `serf`,
//! `nftables` and `iproute2`. Serf runs with default settings, including its lan profile. Both
//! systems are polled the same way: for their number of live members, over a persistent connection.
//!
//! With `--wan`, the hosts are at three distant sites, and etcd is measured too; see [`wan`].

mod detection;
mod discovery;
mod etcd;
mod idle;
mod losses;
mod messages;
mod peerage;
mod rpc;
mod serf;
mod side;
mod wan;

use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use clap::Parser;
use peerage::Peerage;
use peerage_tests::bench::arguments::min_integer_parser;
use peerage_tests::bench::comparison::{BenchResults, Comparison};
use peerage_tests::netlab::Families;
use peerage_tests::{Lab, Layout};
use serf::Serf;
use side::MembershipUnderTest;

/// The benchmark groups that `--rows` can select, in the order in which they are run.
const ROWS: [&str; 8] = ["join", "cold", "message", "idle", "goodbye", "kill", "cable", "loss"];

/// Benchmark peerage against HashiCorp Serf.
#[derive(Debug, Parser)]
struct SerfBenchArgs {
    /// Cluster sizes to measure, at least three nodes each
    #[arg(long, value_delimiter = ',', default_value = "10,32,64", value_parser = min_integer_parser(3))]
    nodes: Vec<usize>,
    /// The benchmark groups to run
    #[arg(long, value_delimiter = ',', default_values = ROWS, value_parser = ROWS)]
    rows: Vec<String>,
    /// Number of runs for each measurement
    #[arg(long, default_value = "5", value_parser = min_integer_parser(1))]
    runs: usize,
    /// Duration of each packet-loss test, in seconds
    #[arg(long, default_value = "300")]
    loss_seconds: u64,
    /// Measure nine hosts at three distant sites instead, and etcd too
    #[arg(long, conflicts_with = "nodes")]
    wan: bool,
}

impl SerfBenchArgs {
    fn wants(&self, row: &str) -> bool {
        self.rows.iter().any(|wanted| wanted == row)
    }
}

fn main() -> ExitCode {
    let args = SerfBenchArgs::parse();
    let serf = match serf::serf_version() {
        Ok(version) => version,
        Err(error) => {
            eprintln!("serf does not run (Debian package serf): {error}");
            return ExitCode::FAILURE;
        }
    };
    if args.wan {
        return match wan::compare_systems(&args) {
            Ok(comparison) => {
                println!("{comparison}");
                ExitCode::SUCCESS
            }
            Err(error) => {
                eprintln!("{error}");
                ExitCode::FAILURE
            }
        };
    }
    let mut comparison = Comparison::against(&["Serf"]);
    for &nodes in &args.nodes {
        for which in ["peerage", "Serf"] {
            // Build new network namespaces for each system, so that the runs do not affect each
            // other.
            let layout = Layout::with_hosts(nodes).families(Families::V4);
            let mut lab = match Lab::build(layout) {
                Ok(lab) => lab,
                Err(error) => {
                    eprintln!("{error}");
                    return ExitCode::FAILURE;
                }
            };
            let results = match which {
                "peerage" => measure_system(&mut Peerage::new(&lab), &mut lab, &args),
                _ => measure_system(&mut Serf::new(&lab), &mut lab, &args),
            };
            comparison.add_results(which, nodes, results);
        }
    }
    println!("{comparison}");
    println!(
        "Medians of {} runs, least and most in brackets. Serf is {serf}; {} cores.",
        args.runs,
        thread::available_parallelism().map_or(1, usize::from)
    );
    ExitCode::SUCCESS
}

/// Runs the selected benchmarks for one system at one cluster size.
fn measure_system(
    system: &mut impl MembershipUnderTest,
    lab: &mut Lab,
    args: &SerfBenchArgs,
) -> BenchResults {
    let mut results = BenchResults::new(format!("{} at {}", system.name(), lab.host_count()));
    discovery::form_cluster_and_measure_join(
        system,
        if args.wants("join") { args.runs } else { 0 },
        &mut results,
    );
    if args.wants("cold") {
        discovery::measure_cold_start(system, args.runs, &mut results);
    }
    if args.wants("message") {
        messages::measure_broadcast(system, &mut results);
    }
    if args.wants("idle") {
        idle::measure_idle(system, args.runs, &mut results);
    }
    if args.wants("goodbye") {
        detection::measure_leave_detection(system, args.runs, &mut results);
    }
    if args.wants("kill") {
        detection::measure_kill_detection(system, args.runs, &mut results);
    }
    if args.wants("cable") {
        detection::measure_link_cut(system, lab, args.runs, &mut results);
    }
    if args.wants("loss") {
        losses::measure_freezes(system, &mut results);
        let duration = Duration::from_secs(args.loss_seconds);
        losses::measure_packet_loss(system, lab, 10, duration, &mut results);
        losses::measure_packet_loss(system, lab, 25, duration, &mut results);
    }
    results
}
