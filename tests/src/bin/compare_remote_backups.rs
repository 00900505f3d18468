//! Compares backups that leave their host with the programs that they replace: `qemu-img convert`
//! over NBD with TLS for another node, and plain restic for an off-site storage.
//!
//! The VMs are stopped, and their disks are full of random data. Plain restic reads the VM's disk
//! image. The second host runs the REST server, and each upload gets an empty repository there.

use std::time::Instant;
use std::{fs, thread};

use clap::{Parser, ValueEnum};
use peerage_tests::bench::arguments::min_integer_parser;
use peerage_tests::bench::qemu_tls::install_certificates;
use peerage_tests::bench::stats::format_median_range;
use peerage_tests::hosts::{Host, HostKit, Site};
use peerage_tests::wait::{LATER, POLL, until};

const SOURCE_ADDRESS: &str = "10.77.0.1";
const TARGET_ADDRESS: &str = "10.77.0.2";
const PASSWORD: &str = "password-of-the-benchmark";
const TLS_OBJECT: &str = "--object tls-creds-x509,id=tls,dir=/etc/pki/qemu";

/// Patterns for `pgrep -f`.
const WORKER: &str = "^/usr/bin/peerage @vm-worker";
const RESTIC: &str = "^restic .*backup";

/// Compare backups to another node with qemu-img, and off-site backups with restic. Needs root,
/// PEERAGE_DEB, PEERAGE_ENGINES_IMAGE and PEERAGE_OFFSITE_TOOLS.
#[derive(Debug, Parser)]
struct CompareArgs {
    /// Number of runs
    #[arg(long, default_value = "5", value_parser = min_integer_parser(1))]
    runs: usize,
    /// The data on the disk, in GiB
    #[arg(long, default_value = "1", value_parser = min_integer_parser(1))]
    disk: usize,
    /// The parts to run
    #[arg(long, value_delimiter = ',', default_value = "node,restic,growth,memory")]
    only: Vec<Part>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Part {
    /// A backup to another node, beside qemu-img over NBD with TLS
    Node,
    /// A backup to a restic storage and a job's copy, beside plain restic
    Restic,
    /// The growth of the repository after 1 % of the disk has changed
    Growth,
    /// The peak memory for the disk, and for one of an eighth of its size
    Memory,
}

/// A stopped VM with one disk.
struct Vm {
    name: &'static str,
    mebibytes: usize,
    image: String,
}

/// The VMs' host, and the host that receives their backups.
struct Bench<'a> {
    source: &'a Host,
    target: &'a Host,
}

fn main() {
    let CompareArgs { runs, disk, only } = CompareArgs::parse();
    let tools = std::env::var("PEERAGE_OFFSITE_TOOLS")
        .expect("PEERAGE_OFFSITE_TOOLS is set, as `.ci/fixtures offsite-tools` prints it");
    let kit = HostKit::with_engines().expect("this machine can boot hosts");
    let site = Site::with_cluster(&kit, 2);
    install_certificates(&site);
    site.for_each_parallel(|host| {
        for program in ["restic", "rclone"] {
            let installed = host.path(&format!("/usr/local/bin/{program}"));
            fs::copy(format!("{tools}/bin/{program}"), installed).unwrap();
        }
        host.shell("peerage helper allow storage network vms backups migration --yes");
    });

    let bench = Bench { source: &site[0], target: &site[1] };
    bench.start_rest_server();
    bench.add_storage("local", "type=dir path=/mnt/local content=images,backup");
    let vm = bench.create_vm("large", disk * 1024);
    for part in only {
        match part {
            Part::Node => bench.compare_with_qemu_img(&vm, runs),
            Part::Restic => bench.compare_with_restic(&vm, runs),
            Part::Growth => bench.measure_growth(&vm),
            Part::Memory => bench.measure_memory(&vm),
        }
    }
}

impl Bench<'_> {
    fn compare_with_qemu_img(&self, vm: &Vm, runs: usize) {
        let mut ours = Vec::new();
        let mut theirs = Vec::new();
        for _ in 0..runs {
            self.reset(vm);
            ours.push(time(|| self.back_up(vm, "--full --storage local --on pve-2")));
            self.reset(vm);
            theirs.push(time(|| self.convert_over_nbd(vm)));
        }
        print_header("qemu-img");
        print_row("Backup to another node", vm, &ours, &theirs);
    }

    fn compare_with_restic(&self, vm: &Vm, runs: usize) {
        let mut backups = Vec::new();
        let mut plain = Vec::new();
        let mut copies = Vec::new();
        for run in 0..runs {
            let storage = format!("direct-{run}");
            backups.push(self.with_restic_storage(&storage, vm, || {
                time(|| self.back_up(vm, &format!("--full --storage {storage}")))
            }));
            plain.push(self.time_plain_restic(&format!("plain-{run}"), vm));
            let storage = format!("copy-{run}");
            copies.push(self.with_restic_storage(&storage, vm, || self.time_copy(&storage, vm)));
        }
        print_header("restic");
        print_row("Backup to a restic storage", vm, &backups, &plain);
        print_row("A job's copy", vm, &copies, &plain);
    }

    fn measure_growth(&self, vm: &Vm) {
        let added = self.with_restic_storage("growth", vm, || {
            self.back_up(vm, "--full --storage growth");
            let before = self.repository_bytes("growth");
            self.change_one_percent(vm);
            self.back_up(vm, "--storage growth");
            self.repository_bytes("growth") - before
        });
        let percent = 100.0 * added as f64 / (vm.mebibytes << 20) as f64;
        println!("\nAfter 1 % has changed, the repository grows by {percent:.2} % of the data.");
    }

    fn measure_memory(&self, large: &Vm) {
        let small = self.create_vm("small", large.mebibytes / 8);
        println!("\n| Data, MiB | Sender, MiB | Receiver, MiB | Uploader, MiB | restic, MiB |");
        println!("| ---: | ---: | ---: | ---: | ---: |");
        for vm in [&small, large] {
            self.reset(vm);
            let [sender, receiver] =
                peak_memory([(self.source, WORKER), (self.target, WORKER)], || {
                    self.back_up(vm, "--full --storage local --on pve-2");
                });
            let storage = format!("memory-{}", vm.name);
            let [uploader, restic] = self.with_restic_storage(&storage, vm, || {
                peak_memory([(self.source, WORKER), (self.source, RESTIC)], || {
                    self.back_up(vm, &format!("--full --storage {storage}"));
                })
            });
            println!("| {} | {sender} | {receiver} | {uploader} | {restic} |", vm.mebibytes);
        }
    }

    fn back_up(&self, vm: &Vm, options: &str) {
        self.source.shell(&format!("peerage guest backup pve-1/{} {options}", vm.name));
    }

    /// Reads the disk with direct I/O, as a backup does, and ends with the copy synced.
    fn convert_over_nbd(&self, vm: &Vm) {
        // qemu-nbd ends with its first client.
        self.source.shell(&format!(
            "qemu-nbd --fork --read-only --cache none --format qcow2 --bind {SOURCE_ADDRESS} \
             {TLS_OBJECT},endpoint=server --tls-creds tls {}",
            vm.image
        ));
        self.target.shell(&format!(
            "qemu-img convert {TLS_OBJECT},endpoint=client -t writeback -O qcow2 --image-opts \
             driver=nbd,server.type=inet,server.host={SOURCE_ADDRESS},server.port=10809,\
             tls-creds=tls,tls-hostname=peer /mnt/local/copy.qcow2"
        ));
    }

    /// Returns the seconds that `restic backup` takes for the disk image.
    fn time_plain_restic(&self, repository: &str, vm: &Vm) -> f64 {
        let url = self.create_repository(repository);
        self.reset(vm);
        let command = format!(
            "RESTIC_PASSWORD={PASSWORD} restic --repo {url} --cache-dir /srv/cache/{repository} \
             backup --quiet {}",
            vm.image
        );
        let seconds = time(|| drop(self.source.shell(&command)));
        self.remove_repository(repository, vm);
        seconds
    }

    /// Runs a job, and returns the seconds from its local backup's manifest to the end of its task.
    fn time_copy(&self, storage: &str, vm: &Vm) -> f64 {
        let earlier_task = self.newest_backup_task();
        self.source.shell(&format!(
            "peerage guest backup-job add {storage} --storage local --copy-to {storage} \
                --target name:{} --schedule 2-29
            peerage guest backup-job run {storage}",
            vm.name
        ));
        let task = until(
            "the job starts",
            LATER,
            || self.newest_backup_task(),
            |task| *task != earlier_task,
        );

        let nanoseconds = self.source.shell(&format!(
            "peerage task follow {} >&2
            echo $(($(date +%s%N) - $(date -r /mnt/local/dump/peerage-vms/*/*/manifest.json +%s%N)))",
            task.unwrap()
        ));
        self.source.shell(&format!("peerage guest backup-job remove {storage} --yes"));
        nanoseconds.parse::<f64>().unwrap() / 1e9
    }

    fn newest_backup_task(&self) -> Option<String> {
        let list = ["task", "list", "--on", "pve-1", "--action", "guest.backup", "--json"];
        let tasks = self.source.cli(&list).assert_exit(0).json();
        tasks[0]["id"].as_str().map(str::to_owned)
    }

    /// Runs `action` with a restic storage whose repository is empty.
    fn with_restic_storage<T>(&self, name: &str, vm: &Vm, action: impl FnOnce() -> T) -> T {
        let url = self.create_repository(name);
        self.add_storage(name, &format!("type=restic repository={url} password={PASSWORD}"));
        self.reset(vm);
        let result = action();
        self.source.shell(&format!("peerage storage remove {name} --yes --wait all"));
        self.remove_repository(name, vm);
        result
    }

    fn add_storage(&self, name: &str, fields: &str) {
        self.source.shell(&format!("peerage storage add {name} {fields}"));
        let status = format!("peerage settings status storage/{name} 2>&1 || true");
        wait_for(self.source, &status, "applied on 2 of 2");
    }

    fn start_rest_server(&self) {
        self.target.shell(&format!(
            "RESTIC_PASSWORD={PASSWORD} restic --repo /srv/restic/empty --no-cache init
            systemd-run -q -E HOME=/root rclone serve restic --addr {TARGET_ADDRESS}:8000 /srv/restic"
        ));
        wait_for(self.target, "ss -ltn sport = 8000", "LISTEN");
    }

    /// Copies the empty repository, and returns the copy's URL. `restic init` would calibrate the
    /// key derivation anew, so that the repositories would differ in the time to open them.
    fn create_repository(&self, name: &str) -> String {
        self.target.shell(&format!("cp -a /srv/restic/empty /srv/restic/{name}"));
        format!("rest:http://{TARGET_ADDRESS}:8000/{name}/")
    }

    /// Removes a repository, after checking that all of the VM's data was uploaded.
    fn remove_repository(&self, name: &str, vm: &Vm) {
        let bytes = self.repository_bytes(name);
        assert!(bytes >= vm.mebibytes << 20, "the repository {name} has only {bytes} bytes");
        self.target.shell(&format!("rm -r /srv/restic/{name}"));
    }

    fn repository_bytes(&self, name: &str) -> usize {
        self.target.shell(&format!("du -sb /srv/restic/{name} | cut -f1")).parse().unwrap()
    }

    fn create_vm(&self, name: &'static str, mebibytes: usize) -> Vm {
        self.source.shell(&format!(
            "peerage guest create pve-1/{name} --disk local:{mebibytes}M --memory 64M --net none"
        ));
        let image = self
            .source
            .shell(&format!("virsh domblklist {name} | awk '$1 == \"vda\" {{ print $2 }}'"));
        self.source.shell(&format!(
            "head -c {mebibytes}M /dev/urandom >/srv/data
            qemu-img convert -n -f raw -O qcow2 /srv/data {image}; rm /srv/data"
        ));
        Vm { name, mebibytes, image }
    }

    /// Overwrites every hundredth cluster of 64 KiB, each with different random data.
    fn change_one_percent(&self, vm: &Vm) {
        let clusters = vm.mebibytes * 16;
        self.source.shell(&format!(
            "mkdir -p /srv/changes; cd /srv/changes
            for cluster in $(seq 1 100 {clusters}); do
                head -c 64k /dev/urandom >$cluster
                echo \"write -s $cluster $((cluster * 64))k 64k\"
            done >commands
            qemu-io -t unsafe {} <commands >/dev/null; sync",
            vm.image
        ));
    }

    /// Deletes the local backups and the copy, and drops the disk image from the page cache.
    fn reset(&self, vm: &Vm) {
        for host in [self.source, self.target] {
            host.shell("rm -rf /mnt/local/dump/* /mnt/local/copy.qcow2; sync");
        }
        self.source.shell(&format!("dd if={} iflag=nocache count=0", vm.image));
    }
}

fn wait_for(host: &Host, script: &str, text: &str) {
    let script = format!("sleep 0.2; {script}");
    until(&script, LATER, || host.shell(&script), |output| output.contains(text));
}

/// Returns the seconds that `action` takes.
fn time(action: impl FnOnce()) -> f64 {
    let begun = Instant::now();
    action();
    begun.elapsed().as_secs_f64()
}

/// Runs `action`, and returns for each host and pattern the peak resident memory of the largest
/// matching process, in MiB.
fn peak_memory(processes: [(&Host, &str); 2], action: impl FnOnce() + Send) -> [u64; 2] {
    let mut peaks = [0; 2];
    thread::scope(|scope| {
        let running = scope.spawn(action);
        while !running.is_finished() {
            for (peak, (host, pattern)) in peaks.iter_mut().zip(processes) {
                let lines = host.shell(&format!(
                    "for pid in $(pgrep -f '{pattern}'); do
                        grep -s VmHWM /proc/$pid/status || true
                    done"
                ));
                for kibibytes in lines.split_whitespace().flat_map(str::parse::<u64>) {
                    *peak = u64::max(*peak, kibibytes / 1024);
                }
            }
            thread::sleep(POLL);
        }
    });
    assert!(!peaks.contains(&0), "a process was never sampled: {peaks:?}");
    peaks
}

fn print_header(program: &str) {
    println!("\n| | peerage, MiB/s | {program}, MiB/s | Ratio |\n| --- | ---: | ---: | ---: |");
}

/// Prints both throughputs, and their ratio within each run. The samples are in seconds.
fn print_row(label: &str, vm: &Vm, ours: &[f64], theirs: &[f64]) {
    let ratios = Vec::from_iter(ours.iter().zip(theirs).map(|(ours, theirs)| theirs / ours));
    let [ours, theirs] = [ours, theirs].map(|samples| {
        let speeds = Vec::from_iter(samples.iter().map(|seconds| vm.mebibytes as f64 / seconds));
        format_median_range(&speeds, "")
    });
    println!("| {label} | {ours} | {theirs} | {} |", format_median_range(&ratios, ""));
}
