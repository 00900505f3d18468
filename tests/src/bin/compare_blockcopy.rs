//! Compares the move of a running VM's disk with `virsh blockcopy --pivot`.
//!
//! Two VMs have disks with the same data, which move between the same two directories in turns. Both
//! sides end with the copy on the disk and the old file deleted.

use std::time::Instant;

use clap::Parser;
use peerage_tests::bench::arguments::min_integer_parser;
use peerage_tests::bench::stats::format_median_range;
use peerage_tests::hosts::{HostKit, Site};

const SETUP: &str = "set -e; peerage helper allow storage vms --yes
    peerage storage add one type=dir path=/mnt/one content=images
    peerage storage add two type=dir path=/mnt/two content=images";

/// Copies the disk of `theirs` to `$to`. libvirt 9.0 copies only the disks of a transient domain,
/// unless the job is transient.
const BLOCKCOPY: &str = "set -e; old=$(virsh domblklist theirs | awk '/qcow2/ { print $2 }')
    virsh blockcopy theirs $old /mnt/$to/theirs.qcow2 --format qcow2 --transient-job --wait --pivot
    rm $old";

/// Compare the move of a disk with virsh blockcopy. Needs root, PEERAGE_DEB and PEERAGE_ENGINES_IMAGE.
#[derive(Debug, Parser)]
struct CompareArgs {
    /// Number of runs
    #[arg(long, default_value = "7", value_parser = min_integer_parser(1))]
    runs: usize,
    /// The data on the disk, in GiB
    #[arg(long, default_value = "4", value_parser = min_integer_parser(1))]
    disk: usize,
}

fn main() {
    let CompareArgs { runs, disk } = CompareArgs::parse();
    let site =
        Site::with_cluster(&HostKit::with_engines().expect("this machine can boot hosts"), 1);
    let host = &site[0];
    host.shell(SETUP);
    host.shell(&format!(
        "set -e; head -c 1M /dev/urandom >/srv/random
        for vm in ours theirs; do peerage guest create pve-1/$vm --disk one:{disk}G --memory 64M; done
        for file in /mnt/one/images/*/disk0.qcow2; do
            seq -f 'write -s /srv/random %gM 1M' {last} | qemu-io -t unsafe $file >/dev/null
        done
        for vm in ours theirs; do virsh start $vm --paused; done",
        last = disk * 1024 - 1
    ));

    let speed = |script: String| {
        host.shell("sync");
        let begun = Instant::now();
        host.shell(&script);
        disk as f64 * 1024.0 / begun.elapsed().as_secs_f64()
    };
    let samples = Vec::from_iter(["two", "one"].iter().cycle().take(runs).map(|storage| {
        let ours = speed(format!("peerage guest set ours --move-disk disk0={storage}"));
        let theirs = speed(format!("to={storage}; {BLOCKCOPY}"));
        [ours, theirs, ours / theirs]
    }));
    let cells = [0, 1, 2].map(|column| {
        format_median_range(&Vec::from_iter(samples.iter().map(|run| run[column])), "")
    });
    println!("| peerage, MiB/s | virsh, MiB/s | Ratio |\n| ---: | ---: | ---: |");
    println!("| {} |", cells.join(" | "));
}
