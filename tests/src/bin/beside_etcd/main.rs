//! peerage beside etcd: the same writes to both, in turn, in one run, with the same client.
//!
//! `cargo run --profile dist --features bench --bin beside_etcd -- [--nodes 3,10] [--rows one,sustained]
//! [--runs 5]`. It needs Debian's package `etcd-server`, or another etcd 3 in `PATH`. Each side is asked
//! in the way that is its own: peerage in JSON over its socket, etcd by gRPC. etcd runs with its
//! defaults, without TLS.

mod connection;
mod etcd;
mod many;
mod one;
mod peerage;
mod side;
mod sustained;

use std::process::ExitCode;
use std::thread;

use clap::Parser;
use peerage_tests::arguments::at_least;
use peerage_tests::comparison::{Comparison, Figures, OURS};
use tokio::runtime;
use tokio::task::LocalSet;

use etcd::Etcd;
use peerage::Peerage;

/// The groups of rows, in the order in which they are measured.
const ROWS: [&str; 3] = ["one", "sustained", "many"];

/// Measures peerage beside etcd.
#[derive(Debug, Parser)]
struct Plan {
    /// The sizes, in nodes, at least three
    #[arg(long, value_delimiter = ',', default_value = "3,10", value_parser = at_least(3))]
    nodes: Vec<usize>,
    /// The groups of rows
    #[arg(long, value_delimiter = ',', default_values = ROWS, value_parser = ROWS)]
    rows: Vec<String>,
    /// How often each is measured
    #[arg(long, default_value = "5", value_parser = at_least(1))]
    runs: usize,
}

fn main() -> ExitCode {
    let plan = Plan::parse();
    let etcd = match etcd::version() {
        Ok(version) => version,
        Err(error) => {
            eprintln!("etcd does not run (Debian package etcd-server): {error}");
            return ExitCode::FAILURE;
        }
    };
    let runtime = runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime can be made");
    let mut comparison = Comparison::with("etcd");
    for &nodes in &plan.nodes {
        let [ours, theirs] = LocalSet::new().block_on(&runtime, measure(nodes, &plan));
        comparison.add(OURS, nodes, ours);
        comparison.add("etcd", nodes, theirs);
    }
    println!("{comparison}");
    println!(
        "Medians of {} runs, least and most in brackets. {etcd}; {} cores.",
        plan.runs,
        thread::available_parallelism().map_or(1, usize::from)
    );
    ExitCode::SUCCESS
}

/// Measures all rows of the plan. Each group finds a Data Center that holds nothing. The sides take turns
/// after each run, since the speed of a shared machine changes from one minute to the next.
async fn measure(nodes: usize, plan: &Plan) -> [Figures; 2] {
    let [mut ours, mut theirs] =
        [OURS, "etcd"].map(|side| Figures::new(format!("{side} at {nodes}")));
    for row in &plan.rows {
        match row.as_str() {
            "one" => {
                for _ in 0..plan.runs {
                    one::one(&Peerage::found(nodes), &mut ours).await;
                    one::one(&Etcd::found(nodes), &mut theirs).await;
                }
            }
            "sustained" => {
                let (peerage, etcd) = (Peerage::found(nodes), Etcd::found(nodes));
                for connections in sustained::CONNECTIONS {
                    for run in 0..plan.runs {
                        sustained::sustained(&peerage, connections, run, &mut ours).await;
                        sustained::sustained(&etcd, connections, run, &mut theirs).await;
                    }
                }
            }
            _ => {
                for _ in 0..plan.runs {
                    many::many(Peerage::found(nodes), &mut ours).await;
                    many::many(Etcd::found(nodes), &mut theirs).await;
                    many::at_once(Peerage::found(nodes), &mut ours).await;
                }
            }
        }
    }
    [ours, theirs]
}
