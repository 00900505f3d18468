//! Compares the time from the command to a running container with the engine's own `launch`, and
//! measures the worker's memory for a small and a large archive.
//!
//! Both sides unpack the same tarball of Debian 12 into the same storage pool, and start a container
//! with one network card. They take turns on one systemd host.

use std::process::Command;
use std::time::Instant;

use clap::Parser;
use peerage_tests::bench::arguments::min_integer_parser;
use peerage_tests::bench::stats::quantile;
use peerage_tests::hosts::{Host, HostKit, Site};

/// The engine's own client.
const CLIENT: &str = "HOME=/root $(command -v incus || echo lxc) --quiet";

const SETUP: &str = "peerage helper allow storage network containers backups --yes
    peerage storage add local type=dir path=/mnt/local content=images,backup
    peerage network add zone type=simple; peerage network add lan type=vnet zone=zone
    cd /srv; printf 'architecture: x86_64\\ncreation_date: 1\\n' >metadata.yaml; tar -cf meta.tar metadata.yaml
    peerage image add local debian.tar.gz
    peerage guest create pve-1/first --container --image local/debian.tar.gz --net lan";

const CREATE: &str = "peerage guest create pve-1/box --container --net lan --start --image";
const REMOVE: &str = "peerage guest kill box; peerage guest remove box --yes";

/// Compare the creation of a container with `launch`. Needs root, PEERAGE_DEB, and the variables of
/// `.ci/fixtures images` and `.ci/fixtures container-images`.
#[derive(Debug, Parser)]
struct CompareArgs {
    /// Number of runs
    #[arg(long, default_value = "9", value_parser = min_integer_parser(1))]
    runs: usize,
}

fn main() {
    let args = CompareArgs::parse();
    println!("| Engine | peerage, s | launch, s | Ratio |\n| --- | ---: | ---: | ---: |");
    let mut memory_rows = Vec::new();
    for (engine, kit) in [("LXD", HostKit::with_lxd()), ("Incus", HostKit::with_incus())] {
        let mut site = Site::powered_off(&kit.expect("this machine can boot hosts"), 1);
        site.share_dir("/mnt/local");
        site.power_on();
        site.form_cluster();
        let host = &site[0];
        add_image(host);
        println!("| {engine} | {} |", compare_times(host, args.runs));
        memory_rows = measure_memory(host);
    }
    println!(
        "\n| Peak of the worker, MiB | create | backup | restore |\n| --- | ---: | ---: | ---: |"
    );
    println!("{}", memory_rows.join("\n"));
}

/// The LXD of the test hosts has no zstd, so both sides get gzip.
fn add_image(host: &Host) {
    let roots = std::env::var("PEERAGE_CONTAINER_ROOTS").expect("its fixture is prepared");
    let script = r#"zstd -dc "$0/debian-12.tar.zst" | gzip >"$1""#;
    let output = host.path("/srv/debian.tar.gz");
    assert!(
        Command::new("sh").args(["-ec", script, &roots]).arg(output).status().unwrap().success()
    );
    host.shell(SETUP);
    host.shell(&format!("{CLIENT} image import /srv/meta.tar /srv/debian.tar.gz --alias debian"));
}

fn compare_times(host: &Host, runs: usize) -> String {
    let pool = host.shell(&format!("{CLIENT} storage list -f csv | cut -d, -f1"));
    let ours = format!("{CREATE} local/debian.tar.gz");
    let theirs = format!(
        "{CLIENT} launch debian box --storage {pool} --network lan -c security.idmap.isolated=true \
         -c limits.memory=512MiB -c limits.cpu=1 </dev/null"
    );
    // `sync` keeps one side from paying for the other's writes.
    let time = |create: &str, remove: &str| {
        let begun = Instant::now();
        host.shell(create);
        let seconds = begun.elapsed().as_secs_f64();
        assert!(
            host.shell(&format!("{CLIENT} list --all-projects -f csv -c s")).contains("RUNNING")
        );
        host.shell(&format!("{remove}; sync"));
        seconds
    };

    let mut columns = [const { Vec::new() }; 3];
    for _ in 0..=runs {
        let own = time(&ours, REMOVE);
        let other = time(&theirs, &format!("{CLIENT} delete --force box"));
        for (column, value) in columns.iter_mut().zip([own, other, own / other]) {
            column.push(value);
        }
    }
    // The first run fills the caches.
    let cells = columns.map(|column| {
        let [median, min, max] = [0.5, 0.0, 1.0].map(|share| quantile(&column[1..], share));
        format!("{median:.2} ({min:.2} to {max:.2})")
    });
    cells.join(" | ")
}

/// Returns a row for the image, and one for the image with eight more copies of its files.
fn measure_memory(host: &Host) -> Vec<String> {
    host.shell(
        "cd /mnt/local; mkdir large; tar -C large -xf /srv/debian.tar.gz
        for copy in $(seq 8); do mkdir large/srv/$copy; tar -C large/srv/$copy -xf /srv/debian.tar.gz; done",
    );
    host.shell("cd /mnt/local; tar -C large -cf template/cache/large.tar .; rm -r large");
    host.shell("gzip -1 /mnt/local/template/cache/large.tar");
    let peak_mib = |command: &str| {
        let script = format!(
            "{command} >/dev/null & command=$!
            while kill -0 $command 2>/dev/null; do
                for pid in $(pgrep -f '^/usr/bin/peerage @vm-worker'); do grep -s VmHWM /proc/$pid/status || true; done
                sleep 0.02
            done | awk '$2 > peak {{ peak = $2 }} END {{ printf \"%.1f\", peak / 1024 }}'; wait $command"
        );
        host.run(&["bash", "-ec", &script]).assert_exit(0).stdout
    };

    let mut rows = Vec::new();
    for name in ["debian", "large"] {
        let size = host.shell(&format!("gzip -dc /mnt/local/template/cache/{name}.tar.gz | wc -c"));
        let create = peak_mib(&format!("{CREATE} local/{name}.tar.gz"));
        host.shell("peerage guest kill box");
        let backup = peak_mib("peerage guest backup box --storage local");
        let restore = peak_mib("peerage guest restore local/box --in-place --yes");
        host.shell("peerage guest remove box --yes; rm -r /mnt/local/dump/*");
        let megabytes = size.parse::<u64>().unwrap() / 1_000_000;
        rows.push(format!("| {megabytes} MB of files | {create} | {backup} | {restore} |"));
    }
    rows
}
