//! Measures replication, beside `qemu-img convert` over NBD with TLS for the first copy, and
//! `virsh migrate --copy-storage-all` for a migration.
//!
//! The VMs have no OS, and their disks are full of random data. QEMU's monitor writes for the guest.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;
use std::{fs, thread};

use clap::{Parser, ValueEnum};
use peerage_tests::ProcessOutput;
use peerage_tests::bench::arguments::min_integer_parser;
use peerage_tests::bench::qemu_tls::install_certificates;
use peerage_tests::bench::stats::format_median_range;
use peerage_tests::hosts::{Host, HostKit, Site};
use peerage_tests::wait::{LATER, POLL, until};
use serde_json::Value;

const ADDRESSES: [&str; 2] = ["10.77.0.1", "10.77.0.2"];
const TLS_OBJECT: &str = "--object tls-creds-x509,id=tls,dir=/etc/pki/qemu";
const DEVICE: &str = "/machine/peripheral/virtio-disk0/virtio-backend";
const CLUSTER_BYTES: usize = 64 << 10;

/// The writes of one sample of the latency. The smallest disk has as many dirty clusters.
const LATENCY_WRITES: usize = 160;

/// How long the round lasts during which the latency is measured, in seconds.
const SLOW_ROUND_S: usize = 20;

/// libvirt's own migration needs root on the other host's libvirt, and different host UUIDs.
const HOST_SETUP: &str = "peerage helper allow storage network vms migration --yes
    systemctl stop libvirtd.service
    printf '%s\n' 'auth_tcp = \"none\"' 'host_uuid_source = \"machine-id\"' >>/etc/libvirt/libvirtd.conf
    systemctl start libvirtd-tcp.socket libvirtd.service";

/// Takes the VM `theirs` away from peerage.
const RELEASE: &str = "virsh dumpxml theirs | grep -v '<uuid>' >/srv/theirs.xml
    peerage guest remove pve-1/theirs --keep-disks --yes; virsh define /srv/theirs.xml
    virsh start theirs";

/// Prints the peak resident memory of each worker, in KiB.
const WORKER_MEMORY: &str = "for pid in $(pgrep -f '^/usr/bin/peerage @vm-worker'); do
        grep -s VmHWM /proc/$pid/status || true
    done";

/// The next policy's interval. Each differs, which starts a round, and is so long that no other follows.
static EVERY_S: AtomicU32 = AtomicU32::new(7200);

/// Compare replication with qemu-img and virsh. Needs root, PEERAGE_DEB, PEERAGE_ENGINES_IMAGE, and
/// free space for four times the disk.
#[derive(Debug, Parser)]
struct CompareArgs {
    /// Number of runs
    #[arg(long, default_value = "5", value_parser = min_integer_parser(1))]
    runs: usize,
    /// The data on the disk, in GiB
    #[arg(long, value_name = "GIB", default_value = "4", value_parser = min_integer_parser(1))]
    disk: usize,
    /// The parts to run
    #[arg(long, value_delimiter = ',', default_value = "copy,rounds,migration,memory,latency")]
    only: Vec<Part>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Part {
    /// The first copy, beside qemu-img over NBD with TLS
    Copy,
    /// A round after 1 % of the disk has changed, and an idle round
    Rounds,
    /// A live migration to a current replica, beside virsh
    Migration,
    /// The peak memory for the disk, and for one of a tenth of its size
    Memory,
    /// The guest's write latency without replication, between rounds, and during one
    Latency,
}

/// Two hosts. Between two parts, the VM `ours` is stopped on the first, and is not replicated.
struct Bench {
    site: Site,
    runs: usize,
    mebibytes: usize,
}

fn main() {
    let CompareArgs { runs, disk, only } = CompareArgs::parse();
    let kit = HostKit::with_engines().expect("this machine can boot hosts");
    let site = Site::with_cluster(&kit, 2);
    install_certificates(&site);
    site.for_each_parallel(|host| drop(host.shell(HOST_SETUP)));
    site[0].shell("peerage storage add local type=dir path=/mnt/local content=images --wait all");

    let bench = Bench { site, runs, mebibytes: disk * 1024 };
    bench.create_vm("ours", bench.mebibytes);
    for part in only {
        match part {
            Part::Copy => bench.compare_first_copy(),
            Part::Rounds => bench.measure_rounds(),
            Part::Migration => bench.compare_migration(),
            Part::Memory => bench.measure_memory(),
            Part::Latency => bench.measure_latency(),
        }
    }
}

impl Bench {
    fn compare_first_copy(&self) {
        let source = &self.site[0];
        let image = image(source, "ours");
        let drop_cache = format!("sync; dd if={image} iflag=nocache count=0");
        let mut ours = Vec::new();
        let mut theirs = Vec::new();
        for _ in 0..self.runs {
            source.shell(&drop_cache);
            ours.push(round_seconds(&replicate(source, "ours", "pve-2")));
            self.stop_replication("ours");
            source.shell(&drop_cache);
            theirs.push(self.time_convert(&image));
        }
        print_comparison("First copy", "qemu-img", &ours, &theirs);
    }

    /// Returns the seconds for a copy that reads with direct I/O, and ends synced.
    fn time_convert(&self, image: &str) -> f64 {
        let address = ADDRESSES[0];
        // qemu-nbd ends with its first client.
        self.site[0].shell(&format!(
            "qemu-nbd --fork --read-only --cache none --format qcow2 --bind {address} \
             {TLS_OBJECT},endpoint=server --tls-creds tls {image}"
        ));
        let convert = format!(
            "qemu-img convert {TLS_OBJECT},endpoint=client -t writeback -O qcow2 --image-opts \
             driver=nbd,server.type=inet,server.host={address},server.port=10809,\
             tls-creds=tls,tls-hostname=peer /mnt/local/copy.qcow2"
        );
        let seconds = run_timed(&self.site[1], &convert);
        self.site[1].shell("rm /mnt/local/copy.qcow2");
        seconds
    }

    fn measure_rounds(&self) {
        let source = &self.site[0];
        source.shell("peerage guest start ours");
        replicate(source, "ours", "pve-2");

        let mut overheads = Vec::new();
        let mut busy = Vec::new();
        let mut idle = Vec::new();
        for _ in 0..self.runs {
            let dirty_bytes = self.change_one_percent() as f64;
            let round = replicate(source, "ours", "pve-2");
            let overhead = round["sent"].as_f64().unwrap() / dirty_bytes;
            assert!(overhead >= 1.0, "the round has missed changes: {round}");
            overheads.push(overhead);
            busy.push(round_seconds(&round));
            idle.push(round_seconds(&replicate(source, "ours", "pve-2")));
        }

        println!("\n| Round | |\n| --- | ---: |");
        println!("| After 1 % has changed | {} |", format_median_range(&busy, "s"));
        println!("| Bytes sent for each dirty byte | {} |", format_median_range(&overheads, ""));
        println!("| Idle | {} |", format_median_range(&idle, "s"));
        self.stop_replication("ours");
        source.shell("peerage guest kill ours");
    }

    /// Each run migrates both VMs there and back.
    fn compare_migration(&self) {
        self.create_vm("theirs", self.mebibytes);
        let image = image(&self.site[0], "theirs");
        self.site[0].shell(&format!("{RELEASE}; peerage guest start ours"));

        let mut ours = Vec::new();
        let mut theirs = Vec::new();
        for number in 0..2 * self.runs {
            let source = &self.site[number % 2];
            let target = &self.site[1 - number % 2];
            let address = ADDRESSES[1 - number % 2];
            let guest = format!("{}/ours", source.name());
            replicate(source, &guest, target.name());
            ours.push(run_timed(
                source,
                &format!("peerage guest migrate {guest} {}", target.name()),
            ));
            // The reversed replication must not run beside virsh.
            replicate(target, &format!("{}/ours", target.name()), source.name());

            target.shell(&format!(
                "mkdir -p $(dirname {image}); qemu-img create -f qcow2 {image} {}M
                chown libvirt-qemu {image}",
                self.mebibytes
            ));
            let migrate = format!(
                "virsh migrate --live --persistent --undefinesource --copy-storage-all \
                 --migrate-disks vda --tls --tls-destination peer theirs \
                 qemu+tcp://{address}/system tcp://{address}"
            );
            theirs.push(run_timed(source, &migrate));
            source.shell(&format!("rm {image}"));
        }

        print_comparison("Live migration", "virsh", &ours, &theirs);
        self.stop_replication("ours");
        self.site[0].shell(&format!(
            "peerage guest kill ours; virsh destroy theirs; virsh undefine theirs; rm {image}"
        ));
    }

    fn measure_memory(&self) {
        let small = self.mebibytes / 10;
        self.create_vm("small", small);
        println!("\n| Data, MiB | Sender, MiB | Receiver, MiB |\n| ---: | ---: | ---: |");
        for (vm, mebibytes) in [("small", small), ("ours", self.mebibytes)] {
            let [sender, receiver] = self.peak_memory_of_first_copy(vm);
            println!("| {mebibytes} | {sender} | {receiver} |");
            self.stop_replication(vm);
        }
    }

    /// Returns the peak resident memory of each host's largest worker, in MiB.
    fn peak_memory_of_first_copy(&self, vm: &str) -> [u64; 2] {
        let source = &self.site[0];
        let mut peaks = [0; 2];
        thread::scope(|scope| {
            let copy = scope.spawn(|| replicate(source, vm, "pve-2"));
            while !copy.is_finished() {
                for (peak, host) in peaks.iter_mut().zip(self.site.iter()) {
                    let lines = host.shell(WORKER_MEMORY);
                    for kibibytes in lines.split_whitespace().flat_map(str::parse::<u64>) {
                        *peak = u64::max(*peak, kibibytes / 1024);
                    }
                }
                thread::sleep(POLL);
            }
        });
        assert!(!peaks.contains(&0), "a worker was never sampled: {peaks:?}");
        peaks
    }

    fn measure_latency(&self) {
        let source = &self.site[0];
        source.shell("peerage guest start ours");
        let without = Vec::from_iter((0..self.runs).map(|_| write_latency_ms(source)));

        replicate(source, "ours", "pve-2");
        let mut between = Vec::new();
        let mut during = Vec::new();
        for _ in 0..self.runs {
            between.push(write_latency_ms(source));
            let limit = self.change_one_percent() / 1024 / SLOW_ROUND_S;
            source.shell(&format!("peerage guest replicate ours --to pve-2 --bwlimit {limit}K"));
            let progress = || status(source)["progress"].as_u64();
            until("the round sends", LATER, progress, |percent| *percent > Some(0));
            during.push(write_latency_ms(source));
            assert!(progress().is_some(), "the round has ended before the writes");
            replicate(source, "ours", "pve-2");
        }

        println!("\n| Mean latency of a write of 4 KiB | |\n| --- | ---: |");
        println!("| Without replication | {} |", format_median_range(&without, "ms"));
        println!("| Between rounds | {} |", format_median_range(&between, "ms"));
        println!("| During a round | {} |", format_median_range(&during, "ms"));
        self.stop_replication("ours");
        source.shell("peerage guest kill ours");
    }

    fn create_vm(&self, name: &str, mebibytes: usize) {
        let host = &self.site[0];
        host.shell(&format!(
            "peerage guest create pve-1/{name} --disk local:{mebibytes}M --memory 64M --net none"
        ));
        let fill = format!(
            "seq -f 'write -q -s /dev/urandom %.0fM 1M' 0 {} | qemu-io -t none {} >/dev/null",
            mebibytes - 1,
            image(host, name)
        );
        run_timed(host, &fill);
    }

    /// Overwrites every hundredth cluster of the running VM, and returns the dirty bytes.
    fn change_one_percent(&self) -> usize {
        let clusters = (self.mebibytes << 20) / CLUSTER_BYTES / 100;
        write_clusters(&self.site[0], "write -q -s /dev/urandom", clusters, CLUSTER_BYTES);
        clusters * CLUSTER_BYTES
    }

    fn stop_replication(&self, vm: &str) {
        let uuid = self.site[0].shell(&format!("virsh domuuid {vm}"));
        self.site[0].shell(&format!("peerage guest replicate {vm} --off --yes"));
        let find = format!("sleep 0.2; find /mnt/local -path '*/{uuid}/disk*' || true");
        until("the replica is deleted", LATER, || self.site[1].shell(&find), String::is_empty);
    }
}

fn image(host: &Host, vm: &str) -> String {
    host.shell(&format!("virsh domblklist {vm} | awk '$1 == \"vda\" {{ print $2 }}'"))
}

/// Returns the status of the only replica.
fn status(host: &Host) -> Value {
    host.client().get("replication").unwrap()["guests"][0]["replicas"][0].clone()
}

/// Runs one round without a limit, and returns the replica's status after it.
fn replicate(host: &Host, vm: &str, node: &str) -> Value {
    let every_s = EVERY_S.fetch_add(1, Ordering::Relaxed);
    let options = format!("--to {node} --every {every_s}s --bwlimit 0 --wait");
    run_timed(host, &format!("peerage guest replicate {vm} {options}"));
    until(
        "the source ends the round",
        LATER,
        || status(host),
        |replica| replica["progress"].is_null() && replica["elapsed_ms"].is_u64(),
    )
}

fn round_seconds(status: &Value) -> f64 {
    status["elapsed_ms"].as_f64().unwrap() / 1e3
}

/// Runs a command of qemu-io on the start of every hundredth cluster of the running VM.
fn write_clusters(host: &Host, command: &str, clusters: usize, bytes: usize) {
    let mut script = String::new();
    for cluster in 0..clusters {
        let write = format!("{command} {} {bytes}", cluster * 100 * CLUSTER_BYTES);
        script += &format!("qemu-monitor-command ours --hmp 'qemu-io -d {DEVICE} \"{write}\"'\n");
    }
    fs::write(host.path("/srv/commands"), script).unwrap();
    run_timed(host, "virsh -q </srv/commands >/dev/null");
}

/// Returns the mean latency of some writes, from QEMU's statistics. Only `aio_write` counts in those.
fn write_latency_ms(host: &Host) -> f64 {
    let counter = |name: &str| -> usize {
        let script = format!("virsh domblkstat ours vda | awk '$2 == \"{name}\" {{ print $3 }}'");
        host.shell(&script).parse().unwrap()
    };
    let requests = counter("wr_req") + LATENCY_WRITES;
    let before_ns = counter("wr_total_times");
    write_clusters(host, "aio_write -q -P 7", LATENCY_WRITES, 4096);
    until("the writes complete", LATER, || counter("wr_req"), |count| *count >= requests);
    (counter("wr_total_times") - before_ns) as f64 / 1e6 / LATENCY_WRITES as f64
}

/// Runs a script that may outlast the timeout of [`Host::shell`], and returns its seconds.
fn run_timed(host: &Host, script: &str) -> f64 {
    let begun = Instant::now();
    ProcessOutput::run(&mut host.command(&["sh", "-euc", script]), "").assert_exit(0);
    begun.elapsed().as_secs_f64()
}

/// Prints both times, and their ratio within each run.
fn print_comparison(label: &str, program: &str, ours: &[f64], theirs: &[f64]) {
    let ratios = Vec::from_iter(ours.iter().zip(theirs).map(|(ours, theirs)| ours / theirs));
    let cells = [(ours, "s"), (theirs, "s"), (&ratios[..], "")]
        .map(|(samples, unit)| format_median_range(samples, unit));
    println!("\n| | peerage | {program} | Ratio of the times |\n| --- | ---: | ---: | ---: |");
    println!("| {label} | {} |", cells.join(" | "));
}
