//! Parses the files below `/proc` that describe a host's load. See proc(5), and the kernel's
//! `Documentation/admin-guide/iostats.rst` and `Documentation/accounting/psi.rst`.

use std::collections::BTreeMap;
use std::time::Duration;

use super::figures::{Figure, Figures};

/// The unit of `/proc/diskstats`, whatever the sector size of the disk.
const SECTOR_BYTES: u64 = 512;

/// The columns of `/proc/diskstats`.
const DISK_NAME_COLUMN: usize = 2;
const SECTORS_READ_COLUMN: usize = 5;
const SECTORS_WRITTEN_COLUMN: usize = 9;

/// The columns of `/proc/net/dev`, after the interface's name.
const BYTES_RECEIVED_COLUMN: usize = 0;
const BYTES_SENT_COLUMN: usize = 8;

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
    ticks: Option<CpuTicks>,
    /// Microseconds of stalls on CPU, memory and IO.
    stalls: [Option<u64>; 3],
    /// Bytes received and sent, by interface.
    traffic: BTreeMap<String, [u64; 2]>,
    /// Bytes read and written, by disk.
    disk_io: BTreeMap<String, [u64; 2]>,
    /// When the host started, in seconds since the Unix epoch.
    pub boot_s: Option<u64>,
}

/// The time that all CPUs have spent.
#[derive(Debug, Clone, Copy)]
struct CpuTicks {
    busy: u64,
    io_wait: u64,
    total: u64,
}

impl CpuTicks {
    fn parse(stat: &str) -> Option<Self> {
        // The time of guests, in the columns after these eight, is already part of `user` and `nice`.
        let columns @ [_, _, _, idle, io_wait, ..] =
            *numbers_after(stat, "cpu ")?.first_chunk::<8>()?;
        let total = columns.into_iter().fold(0, u64::saturating_add);
        Some(Self { busy: total.saturating_sub(idle).saturating_sub(io_wait), io_wait, total })
    }
}

impl Reading {
    /// Parses the files. Traffic and IO count only for the given interfaces and disks, because
    /// bridges, bonds, partitions and RAID devices repeat what passes through those.
    pub fn parse(files: &ProcFiles, interfaces: &[String], disks: &[String]) -> Self {
        let mut gauges = parse_memory(&files.meminfo, &files.arcstats);
        gauges[Figure::Load] = files.loadavg.split(' ').next().and_then(|load| load.parse().ok());
        let lines = files.stat.lines();
        let cpus =
            lines.filter(|line| line.starts_with("cpu") && !line.starts_with("cpu ")).count();
        gauges[Figure::Cpus] = (cpus > 0).then_some(cpus as f64);
        let traffic = files.net_dev.lines().filter_map(|line| {
            let (name, counters) = line
                .split_once(':')
                .filter(|(name, _)| interfaces.iter().any(|interface| interface == name.trim()))?;
            let counters = numbers(counters);
            let received = *counters.get(BYTES_RECEIVED_COLUMN)?;
            let sent = *counters.get(BYTES_SENT_COLUMN)?;
            Some((name.trim().to_owned(), [received, sent]))
        });
        let disk_io = files.diskstats.lines().filter_map(|line| {
            let words = Vec::from_iter(line.split_ascii_whitespace());
            let name = words
                .get(DISK_NAME_COLUMN)
                .filter(|name| disks.iter().any(|disk| disk == *name))?;
            let read = sectors_as_bytes(&words, SECTORS_READ_COLUMN)?;
            let written = sectors_as_bytes(&words, SECTORS_WRITTEN_COLUMN)?;
            Some(((*name).to_owned(), [read, written]))
        });
        Self {
            gauges,
            ticks: CpuTicks::parse(&files.stat),
            stalls: files.pressure.each_ref().map(|text| parse_stall(text)),
            traffic: traffic.collect(),
            disk_io: disk_io.collect(),
            boot_s: numbers_after(&files.stat, "btime ")
                .and_then(|numbers| numbers.first().copied()),
        }
    }

    /// Returns the figures for the time since an `earlier` reading.
    pub fn since(&self, earlier: &Self, elapsed: Duration) -> Figures {
        let mut figures = self.gauges;
        let seconds = elapsed.as_secs_f64();
        if elapsed.is_zero() {
            return figures;
        }
        if let (Some(now), Some(before)) = (self.ticks, earlier.ticks)
            && now.total > before.total
        {
            let total = (now.total - before.total) as f64;
            // The kernel's count of IO wait can decrease.
            let busy = now.busy.saturating_sub(before.busy) as f64;
            let io_wait = now.io_wait.saturating_sub(before.io_wait) as f64;
            figures[Figure::Cpu] = Some((busy / total).min(1.0));
            figures[Figure::IoWait] = Some((io_wait / total).min(1.0));
        }
        let pressures = [Figure::CpuPressure, Figure::MemoryPressure, Figure::IoPressure];
        for (index, figure) in pressures.into_iter().enumerate() {
            let stalls = self.stalls[index].zip(earlier.stalls[index]);
            let micros = stalls.map(|(now, before)| now.saturating_sub(before));
            figures[figure] = micros.map(|micros| (micros as f64 / 1e6 / seconds).min(1.0));
        }
        figures[Figure::NetIn] = rate(&self.traffic, &earlier.traffic, 0, seconds);
        figures[Figure::NetOut] = rate(&self.traffic, &earlier.traffic, 1, seconds);
        figures[Figure::DiskRead] = rate(&self.disk_io, &earlier.disk_io, 0, seconds);
        figures[Figure::DiskWrite] = rate(&self.disk_io, &earlier.disk_io, 1, seconds);
        figures
    }
}

/// Returns the bytes per second of one of the two counters, summed over all devices. A device that
/// is new, or whose counters were reset, adds nothing.
fn rate(
    now: &BTreeMap<String, [u64; 2]>,
    before: &BTreeMap<String, [u64; 2]>,
    column: usize,
    seconds: f64,
) -> Option<f64> {
    let bytes = now
        .iter()
        .filter_map(|(name, counters)| counters[column].checked_sub(before.get(name)?[column]));
    (!now.is_empty()).then(|| bytes.fold(0.0, |sum, count| sum + count as f64) / seconds)
}

/// Returns the microseconds during which some task was stalled.
fn parse_stall(text: &str) -> Option<u64> {
    text.lines().find(|line| line.starts_with("some "))?.rsplit_once("total=")?.1.parse().ok()
}

fn sectors_as_bytes(words: &[&str], column: usize) -> Option<u64> {
    words.get(column)?.parse::<u64>().ok()?.checked_mul(SECTOR_BYTES)
}

/// Returns the figures of memory and swap. The kernel does not count the ZFS ARC as available,
/// although it shrinks on demand, so it is subtracted from the memory in use.
pub fn parse_memory(meminfo: &str, arcstats: &str) -> Figures {
    let mut figures = Figures::default();
    // A line of `arcstats` has a name, the number of a type, and the value.
    figures[Figure::Arc] =
        numbers_after(arcstats, "size ").and_then(|numbers| Some(*numbers.get(1)? as f64));
    figures[Figure::MemoryUsed] = used_bytes(meminfo, "MemTotal:", "MemAvailable:")
        .map(|bytes| (bytes - figures[Figure::Arc].unwrap_or(0.0)).max(0.0));
    figures[Figure::MemoryTotal] = meminfo_bytes(meminfo, "MemTotal:");
    figures[Figure::SwapUsed] = used_bytes(meminfo, "SwapTotal:", "SwapFree:");
    figures[Figure::SwapTotal] = meminfo_bytes(meminfo, "SwapTotal:");
    figures
}

fn used_bytes(meminfo: &str, total: &str, free: &str) -> Option<f64> {
    Some((meminfo_bytes(meminfo, total)? - meminfo_bytes(meminfo, free)?).max(0.0))
}

fn meminfo_bytes(meminfo: &str, key: &str) -> Option<f64> {
    Some(*numbers_after(meminfo, key)?.first()? as f64 * 1024.0)
}

fn numbers(text: &str) -> Vec<u64> {
    text.split_ascii_whitespace().map_while(|word| word.parse().ok()).collect()
}

fn numbers_after(text: &str, key: &str) -> Option<Vec<u64>> {
    text.lines().find_map(|line| line.strip_prefix(key)).map(numbers)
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
        let named = Figure::ALL
            .iter()
            .filter_map(|figure| Some(format!("{}={}", figure.as_str(), figures[*figure]?)));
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
}
