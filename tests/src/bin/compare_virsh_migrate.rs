//! Compares a live migration with `virsh migrate --tls`.
//!
//! Two equal VMs take turns between two systemd hosts. Both sides are timed by the same events of
//! QEMU, whose timestamps come from one clock.

use std::fs;
use std::time::Instant;

use clap::Parser;
use peerage_tests::bench::arguments::min_integer_parser;
use peerage_tests::bench::qemu_tls::install_certificates;
use peerage_tests::bench::stats::quantile;
use peerage_tests::clients::terminal::TerminalSession;
use peerage_tests::hosts::{Host, HostKit, Site, counter_guest_disk};
use peerage_tests::process::cpu_seconds;
use peerage_tests::wait::{LATER, until};

/// libvirt's own migration needs root on the other host's libvirt, and different host UUIDs.
const HOST_SETUP: &str = "peerage helper allow storage network consoles vms migration --yes
    systemctl stop libvirtd.service
    printf '%s\n' 'auth_tcp = \"none\"' 'host_uuid_source = \"machine-id\"' >>/etc/libvirt/libvirtd.conf
    systemctl start libvirtd-tcp.socket libvirtd.service
    systemd-run -q sh -c 'exec virsh qemu-monitor-event --loop >>/srv/events'";

const CLUSTER_SETUP: &str =
    "peerage network add zone type=simple; peerage network add lan type=vnet zone=zone
    peerage storage add local type=dir path=/mnt/local content=images
    peerage storage add san type=dir path=/mnt/san content=images shared=true";

/// Takes the VM `theirs` away from peerage.
const RELEASE: &str = "virsh dumpxml theirs | grep -v '<uuid>' >/srv/theirs.xml
    peerage guest remove pve-1/theirs --keep-disks --yes; virsh define /srv/theirs.xml
    virsh detach-disk theirs vdz --config; virsh start theirs";

/// Makes peerage fall back to QUIC.
const REJECT_TCP: &str = "nft 'add table inet bench
    add chain inet bench input { type filter hook input priority 0; }
    add rule inet bench input tcp dport 4747 reject with tcp reset'";

/// Prints the processor time of a whole host, in microseconds, under cgroup v1 or v2.
const HOST_CPU: &str = "cd /sys/fs/cgroup; [ -e cpu.stat ] || cd unified
    awk '$1 == \"usage_usec\" { print $2 }' cpu.stat";

/// The figures that both programs have, with their number of decimals.
const ROWS: [(&str, usize); 4] = [
    ("Throughput, MiB/s", 0),
    ("Downtime, ms", 0),
    ("Whole command, ms", 0),
    ("CPU of both hosts, s/GiB", 1),
];

/// The figures of one migration.
#[derive(Debug)]
struct Sample {
    /// One for each of [`ROWS`].
    figures: [f64; 4],
    cpu_per_gibibyte: CpuSeconds,
}

/// Processor time, summed over both hosts.
#[derive(Debug, Default)]
struct CpuSeconds {
    hosts: f64,
    agents: f64,
    main_threads: f64,
}

impl CpuSeconds {
    fn read(hosts: [&Host; 2]) -> Self {
        let mut total = Self::default();
        for host in hosts {
            let pid = host.agent_pid();
            let schedstat =
                fs::read_to_string(format!("/proc/{pid}/task/{pid}/schedstat")).unwrap();
            let nanoseconds: f64 = schedstat.split(' ').next().unwrap().parse().unwrap();
            total.main_threads += nanoseconds / 1e9;
            total.agents += cpu_seconds(pid);
            total.hosts += host.shell(HOST_CPU).parse::<f64>().unwrap() / 1e6;
        }
        total
    }

    fn per_gibibyte_since(&self, earlier: &Self, mebibytes: f64) -> Self {
        let gibibytes = mebibytes / 1024.0;
        Self {
            hosts: (self.hosts - earlier.hosts) / gibibytes,
            agents: (self.agents - earlier.agents) / gibibytes,
            main_threads: (self.main_threads - earlier.main_threads) / gibibytes,
        }
    }
}

/// Compare a live migration with that of libvirt over TLS. Needs root, PEERAGE_DEB and
/// PEERAGE_ENGINES_IMAGE.
#[derive(Debug, Parser)]
struct CompareArgs {
    /// Number of runs
    #[arg(long, default_value = "7", value_parser = min_integer_parser(1))]
    runs: usize,
    /// The memory that the guest has written to, in MiB
    #[arg(long, default_value = "1024", value_parser = clap::value_parser!(u32).range(2..=2048))]
    memory: u32,
    /// The data on a local disk that is copied too, in MiB; without it the disk is shared
    #[arg(long)]
    disk: Option<u32>,
    /// Close peerage's TCP port, so that its data goes over QUIC
    #[arg(long)]
    quic: bool,
}

fn main() {
    let args = CompareArgs::parse();
    let kit = HostKit::with_engines().expect("this machine can boot hosts");
    let site = Site::with_shared_dir(&kit, 2, "/mnt/san");
    install_certificates(&site);
    site.for_each_parallel(|host| drop(host.shell(HOST_SETUP)));
    if args.quic {
        site.for_each_parallel(|host| drop(host.shell(REJECT_TCP)));
    }
    create_vms(&site[0], &args);
    let mebibytes = f64::from(args.memory + args.disk.unwrap_or(0));
    let run = |number: usize| {
        let (source, target) = (&site[number % 2], &site[1 - number % 2]);
        let ours = format!("peerage guest migrate {}/ours {}", source.name(), target.name());
        let theirs = virsh_command(source, target, args.disk.is_some());
        let ours = measure(source, target, &ours, mebibytes);
        let theirs = measure(source, target, &theirs, mebibytes);
        eprintln!("{:.1?} and {:.1?}", ours.figures, theirs.figures);
        (ours, theirs)
    };
    // The first run fills the caches.
    let runs = Vec::from_iter((0..=args.runs).map(run)).split_off(1);

    println!("| | peerage | virsh | Ratio |\n| --- | ---: | ---: | ---: |");
    for (row, (label, digits)) in ROWS.into_iter().enumerate() {
        let ours = runs.iter().map(|(ours, _)| ours.figures[row]);
        let theirs = runs.iter().map(|(_, theirs)| theirs.figures[row]);
        let ratios = ours.clone().zip(theirs.clone()).map(|(ours, theirs)| ours / theirs);
        let cells = [summarize(ours, digits), summarize(theirs, digits), summarize(ratios, 2)];
        println!("| {label} | {} |", cells.join(" | "));
    }
    let agents = runs.iter().map(|(ours, _)| ours.cpu_per_gibibyte.agents);
    println!("| of that, the agents | {} | | |", summarize(agents, 2));
    let main_threads = runs.iter().map(|(ours, _)| ours.cpu_per_gibibyte.main_threads);
    println!("| of that, their main threads | {} | | |", summarize(main_threads, 2));
    for kind in ["suspect", "down"] {
        let events = site.iter().flat_map(Host::events);
        println!("{kind}: {} times", events.filter(|it| it["kind"] == kind).count());
    }
}

/// Formats the median and the range.
fn summarize(samples: impl Iterator<Item = f64>, digits: usize) -> String {
    let samples = Vec::from_iter(samples);
    let [median, min, max] = [0.5, 0.0, 1.0].map(|share| quantile(&samples, share));
    format!("{median:.digits$} ({min:.digits$} to {max:.digits$})")
}

fn create_vms(host: &Host, &CompareArgs { memory, disk, .. }: &CompareArgs) {
    let (storage, data) = (if disk.is_some() { "local" } else { "san" }, disk.unwrap_or(0));
    fs::write(host.path("/srv/counter.raw"), counter_guest_disk(memory - 1)).unwrap();
    host.shell(&format!(
        "{CLUSTER_SETUP}; head -c {data}M /dev/urandom >>/srv/counter.raw; peerage image add {storage} /srv/counter.raw
        for name in ours theirs; do
            peerage guest create pve-1/$name --image {storage}/counter.raw --disk {storage}:{}M --memory {memory}M --net lan
        done
        virsh start ours; {RELEASE}",
        data + 4
    ));
    for name in ["ours", "theirs"] {
        let mut serial = TerminalSession::spawn(host.command(&["virsh", "console", name]));
        let answers = || serial.type_text("?").shows_within("=", std::time::Duration::from_secs(1));
        until("the guest has booted", LATER, answers, |it| *it);
        serial.type_text("f+").expect("=0001;");
    }
}

/// Returns the command for libvirt's own migration, for which it creates the target's disk.
fn virsh_command(source: &Host, target: &Host, copies_disk: bool) -> String {
    let address = target.shell("ip -4 -br address show eth0 | sed -E 's/.* ([0-9.]+)\\/.*/\\1/'");
    if copies_disk {
        let disk = source.shell("virsh domblklist theirs | awk '$1 == \"vda\" { print $2 }'");
        let size = source.shell("virsh domblkinfo theirs vda | awk '/Capacity/ { print $2 }'");
        target.shell(&format!(
            "mkdir -p $(dirname {disk}); qemu-img create -f qcow2 {disk} {size}; chown libvirt-qemu {disk}"
        ));
    }
    // libvirt takes a directory on ext4 for one that is not shared.
    let disks = if copies_disk { "--copy-storage-all --migrate-disks vda" } else { "--unsafe" };
    format!(
        "virsh migrate --live --auto-converge --persistent --undefinesource {disks} --tls \
         --tls-destination peer theirs qemu+tcp://{address}/system tcp://{address}"
    )
}

/// Runs a migration. Its throughput is from the first byte to the last.
fn measure(source: &Host, target: &Host, command: &str, mebibytes: f64) -> Sample {
    [source, target].iter().for_each(|host| drop(host.shell(": >/srv/events; sync")));
    let cpu_before = CpuSeconds::read([source, target]);
    let begun = Instant::now();
    source.shell(command);
    let elapsed = begun.elapsed().as_secs_f64();
    let cpu = CpuSeconds::read([source, target]).per_gibibyte_since(&cpu_before, mebibytes);

    // A line is "event NAME at SECONDS for domain NAME: DETAILS".
    let time = |host: &Host, texts: &[&str]| {
        let find = || {
            let events = fs::read_to_string(host.path("/srv/events")).unwrap();
            let line = events.lines().find(|line| texts.iter().any(|it| line.contains(it)))?;
            line.split(' ').nth(3)?.parse::<f64>().ok()
        };
        until(texts[0], LATER, find, Option::is_some).unwrap()
    };
    let start = time(source, &["event MIGRATION ", "event JOB_STATUS_CHANGE "]);
    let end = time(source, &["\"status\":\"completed\""]);
    let downtime = time(target, &["event RESUME "]) - time(source, &["event STOP "]);
    let figures = [mebibytes / (end - start), downtime * 1e3, elapsed * 1e3, cpu.hosts];
    Sample { figures, cpu_per_gibibyte: cpu }
}
