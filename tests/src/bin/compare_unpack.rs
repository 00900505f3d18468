//! Compares the import of an archive with unpacking it to the same storage.
//!
//! Both find the archive in the page cache, and both end with their output on the disk.

use std::fs;
use std::process::Command;
use std::time::Instant;

use clap::Parser;
use peerage_tests::bench::arguments::min_integer_parser;
use peerage_tests::bench::stats::quantile;
use peerage_tests::hosts::{Host, HostKit, Site};
use peerage_vm::archive::samples;

const SETUP: &str = "peerage helper allow storage vms --yes
    peerage storage add local type=dir path=/mnt/local content=images; mkdir -p /mnt/local/import";
const IMPORT: &str = "peerage guest import --yes --net none";
/// The name of each archive, and the commands that make it and that unpack it.
const ARCHIVES: [[&str; 3]; 5] = [
    ["a.vma", "true", "dd bs=1M status=none if=a.vma of=out"],
    ["a.vma.zst", "zstd -q --rsyncable a.vma", "zstd -qd a.vma.zst -o out"],
    ["a.vma.gz", "gzip -1k a.vma", "gzip -dc a.vma.gz >out"],
    ["a.vma.lzo", "lzop a.vma", "lzop -dc a.vma.lzo >out"],
    [
        "a.ova",
        "qemu-img convert -f raw -O vmdk -o subformat=streamOptimized disk.raw disk.vmdk
        sha256sum --tag disk.vmdk >a.mf; tar -cf a.ova a.ovf a.mf disk.vmdk",
        "qemu-img convert -O qcow2 disk.vmdk out",
    ],
];
/// Samples the workers' peak resident memory until the script exits, and then prints it in KiB.
const SAMPLE_PEAK: &str = "touch /srv/sampling; trap 'rm /srv/sampling; wait' EXIT
    while [ -e /srv/sampling ]; do sleep 0.1
        for pid in $(pgrep -f '^/usr/bin/peerage @vm-worker'); do grep -s VmHWM /proc/$pid/status || true; done
    done | tr -dc '0-9\n' | sort -n | tail -1 &";

/// Compare an import with zstd, gzip, lzop and qemu-img. Needs root, PEERAGE_DEB and PEERAGE_ENGINES_IMAGE.
#[derive(Debug, Parser)]
struct CompareArgs {
    /// Number of runs
    #[arg(long, default_value = "5", value_parser = min_integer_parser(1))]
    runs: usize,
    /// The size of the disk in GiB, which is filled with the files of /usr
    #[arg(long, default_value = "4", value_parser = min_integer_parser(1))]
    disk: usize,
}

fn main() {
    let CompareArgs { runs, disk } = CompareArgs::parse();
    let kit = HostKit::with_engines().expect("this machine can boot hosts");
    let site = Site::with_cluster(&kit, 1);
    let host = &site[0];
    host.shell(SETUP);
    write_sources(host, disk);

    println!(
        "| Archive | Import, MiB/s | Unpacking, MiB/s | Ratio | Memory, MiB |\n| --- | ---: | ---: | ---: | ---: |"
    );
    for [name, pack, unpack] in ARCHIVES {
        run_beside_archives(host, pack);
        let import = format!("{IMPORT} local/{name} a >/dev/null");
        let peak_kib: u64 = host.shell(&format!("{SAMPLE_PEAK} {import}")).parse().unwrap();
        let speed = |work: &dyn Fn()| {
            host.shell("peerage guest remove a --yes || true; rm -f /mnt/local/import/out; sync");
            let begun = Instant::now();
            work();
            disk as f64 * 1024.0 / begun.elapsed().as_secs_f64()
        };

        let mut samples = Vec::new();
        for _ in 0..runs {
            let ours = speed(&|| drop(host.shell(&import)));
            let theirs = speed(&|| run_beside_archives(host, &format!("{unpack}; sync out")));
            samples.push([ours, theirs, ours / theirs]);
        }
        let cells = [(0, 0), (1, 0), (2, 2)].map(|(column, digits)| {
            let values: Vec<f64> = samples.iter().map(|run| run[column]).collect();
            let [median, min, max] = [0.5, 0.0, 1.0].map(|share| quantile(&values, share));
            format!("{median:.digits$} ({min:.digits$} to {max:.digits$})")
        });
        println!("| {name} | {} | {} |", cells.join(" | "), peak_kib / 1024);
    }
}

fn write_sources(host: &Host, gibibytes: usize) {
    run_beside_archives(
        host,
        &format!("while tar -cf - /usr 2>/dev/null; do :; done | head -c {gibibytes}G >disk.raw"),
    );
    let directory = host.path("/mnt/local/import");
    let disk = fs::read(directory.join("disk.raw")).unwrap();
    assert_eq!(disk.len(), gibibytes << 30);
    fs::write(directory.join("a.vma"), samples::vma("scsi0: old:disk", &[("scsi0", &disk)]))
        .unwrap();
    let capacity = format!("capacity=\"{}\"", gibibytes << 10);
    fs::write(directory.join("a.ovf"), samples::OVF.replace("capacity=\"1\"", &capacity)).unwrap();
}

/// Runs a script with the programs of this machine.
fn run_beside_archives(host: &Host, script: &str) {
    let status = Command::new("sh")
        .args(["-ec", script])
        .current_dir(host.path("/mnt/local/import"))
        .status();
    assert!(status.unwrap().success(), "{script}");
}
