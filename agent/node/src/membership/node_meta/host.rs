//! Samples this host's load and memory usage.

use std::time::Duration;

use peerage_monitor_proto::resources::Figure;
use peerage_monitor_proto::resources::procfs::parse_memory;

use super::NodeMetaHandle;

/// The sampling interval. The load is a one-minute average.
pub const SAMPLE_EVERY: Duration = Duration::from_secs(15);

/// A sample of the host's metrics. Unreadable values are `None`.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Sample {
    /// The one-minute load average.
    pub load1: Option<f64>,
    /// How many processors this process may use.
    pub cpus: Option<u32>,
    /// The host's memory, in bytes.
    pub mem_total_bytes: Option<u64>,
    /// The memory that is in use and not readily reclaimable, in bytes.
    pub mem_used_bytes: Option<u64>,
}

/// A function that samples the host. Simulations supply their own.
pub type HostSampler = fn() -> Sample;

impl Sample {
    /// Reads `/proc`.
    pub fn of_this_host() -> Self {
        let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
        let memory = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
        let cpus = std::thread::available_parallelism().ok();
        let used = parse_memory(&memory, &read_arc_statistics())[Figure::MemoryUsed];
        Self {
            cpus: cpus.and_then(|cpus| u32::try_from(cpus.get()).ok()),
            mem_used_bytes: used.map(|bytes| bytes as u64),
            ..Self::parse(&load, &memory)
        }
    }

    fn parse(load: &str, memory: &str) -> Self {
        let total = meminfo_bytes(memory, "MemTotal");
        let available = meminfo_bytes(memory, "MemAvailable");
        Self {
            load1: load.split_ascii_whitespace().next().and_then(|load| load.parse().ok()),
            cpus: None,
            mem_total_bytes: total,
            mem_used_bytes: total.zip(available).map(|(all, free)| all.saturating_sub(free)),
        }
    }
}

fn meminfo_bytes(meminfo: &str, key: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(':'))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

/// Reads the statistics of the ZFS ARC. A container shows those of its host, so it gets none.
pub fn read_arc_statistics() -> String {
    let statistics = std::fs::read_to_string("/proc/spl/kstat/zfs/arcstats");
    statistics
        .ok()
        .filter(|_| !std::path::Path::new("/run/systemd/container").exists())
        .unwrap_or_default()
}

/// Publishes the host's load and memory every [`SAMPLE_EVERY`], until the metadata task ends.
pub async fn publish_samples(node_meta: NodeMetaHandle, sampler: HostSampler) {
    loop {
        let sample = sampler();
        node_meta.update(|own| {
            own.load1 = sample.load1;
            own.cpus = sample.cpus;
            own.mem_total_bytes = sample.mem_total_bytes;
            own.mem_used_bytes = sample.mem_used_bytes;
        });
        tokio::select! {
            () = tokio::time::sleep(SAMPLE_EVERY) => {}
            () = node_meta.wait_ended() => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_files_are_parsed() {
        let sample = Sample::parse(
            "0.42 0.30 0.20 1/100 4711\n",
            "MemTotal:       16384 kB\nMemFree:  1 kB\nMemAvailable:   4096 kB\n",
        );
        assert_eq!(sample.load1, Some(0.42));
        assert_eq!(sample.mem_total_bytes, Some(16 << 20));
        assert_eq!(sample.mem_used_bytes, Some(12 << 20));
        assert_eq!(Sample::parse("", "MemTotal: many kB"), Sample::default());
    }

    #[test]
    fn this_host_has_memory_and_a_processor() {
        let sample = Sample::of_this_host();
        assert!(sample.mem_total_bytes > Some(0));
        assert!(sample.cpus > Some(0));
    }
}
