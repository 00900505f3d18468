//! Times the commands, GET routes and pages on a usual cluster and on one with ten times its data.
//!
//! Both clusters have three hosts, and take turns. The reads are then repeated while one host of the
//! large cluster is down. The routes come from the OpenAPI document and the pages from following
//! links, so a new one is timed without a change here.

mod commands;
mod data;
mod report;
mod requests;

use std::io;

use clap::Parser;
use peerage_tests::bench::arguments::min_integer_parser;
use peerage_tests::hosts::{HostKit, Site};
use peerage_tests::wait::LATER;

use crate::report::{Column, Kind, Timings};

/// The factor between the two clusters' data.
const GROWTH: usize = 10;

/// Time every command, route and page. Needs root, PEERAGE_DEB and PEERAGE_ENGINES_IMAGE.
#[derive(Debug, Parser)]
struct BenchArgs {
    /// Number of runs
    #[arg(long, default_value = "5", value_parser = min_integer_parser(1))]
    runs: usize,
    /// Number of VMs in the usual cluster; its other data is in proportion
    #[arg(long, default_value = "15", value_parser = min_integer_parser(6))]
    vms: usize,
    /// Number of rows in each list of the worst
    #[arg(long, default_value = "10")]
    rows: usize,
    /// Seed for the names, sizes and placement of the data [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// Keep the clusters for profiling, and measure again after each line on stdin
    #[arg(long)]
    hold: bool,
}

fn main() {
    let args = BenchArgs::parse();
    let seed = args.seed.unwrap_or_else(rand::random);
    let kit = HostKit::with_lxd().expect("this machine can boot hosts");
    let mut sites = [args.vms, GROWTH * args.vms].map(|vms| {
        let site = Site::with_shared_dir(&kit, 3, data::SHARED_DIR);
        data::fill(&site, vms, seed);
        site
    });

    loop {
        println!("Seed {seed}, {} runs, {} and {} VMs.", args.runs, args.vms, GROWTH * args.vms);
        measure(&mut sites, args.runs).print(args.rows);
        if !args.hold {
            return;
        }
        for host in sites.iter().flat_map(|site| site.iter()) {
            println!("The agent of {} is process {}.", host.name(), host.agent_pid());
        }
        if io::stdin().lines().next().is_none() {
            return;
        }
    }
}

fn measure([usual, large]: &mut [Site; 2], runs: usize) -> Timings {
    let mut timings = Timings::default();
    let columns = [(Column::Usual, &*usual), (Column::Large, &*large)];
    let requests = columns.map(|(_, site)| requests::discover(site));
    // The first run fills the caches.
    for run in 0..=runs {
        for ((column, site), requests) in columns.iter().zip(&requests) {
            let mut sink = timings.sink(*column, run > 0);
            requests::time_all(&site[0], requests, &mut sink);
            commands::time_all(&site[0], Kind::Read, &mut sink);
            commands::time_all(&site[0], Kind::Change, &mut sink);
        }
    }

    large[2].power_cut();
    large.wait_for_state("pve-3", &["down"], LATER);
    for _ in 0..runs {
        let mut sink = timings.sink(Column::NodeDown, true);
        requests::time_all(&large[0], &requests[1], &mut sink);
        commands::time_all(&large[0], Kind::Read, &mut sink);
    }
    large[2].power_on();
    large[2].wait_booted();
    large.wait_all_alive();

    timings.untimed_commands = commands::untimed(&usual[0]);
    timings
}
