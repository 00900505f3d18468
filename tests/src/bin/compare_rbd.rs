//! Times snapshots and linked clones on RBD with little and with much data, and compares a backup
//! from RBD with `qemu-img convert`.

use std::fs;
use std::time::Instant;

use clap::Parser;
use peerage_tests::bench::arguments::min_integer_parser;
use peerage_tests::bench::stats::quantile;
use peerage_tests::hosts::{Host, HostKit, Site};

/// The VMs, and the MiB of data on their disks of 2 GiB.
const VMS: [(&str, u32); 2] = [("small", 200), ("large", 2048)];

/// Ceph keeps its default delay for changes of its maps, on which a snapshot waits.
const SETUP: &str =
    "CEPH_PROPOSE_INTERVAL=1 systemd-run --quiet --scope bash /srv/ceph.sh 127.0.0.1 bluestore
    peerage helper allow storage vms backups --yes
    peerage storage add san type=dir path=/mnt/san content=backup --wait all
    peerage storage add rbd type=rbd pool=vms monhost=127.0.0.1 username=vms content=images \
        keyring=- --wait all </srv/ceph/vms.key
    head -c 4M /dev/urandom >/srv/random";

/// Time snapshots, linked clones and backups on RBD. Needs root, PEERAGE_DEB and PEERAGE_CEPH_IMAGE.
#[derive(Debug, Parser)]
struct CompareArgs {
    /// Number of runs
    #[arg(long, default_value = "7", value_parser = min_integer_parser(1))]
    runs: usize,
}

fn main() {
    let CompareArgs { runs } = CompareArgs::parse();
    let kit = HostKit::with_ceph().expect("this machine can boot hosts");
    let site = Site::with_shared_dir(&kit, 1, "/mnt/san");
    let host = &site[0];
    fs::write(host.path("/srv/ceph.sh"), include_str!("../../vm/ceph.sh")).unwrap();
    host.shell(SETUP);
    for (vm, mebibytes) in VMS {
        create(host, vm, mebibytes);
    }

    println!("| VM | peerage, MiB/s | qemu-img, MiB/s | Ratio |\n| --- | ---: | ---: | ---: |");
    let convert = format!(
        "ceph-admin qemu-img convert -T none -t writeback -O qcow2 {} /mnt/san/copy.qcow2",
        source(host, "large")
    );
    for (state, script) in [("Stopped", "true"), ("Running", "virsh start large")] {
        host.shell(script);
        print_row(state, runs, 0, || {
            ["peerage guest backup large", &convert].map(|command| {
                2048.0 / seconds(host, command, "rm -rf /mnt/san/dump/* /mnt/san/copy.qcow2")
            })
        });
    }

    println!("\n| Operation | 2 GiB, s | 200 MiB, s | Ratio |\n| --- | ---: | ---: | ---: |");
    let time_both = |command: &str, undo: &str| {
        ["large", "small"]
            .map(|vm| seconds(host, &command.replace("VM", vm), &undo.replace("VM", vm)))
    };
    host.shell("virsh start small");
    print_row("Snapshot of a running VM", runs, 2, || {
        time_both("peerage guest snapshot add VM one", "peerage guest snapshot remove VM one --yes")
    });
    for (vm, _) in VMS {
        host.shell(&format!("peerage guest kill {vm}; peerage guest set {vm} --template true"));
    }
    print_row("Linked clone", runs, 2, || {
        time_both("peerage guest clone VM copy --linked", "peerage guest remove copy --yes")
    });
}

fn create(host: &Host, vm: &str, mebibytes: u32) {
    host.shell(&format!("peerage guest create pve-1/{vm} --disk rbd:2G --memory 64M --net none"));
    host.shell(&format!(
        "seq -f 'write -s /srv/random %gM 4M' 0 4 {last} | ceph-admin qemu-io -f raw {source} >/dev/null",
        last = mebibytes - 4,
        source = source(host, vm)
    ));
}

/// Returns the name by which QEMU's tools open a VM's disk.
fn source(host: &Host, vm: &str) -> String {
    format!("rbd:vms/vm-{}-disk0", host.shell(&format!("virsh domuuid {vm}")).trim())
}

/// Returns how long a command takes. The script `undo` follows it.
fn seconds(host: &Host, command: &str, undo: &str) -> f64 {
    let begun = Instant::now();
    host.shell(command);
    let elapsed = begun.elapsed();
    host.shell(&format!("{undo}; sync"));
    elapsed.as_secs_f64()
}

/// Prints the median and the range of two measurements, and of their ratio.
fn print_row(name: &str, runs: usize, digits: usize, measure: impl Fn() -> [f64; 2]) {
    let pairs: Vec<[f64; 2]> = (0..runs).map(|_| measure()).collect();
    let cell = |digits: usize, value: fn(&[f64; 2]) -> f64| {
        let samples: Vec<f64> = pairs.iter().map(value).collect();
        let [median, min, max] = [0.5, 0.0, 1.0].map(|share| quantile(&samples, share));
        format!("{median:.digits$} ({min:.digits$} to {max:.digits$})")
    };
    let first = cell(digits, |pair| pair[0]);
    let second = cell(digits, |pair| pair[1]);
    let ratio = cell(2, |pair| pair[0] / pair[1]);
    println!("| {name} | {first} | {second} | {ratio} |");
}
