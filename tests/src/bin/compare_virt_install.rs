//! Compares the time from the command to a running domain: a linked clone, and `virt-install --import`.
//!
//! Both create an overlay on the same image, and start a q35 VM with one network card. They take turns
//! on one systemd host, whose image needs the package virtinst.

use std::time::Instant;

use clap::Parser;
use peerage_tests::bench::arguments::min_integer_parser;
use peerage_tests::bench::stats::quantile;
use peerage_tests::hosts::{HostKit, Site};

const SETUP: &str = "set -e; peerage helper allow storage network vms --yes
    peerage storage add local type=dir path=/mnt/local content=images
    peerage network add zone type=simple; peerage network add lan type=vnet zone=zone
    qemu-img create -f qcow2 /srv/base.qcow2 2G; peerage image add local /srv/base.qcow2
    peerage guest create pve-1/base --image local/base.qcow2 --disk 2G --memory 256M --net lan
    peerage guest set pve-1/base --template true";

/// The command that is timed, and the one that cleans up.
const SIDES: [(&str, &str); 2] = [
    ("peerage guest clone pve-1/base vm --linked --start", "peerage guest remove pve-1/vm --yes"),
    (
        "virt-install --import --name vm --osinfo debian11 --memory 256 --vcpus 1 --network bridge=lan \
         --disk /srv/vm.qcow2,size=2,backing_store=/srv/base.qcow2 --graphics vnc,listen=none --noautoconsole",
        "virsh undefine vm --remove-all-storage",
    ),
];

/// Compare the time of a linked clone with that of virt-install. Needs root, PEERAGE_DEB and
/// PEERAGE_ENGINES_IMAGE.
#[derive(Debug, Parser)]
struct CompareArgs {
    /// Number of runs
    #[arg(long, default_value = "9", value_parser = min_integer_parser(1))]
    runs: usize,
}

fn main() {
    let args = CompareArgs::parse();
    let site =
        Site::with_cluster(&HostKit::with_engines().expect("this machine can boot hosts"), 1);
    let host = &site[0];
    host.shell(SETUP);
    let run = |_| {
        let [ours, theirs] = SIDES.map(|(create, remove)| {
            let begun = Instant::now();
            host.shell(create);
            let seconds = begun.elapsed().as_secs_f64();
            assert_eq!(host.shell("virsh domstate vm"), "running");
            host.shell(&format!("virsh destroy vm && {remove}"));
            host.wait_for_guest("libvirt", "vm", |it| it.is_null());
            seconds
        });
        [ours, theirs, ours / theirs]
    };
    // The first run fills the caches.
    let runs = Vec::from_iter((0..=args.runs).map(run)).split_off(1);
    let cells = [0, 1, 2].map(|column| {
        let samples = Vec::from_iter(runs.iter().map(|run| run[column]));
        let [median, min, max] = [0.5, 0.0, 1.0].map(|share| quantile(&samples, share));
        format!("{median:.2} ({min:.2} to {max:.2})")
    });
    println!(
        "| peerage, s | virt-install, s | Ratio |\n| ---: | ---: | ---: |\n| {} |",
        cells.join(" | ")
    );
}
