//! Compares the time of each operation on one VM, on a host with few VMs and on one with many.
//!
//! The hosts are clusters of their own, and take turns. Their other VMs are stopped.

use std::time::Instant;

use clap::Parser;
use peerage_tests::bench::arguments::min_integer_parser;
use peerage_tests::bench::stats::format_median_range;
use peerage_tests::hosts::{Host, HostKit, Site};

const SETUP: &str = "set -e; peerage helper allow storage network vms backups guests --yes
    peerage storage add one type=dir path=/mnt/one content=images,backup
    peerage storage add two type=dir path=/mnt/two content=images
    peerage network add zone type=simple; peerage network add lan type=vnet zone=zone";

const HARDWARE: &str = "--disk one:64M --memory 64M --net lan";

/// The arguments of `peerage guest` that follow the creation of `vm`. They leave no VM behind.
const OPERATIONS: [&str; 15] = [
    "show vm",
    "set vm --cores 2",
    "set vm --move-disk disk0=two",
    "snapshot add vm first",
    "snapshot rollback vm first --yes",
    "snapshot remove vm first --yes",
    "backup vm --storage one",
    "start vm",
    "set vm --add-disk one:64M",
    "set vm --move-disk disk0=one",
    "clone vm copy",
    "kill vm",
    "set vm --remove-disk disk1 --yes",
    "set copy --name other",
    "remove vm --yes",
];

/// Time operations on one VM among few and among many. Needs root, PEERAGE_DEB and
/// PEERAGE_ENGINES_IMAGE.
#[derive(Debug, Parser)]
struct BenchArgs {
    /// Number of runs
    #[arg(long, default_value = "7", value_parser = min_integer_parser(1))]
    runs: usize,
    /// Number of VMs on the first host
    #[arg(long, default_value = "10", value_parser = min_integer_parser(1))]
    few: usize,
    /// Number of VMs on the second host
    #[arg(long, default_value = "100", value_parser = min_integer_parser(1))]
    many: usize,
}

fn main() {
    let BenchArgs { runs, few, many } = BenchArgs::parse();
    let kit = HostKit::with_engines().expect("this machine can boot hosts");
    let sites = [few, many].map(|count| {
        let site = Site::with_cluster(&kit, 1);
        site[0].shell(SETUP);
        for number in 1..count {
            site[0].shell(&format!("peerage guest create pve-1/vm-{number} {HARDWARE}"));
        }
        site
    });

    let create = format!("create pve-1/vm {HARDWARE}");
    let operations = Vec::from_iter([create.as_str()].into_iter().chain(OPERATIONS));
    let run = |_| {
        let times = Vec::from_iter(operations.iter().map(|arguments| {
            let [among_few, among_many] = sites.each_ref().map(|site| seconds(&site[0], arguments));
            [among_few, among_many, among_many / among_few]
        }));
        for site in &sites {
            site[0].shell("peerage guest remove other --yes");
        }
        times
    };
    // The first run fills the caches.
    let samples = Vec::from_iter((0..=runs).map(run)).split_off(1);

    println!("| `peerage guest` | Among {few}, s | Among {many}, s | Ratio |");
    println!("| --- | ---: | ---: | ---: |");
    for (row, arguments) in operations.iter().enumerate() {
        let cells = [0, 1, 2].map(|column| {
            format_median_range(&Vec::from_iter(samples.iter().map(|run| run[row][column])), "")
        });
        println!("| `{arguments}` | {} |", cells.join(" | "));
    }
}

/// Times the command inside the host, so that entering the host is not counted.
fn seconds(host: &Host, arguments: &str) -> f64 {
    let begun = Instant::now();
    let script = format!(
        "set -e; begun=$(date +%s%N); peerage guest {arguments} >/dev/null; echo $(($(date +%s%N) - begun))"
    );
    let seconds = host.shell(&script).parse::<f64>().expect("the script prints a number") / 1e9;
    assert!(seconds <= begun.elapsed().as_secs_f64(), "the host's clock was set");
    seconds
}
