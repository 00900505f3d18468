//! Benchmarks peerage against HashiCorp Serf, in turn, on the same layout of network namespaces.
//!
//! `cargo run --profile dist --features bench --bin compare_serf -- [--nodes 10,32,64] [--rows
//! join,idle] [--runs 5] [--loss-seconds 300]`. Requires root and Debian's packages `serf`,
//! `nftables` and `iproute2`. Serf runs with default settings, including its lan profile. Both
//! systems are polled the same way: for their number of live members, over a persistent connection.

mod detection;
mod discovery;
mod idle;
mod losses;
mod messages;
mod peerage;
mod rpc;
mod serf;
mod side;

use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use clap::Parser;
use peerage_tests::arguments::at_least;
use peerage_tests::comparison::{BenchResults, Comparison};
use peerage_tests::netlab::Families;
use peerage_tests::{Lab, Layout};

use peerage::Peerage;
use serf::Serf;
use side::MembershipUnderTest;

/// The benchmark groups that `--rows` can select, in the order in which they are run.
const ROWS: [&str; 8] = ["join", "cold", "message", "idle", "goodbye", "kill", "cable", "loss"];

/// Benchmark peerage against HashiCorp Serf.
#[derive(Debug, Parser)]
struct SerfBenchArgs {
    /// Cluster sizes to measure, at least three nodes each
    #[arg(long, value_delimiter = ',', default_value = "10,32,64", value_parser = at_least(3))]
    nodes: Vec<usize>,
    /// The benchmark groups to run
    #[arg(long, value_delimiter = ',', default_values = ROWS, value_parser = ROWS)]
    rows: Vec<String>,
    /// Number of runs for each measurement
    #[arg(long, default_value = "5", value_parser = at_least(1))]
    runs: usize,
    /// Duration of each packet-loss test, in seconds
    #[arg(long, default_value = "300")]
    loss_seconds: u64,
}

fn main() -> ExitCode {
    let plan = SerfBenchArgs::parse();
    let serf = match serf::version() {
        Ok(version) => version,
        Err(error) => {
            eprintln!("serf does not run (Debian package serf): {error}");
            return ExitCode::FAILURE;
        }
    };
    let mut comparison = Comparison::against("Serf");
    for &nodes in &plan.nodes {
        for which in ["peerage", "Serf"] {
            // Build new network namespaces for each system, so that the runs do not affect each
            // other.
            let layout = Layout::of(nodes).families(Families::V4);
            let mut lab = match Lab::build(layout) {
                Ok(lab) => lab,
                Err(error) => {
                    eprintln!("{error}");
                    return ExitCode::FAILURE;
                }
            };
            let figures = match which {
                "peerage" => measure(&mut Peerage::new(&lab), &mut lab, &plan),
                _ => measure(&mut Serf::new(&lab), &mut lab, &plan),
            };
            comparison.add(which, nodes, figures);
        }
    }
    println!("{comparison}");
    println!(
        "Medians of {} runs, least and most in brackets. Serf is {serf}; {} cores.",
        plan.runs,
        thread::available_parallelism().map_or(1, usize::from)
    );
    ExitCode::SUCCESS
}

/// Runs the selected benchmarks for one system at one cluster size.
fn measure(
    side: &mut impl MembershipUnderTest,
    lab: &mut Lab,
    plan: &SerfBenchArgs,
) -> BenchResults {
    let wants = |row: &str| plan.rows.iter().any(|wanted| wanted == row);
    let mut figures = BenchResults::new(format!("{} at {}", side.name(), lab.hosts()));
    discovery::form_cluster(side, if wants("join") { plan.runs } else { 0 }, &mut figures);
    if wants("cold") {
        discovery::measure_cold_start(side, plan.runs, &mut figures);
    }
    if wants("message") {
        messages::measure_broadcast(side, &mut figures);
    }
    if wants("idle") {
        idle::measure_idle(side, plan.runs, &mut figures);
    }
    if wants("goodbye") {
        detection::measure_leave(side, plan.runs, &mut figures);
    }
    if wants("kill") {
        detection::measure_kill(side, plan.runs, &mut figures);
    }
    if wants("cable") {
        detection::measure_link_cut(side, lab, plan.runs, &mut figures);
    }
    if wants("loss") {
        losses::measure_freezes(side, &mut figures);
        let duration = Duration::from_secs(plan.loss_seconds);
        losses::measure_packet_loss(side, lab, 10, duration, &mut figures);
        losses::measure_packet_loss(side, lab, 25, duration, &mut figures);
    }
    figures
}
