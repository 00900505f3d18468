//! Benchmarks peerage against the ACME clients lego and certbot, using the same test CA (pebble).
//! Also measures what certificates cost a cluster.
//!
//! `cargo run --profile dist --features bench --bin compare_lego -- [--rows order,mesh,idle,outage]
//! [--runs 9]`. Requires root and Debian's packages `pebble`, `lego` and `certbot`.

mod costs;
mod order;
mod outage;

use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use clap::Parser;
use peerage_tests::bench::arguments::min_integer_parser;
use peerage_tests::bench::stats::format_median_range;

/// The benchmark groups that `--rows` can select.
const ROWS: [&str; 4] = ["order", "mesh", "idle", "outage"];

/// Benchmark peerage against lego and certbot.
#[derive(Debug, Parser)]
struct LegoBenchArgs {
    /// The benchmark groups to run
    #[arg(long, value_delimiter = ',', default_values = ROWS, value_parser = ROWS)]
    rows: Vec<String>,
    /// Number of orders and renewals to measure
    #[arg(long, default_value = "9", value_parser = min_integer_parser(1))]
    runs: usize,
    /// Number of certificates in the idle cluster
    #[arg(long, default_value = "1000", value_parser = min_integer_parser(1))]
    certificates: usize,
    /// Duration of the idle measurement, in seconds
    #[arg(long, default_value = "60", value_parser = min_integer_parser(1))]
    idle_seconds: usize,
}

fn main() -> ExitCode {
    let args = LegoBenchArgs::parse();
    let idle = Duration::from_secs(args.idle_seconds as u64);
    println!("| | median (least to most) |\n|---|---:|");
    for row in &args.rows {
        let measured = match row.as_str() {
            "order" => order::measure_orders(args.runs),
            "mesh" => costs::measure_renewal_traffic(args.runs, idle),
            "idle" => costs::measure_idle_cost(args.certificates, idle),
            _ => Some(outage::survivable_outage_rows()),
        };
        let Some(measured) = measured else { return ExitCode::FAILURE };
        for Row { name, unit, figures } in measured {
            println!("| {name} | {} |", format_median_range(&figures, unit));
        }
    }
    println!(
        "\n{} runs; {} cores.",
        args.runs,
        thread::available_parallelism().map_or(1, usize::from)
    );
    ExitCode::SUCCESS
}

/// The samples of one measurement.
struct Row {
    name: String,
    unit: &'static str,
    figures: Vec<f64>,
}
