//! Compares a backup with `qemu-img convert` of the same disk to the same storage.
//!
//! Both read the disk with direct I/O, as its VM does, and both end with their file on the disk.

use std::fs;
use std::time::Instant;

use clap::Parser;
use peerage_tests::bench::arguments::min_integer_parser;
use peerage_tests::bench::stats::quantile;
use peerage_tests::hosts::{Host, HostKit, Site, counter_guest_disk};

const SETUP: &str = "peerage helper allow storage vms backups --yes
    peerage storage add san type=dir path=/mnt/san content=images,backup; peerage image add san /srv/counter.raw";

const BACKUP: &str = "peerage guest backup pve-1/a --json";
const CONVERT: &str = "qemu-img convert -U -T none -t writeback -O qcow2 /mnt/san/images/*/disk0.qcow2 /mnt/san/copy.qcow2";

/// Samples the workers' peak resident memory until the script exits, and then prints it in KiB.
const SAMPLE_PEAK: &str = "touch /srv/sampling; trap 'rm /srv/sampling; wait' EXIT
    while [ -e /srv/sampling ]; do sleep 0.1
        for it in $(pgrep -f '^/usr/bin/peerage @vm-worker'); do grep -s VmHWM /proc/$it/status || true; done
    done | tr -dc '0-9\n' | sort -n | tail -1 &";

/// Compare a backup with qemu-img convert. Needs root, PEERAGE_DEB and PEERAGE_ENGINES_IMAGE.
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
    let site = Site::with_shared_dir(
        &HostKit::with_engines().expect("this machine can boot hosts"),
        1,
        "/mnt/san",
    );
    let host = &site[0];
    fs::write(host.path("/srv/counter.raw"), counter_guest_disk(2)).unwrap();
    host.shell(&format!("{SETUP}; peerage guest create pve-1/a --image san/counter.raw --disk san:{disk}G --memory 64M"));
    for mebibytes in [disk * 128, disk * 1024] {
        write(host, (1..mebibytes).map(|it| format!("write -s /srv/random {it}M 1M")));
        println!(
            "the worker's memory with {mebibytes} MiB: {} KiB",
            host.shell(&format!("{SAMPLE_PEAK} {BACKUP} --full >/dev/null"))
        );
    }

    // A hundredth of the disk, as whole clusters and as pages that each dirty a cluster.
    let size = |options| {
        host.shell(&format!("{BACKUP} {options}")).parse::<serde_json::Value>().unwrap()["size"]
            .as_f64()
            .unwrap()
    };
    let full = size("--full");
    for kibibytes in [64, 4] {
        write(
            host,
            (1024..disk << 20)
                .step_by(kibibytes * 100)
                .map(|it| format!("write {it}k {kibibytes}k")),
        );
        println!(
            "an increment after scattered writes of {kibibytes} KiB: {:.4} of the full backup",
            size("") / full
        );
    }

    println!("| VM | peerage, MiB/s | qemu-img, MiB/s | Ratio |\n| --- | ---: | ---: | ---: |");
    for (state, script) in [("Stopped", "true"), ("Running", "virsh start a")] {
        host.shell(script);
        let speed = |command| {
            host.shell("rm -rf /mnt/san/dump/* /mnt/san/copy.qcow2; sync");
            let begun = Instant::now();
            host.shell(command);
            disk as f64 * 1024.0 / begun.elapsed().as_secs_f64()
        };
        let samples = Vec::from_iter(
            (0..runs)
                .map(|_| [BACKUP, CONVERT].map(speed))
                .map(|[ours, theirs]| [ours, theirs, ours / theirs]),
        );
        let cells = [(0, 0), (1, 0), (2, 2)].map(|(column, digits)| {
            let samples = Vec::from_iter(samples.iter().map(|run| run[column]));
            let [median, min, max] = [0.5, 0.0, 1.0].map(|share| quantile(&samples, share));
            format!("{median:.digits$} ({min:.digits$} to {max:.digits$})")
        });
        println!("| {state} | {} |", cells.join(" | "));
    }
}

/// Runs commands of qemu-io on the disk of the stopped VM.
fn write(host: &Host, commands: impl Iterator<Item = String>) {
    fs::write(host.path("/srv/commands"), Vec::from_iter(commands).join("\n")).unwrap();
    host.shell("head -c 1M /dev/urandom >/srv/random; qemu-io -t unsafe /mnt/san/images/*/disk0.qcow2 </srv/commands >/dev/null; sync");
}
