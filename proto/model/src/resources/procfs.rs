//! Parses the files below `/proc` that describe a host's load. See proc(5), and the kernel's
//! `Documentation/admin-guide/iostats.rst` and `Documentation/accounting/psi.rst`.

use std::collections::BTreeMap;
use std::time::Duration;

use super::figures::{Figure, Figures};

/// The unit of `/proc/diskstats`, whatever the sector size of the disk.
const SECTOR_BYTES: u64 = 512;

/// File systems that are on local devices. Others are left out, because `statvfs` on a dead network
/// mount blocks.
const LOCAL_TYPES: [&str; 15] = [
    "bcachefs", "btrfs", "exfat", "ext2", "ext3", "ext4", "f2fs", "jfs", "ntfs3", "overlay",
    "reiserfs", "tmpfs", "ubifs", "vfat", "xfs",
];

/// Directories whose mounts belong to the kernel or to containers.
const IGNORED_DIRECTORIES: [&str; 9] = [
    "/dev/",
    "/proc/",
    "/run/",
    "/snap/",
    "/sys/",
    "/var/lib/containers/storage/",
    "/var/lib/docker/containers/",
    "/var/lib/kubelet/pods/",
    "/var/lib/incus/shmounts/",
];

/// The contents of the files. One that cannot be read is empty.
#[derive(Debug, Default)]
pub struct ProcFiles {
    /// `/proc/stat`.
    pub stat: String,
    /// `/proc/loadavg`.
    pub loadavg: String,
    /// `/proc/meminfo`.
    pub meminfo: String,
    /// `/proc/spl/kstat/zfs/arcstats`.
    pub arcstats: String,
    /// `/proc/net/dev`.
    pub net_dev: String,
    /// `/proc/diskstats`.
    pub diskstats: String,
    /// `/proc/pressure/cpu`, `memory` and `io`.
    pub pressure: [String; 3],
}

/// One reading of a host. Rates come from the difference between two.
#[derive(Debug, Clone, Default)]
pub struct Reading {
    /// The figures that need no earlier reading.
    gauges: Figures,
    /// Ticks of all CPUs: busy, waiting for IO, and in total.
    ticks: Option<[u64; 3]>,
    /// Microseconds of stalls on CPU, memory and IO.
    stalls: [Option<u64>; 3],
    /// Bytes received and sent, by interface.
    traffic: BTreeMap<String, [u64; 2]>,
    /// Bytes read and written, by disk.
    disk_io: BTreeMap<String, [u64; 2]>,
    /// When the host started, in seconds since the Unix epoch.
    pub boot_s: Option<u64>,
}

impl Reading {
    /// Parses the files. Traffic and IO count only for the given interfaces and disks, because
    /// bridges, bonds, partitions and RAID devices repeat what passes through those.
    pub fn parse(files: &ProcFiles, interfaces: &[String], disks: &[String]) -> Self {
        let mut gauges = parse_memory(&files.meminfo, &files.arcstats);
        gauges[Figure::Load] = files.loadavg.split(' ').next().and_then(|load| load.parse().ok());
        let cpus = files
            .stat
            .lines()
            .filter(|line| line.starts_with("cpu") && !line.starts_with("cpu "))
            .count();
        gauges[Figure::Cpus] = (cpus > 0).then_some(cpus as f64);
        // The time of guests, in the columns after these eight, is already part of `user` and `nice`.
        let ticks = numbers_after(&files.stat, "cpu ").filter(|it| it.len() >= 8).map(|ticks| {
            let total = ticks[..8].iter().fold(0u64, |sum, it| sum.saturating_add(*it));
            [total.saturating_sub(ticks[3]).saturating_sub(ticks[4]), ticks[4], total]
        });
        let traffic = files.net_dev.lines().filter_map(|line| {
            let (name, counters) = line
                .split_once(':')
                .filter(|(name, _)| interfaces.iter().any(|it| it == name.trim()))?;
            let counters = numbers(counters);
            Some((name.trim().to_owned(), [*counters.first()?, *counters.get(8)?]))
        });
        let disk_io = files.diskstats.lines().filter_map(|line| {
            let words = Vec::from_iter(line.split_ascii_whitespace());
            let name = words.get(2).filter(|name| disks.iter().any(|it| it == *name))?;
            let bytes = |at: usize| words.get(at)?.parse::<u64>().ok()?.checked_mul(SECTOR_BYTES);
            Some(((*name).to_owned(), [bytes(5)?, bytes(9)?]))
        });
        let stall = |text: &String| {
            text.lines()
                .find(|line| line.starts_with("some "))?
                .rsplit_once("total=")?
                .1
                .parse()
                .ok()
        };
        Self {
            gauges,
            ticks,
            stalls: files.pressure.each_ref().map(stall),
            traffic: traffic.collect(),
            disk_io: disk_io.collect(),
            boot_s: numbers_after(&files.stat, "btime ").and_then(|it| it.first().copied()),
        }
    }

    /// Returns the figures for the time since an `earlier` reading.
    pub fn since(&self, earlier: &Self, elapsed: Duration) -> Figures {
        let (mut figures, seconds) = (self.gauges, elapsed.as_secs_f64());
        if elapsed.is_zero() {
            return figures;
        }
        if let Some((now, before)) =
            self.ticks.zip(earlier.ticks).filter(|(now, before)| now[2] > before[2])
        {
            // The kernel's count of IO wait can decrease.
            let share = |at: usize| {
                (now[at].saturating_sub(before[at]) as f64 / (now[2] - before[2]) as f64).min(1.0)
            };
            (figures[Figure::Cpu], figures[Figure::IoWait]) = (Some(share(0)), Some(share(1)));
        }
        for (at, figure) in [Figure::CpuPressure, Figure::MemoryPressure, Figure::IoPressure]
            .into_iter()
            .enumerate()
        {
            let stalled = self.stalls[at]
                .zip(earlier.stalls[at])
                .map(|(now, before)| now.saturating_sub(before));
            figures[figure] = stalled.map(|micros| (micros as f64 / 1e6 / seconds).min(1.0));
        }
        // A device that is new, or whose counters were reset, adds nothing.
        let rate =
            |now: &BTreeMap<String, [u64; 2]>, before: &BTreeMap<String, [u64; 2]>, at: usize| {
                let bytes =
                    now.iter().filter_map(|(name, it)| it[at].checked_sub(before.get(name)?[at]));
                (!now.is_empty()).then(|| bytes.fold(0.0, |sum, it| sum + it as f64) / seconds)
            };
        [figures[Figure::NetIn], figures[Figure::NetOut]] =
            [0, 1].map(|at| rate(&self.traffic, &earlier.traffic, at));
        [figures[Figure::DiskRead], figures[Figure::DiskWrite]] =
            [0, 1].map(|at| rate(&self.disk_io, &earlier.disk_io, at));
        figures
    }
}

/// Returns the figures of memory and swap. The kernel does not count the ZFS ARC as available,
/// although it shrinks on demand, so it is subtracted from the memory in use.
pub fn parse_memory(meminfo: &str, arcstats: &str) -> Figures {
    let bytes = |key: &str| Some(*numbers_after(meminfo, key)?.first()? as f64 * 1024.0);
    let used = |total: &str, free: &str| Some((bytes(total)? - bytes(free)?).max(0.0));
    let mut figures = Figures::default();
    figures[Figure::Arc] = numbers_after(arcstats, "size ").and_then(|it| Some(*it.get(1)? as f64));
    figures[Figure::MemoryUsed] = used("MemTotal:", "MemAvailable:")
        .map(|it| (it - figures[Figure::Arc].unwrap_or(0.0)).max(0.0));
    figures[Figure::MemoryTotal] = bytes("MemTotal:");
    (figures[Figure::SwapUsed], figures[Figure::SwapTotal]) =
        (used("SwapTotal:", "SwapFree:"), bytes("SwapTotal:"));
    figures
}

fn numbers(text: &str) -> Vec<u64> {
    text.split_ascii_whitespace().map_while(|word| word.parse().ok()).collect()
}

fn numbers_after(text: &str, key: &str) -> Option<Vec<u64>> {
    text.lines().find_map(|line| line.strip_prefix(key)).map(numbers)
}

/// A mounted local file system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    /// Where it is mounted.
    pub path: String,
    /// Its type.
    pub type_name: String,
    /// Its device, or its ZFS dataset.
    pub device: String,
}

/// Returns the local file systems in `/proc/self/mountinfo`, each once, sorted by path. The datasets
/// of a ZFS pool share their free space, so a pool counts as one.
pub fn local_mounts(mountinfo: &str) -> Vec<Mount> {
    let mut visible = BTreeMap::new();
    for (head, tail) in mountinfo.lines().filter_map(|line| line.split_once(" - ")) {
        let (head, tail) = (Vec::from_iter(head.split(' ')), Vec::from_iter(tail.split(' ')));
        // A later mount on the same path hides the earlier one.
        if let ([_, _, number, root, path, ..], [type_name, device, ..]) = (&head[..], &tail[..]) {
            visible.insert(unescape(path), (*number, *root, *type_name, unescape(device)));
        }
    }
    let mut candidates =
        Vec::from_iter(visible.iter().filter(|(path, (_, root, type_name, _))| {
            let is_ignored =
                IGNORED_DIRECTORIES.iter().any(|it| format!("{path}/").starts_with(it))
                    && !path.starts_with("/run/media/");
            // The sandbox of the agent hides directories with parts of a tmpfs.
            let is_cover =
                *type_name == "tmpfs" && *root != "/" && !root.contains("systemd-private");
            let is_local = LOCAL_TYPES.contains(type_name) || *type_name == "zfs";
            is_local && !is_ignored && !is_cover && (*type_name != "overlay" || *path == "/")
        }));
    // Of the paths of one file system, the shortest that shows all of it is its name.
    candidates.sort_by_key(|(path, (_, root, ..))| (*path != "/", *root != "/", path.len()));
    let mut by_device = BTreeMap::new();
    for (path, (number, _, type_name, device)) in candidates {
        let key =
            if *type_name == "zfs" { device.split('/').next().unwrap_or_default() } else { number };
        by_device.entry(key).or_insert_with(|| Mount {
            path: path.clone(),
            type_name: (*type_name).to_owned(),
            device: device.clone(),
        });
    }
    let mut mounts = Vec::from_iter(by_device.into_values());
    mounts.sort_by(|a, b| a.path.cmp(&b.path));
    mounts
}

/// Returns one mount of each dataset of a ZFS pool.
pub fn dataset_mounts(mountinfo: &str, pool: &str) -> Vec<Mount> {
    let mount = |line: &str| {
        let (head, tail) = line.split_once(" - zfs ")?;
        let (path, device) = (unescape(head.split(' ').nth(4)?), unescape(tail.split(' ').next()?));
        let is_wanted = device.split('/').next() == Some(pool) && !device.contains('@');
        is_wanted.then(|| (device.clone(), Mount { path, type_name: "zfs".to_owned(), device }))
    };
    BTreeMap::from_iter(mountinfo.lines().filter_map(mount)).into_values().collect()
}

fn unescape(text: &str) -> String {
    text.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(n: u64) -> Reading {
        let files = ProcFiles {
            stat: format!(
                "cpu  {} 0 {} {} {} 0 0 0 {} 0\ncpu0 1\ncpu1 1\nbtime 1700000000\n",
                20 * n,
                5 * n,
                65 * n,
                10 * n,
                20 * n
            ),
            loadavg: "0.52 0.4 0.3 1/200 77\n".into(),
            meminfo:
                "MemTotal: 8000 kB\nMemAvailable: 2000 kB\nSwapTotal: 100 kB\nSwapFree: 75 kB\n"
                    .into(),
            arcstats:
                "name type data\nsize                            4    4096000\nhdr_size 4 1\n"
                    .into(),
            net_dev: ["eno1", "vmbr0"]
                .map(|name| {
                    format!("  {name}:{} 1 0 0 0 0 0 0 {} 1 0 0 0 0 0 0\n", 1000 * n, 300 * n)
                })
                .concat(),
            diskstats: ["sda", "sda1"]
                .map(|name| format!("   8 0 {name} 1 0 {} 0 1 0 {} 0 0 0 0\n", 4 * n, 8 * n))
                .concat(),
            pressure: [
                format!("some avg10=0.00 total={}\nfull avg10=0.00 total=0\n", 500_000 * n),
                String::new(),
                String::new(),
            ],
        };
        Reading::parse(&files, &["eno1".into()], &["sda".into()])
    }

    #[test]
    fn rates_count_physical_devices_and_memory_excludes_the_arc() {
        let figures = reading(3).since(&reading(1), Duration::from_secs(4));
        let named =
            Figure::ALL.iter().filter_map(|it| Some(format!("{}={}", it.as_str(), figures[*it]?)));
        assert_eq!(
            Vec::from_iter(named).join(" "),
            "cpu=0.25 iowait=0.1 cpus=2 load=0.52 cpu_pressure=0.25 memory_used=2048000 memory_total=8192000 \
             arc=4096000 swap_used=25600 swap_total=102400 net_in=500 net_out=150 disk_read=1024 disk_write=2048"
        );
        assert_eq!(reading(1).boot_s, Some(1_700_000_000));
    }

    #[test]
    fn reset_counters_and_missing_files_give_no_false_rates() {
        let figures = reading(1).since(&reading(3), Duration::from_secs(1));
        assert_eq!((figures[Figure::Cpu], figures[Figure::NetIn]), (None, Some(0.0)));
        let empty = Reading::parse(&ProcFiles::default(), &[], &[]);
        assert_eq!(empty.since(&empty, Duration::from_secs(1)), Figures::default());
    }

    #[test]
    fn each_local_file_system_is_listed_once() {
        let mountinfo = "\
            1 0 8:1 / / ro shared:1 - ext4 /dev/sda1 rw\n\
            2 1 8:1 /var/lib/peerage /var/lib/peerage rw - ext4 /dev/sda1 rw\n\
            3 1 8:2 /sub /b rw - xfs /dev/sda2 rw\n\
            4 1 8:2 / /srv/my\\040data rw - xfs /dev/sda2 rw\n\
            5 1 0:40 / /mnt/nas rw - nfs4 nas:/vm rw\n\
            6 1 0:41 / /tank rw - zfs tank rw\n\
            7 6 0:42 / /tank/vm rw - zfs tank/vm rw\n\
            8 1 0:20 / /run rw - tmpfs tmpfs rw\n\
            9 1 0:20 /systemd/inaccessible/dir /home ro - tmpfs tmpfs rw\n\
            10 1 8:3 / /covered rw - ext4 /dev/sda3 rw\n\
            11 10 0:43 / /covered rw - cifs //nas/x rw\n\
            12 1 0:44 / /var/lib/docker/overlay2/x/merged rw - overlay overlay rw\n";
        assert_eq!(
            Vec::from_iter(local_mounts(mountinfo).into_iter().map(|it| it.path)),
            ["/", "/srv/my data", "/tank"]
        );
    }

    #[test]
    fn datasets_of_a_pool_are_listed_once_without_snapshots() {
        let mounts = [
            ("/tank", "tank"),
            ("/a", "tank/a"),
            ("/bind", "tank/a"),
            ("/s", "tank/a@1"),
            ("/x", "tank2"),
        ];
        let mountinfo = mounts
            .map(|(path, dataset)| format!("1 1 0:1 / {path} rw - zfs {dataset} rw\n"))
            .concat();
        assert_eq!(
            Vec::from_iter(dataset_mounts(&mountinfo, "tank").into_iter().map(|it| it.device)),
            ["tank", "tank/a"]
        );
    }
}
