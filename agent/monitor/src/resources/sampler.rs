//! Measures this host. Everything here blocks, but reads only `/proc`, `/sys` and `/etc`.

use std::fs;
use std::path::Path;
use std::time::Instant;

use peerage_api::monitor::resources::System;
use peerage_helper::storage::disks::physical_disks;
use peerage_monitor_proto::resources::procfs::{ProcFiles, Reading};
use peerage_monitor_proto::resources::{Figures, FileSystem};

use super::file_systems::FileSystems;

/// The state of the host at one time.
#[derive(Debug)]
pub struct Measurement {
    /// When it was taken, in seconds since the Unix epoch.
    pub time_s: u64,
    /// The figures, with rates since an earlier measurement.
    pub figures: Figures,
    /// The local file systems, sorted by mount point.
    pub file_systems: Vec<FileSystem>,
    /// The mount points of those that are read-only.
    pub(super) read_only: Vec<String>,
    /// The mount points of the file systems that could not be measured.
    pub(super) unresponsive: Vec<String>,
    pub(super) at: Instant,
    reading: Reading,
}

impl Measurement {
    pub(super) fn take(time_s: u64, earlier: Option<&Self>, file_systems: FileSystems) -> Self {
        let files = ProcFiles {
            stat: read("/proc/stat"),
            loadavg: read("/proc/loadavg"),
            meminfo: read("/proc/meminfo"),
            arcstats: peerage_node::membership::node_meta::host::read_arc_statistics(),
            net_dev: read("/proc/net/dev"),
            diskstats: read("/proc/diskstats"),
            pressure: ["cpu", "memory", "io"].map(|name| read(&format!("/proc/pressure/{name}"))),
        };
        let reading =
            Reading::parse(&files, &physical_interfaces(&files.net_dev), &physical_disks());
        let at = Instant::now();
        let mut measurement = Self {
            time_s,
            figures: Figures::default(),
            file_systems: file_systems.measured,
            read_only: file_systems.read_only,
            unresponsive: file_systems.unresponsive,
            at,
            reading,
        };
        measurement.figures = measurement.figures_since(earlier.unwrap_or(&measurement));
        measurement
    }

    /// Returns when the host started, in seconds since the Unix epoch.
    pub fn boot_s(&self) -> Option<u64> {
        self.reading.boot_s
    }

    pub(super) fn figures_since(&self, earlier: &Self) -> Figures {
        self.reading.since(&earlier.reading, self.at.saturating_duration_since(earlier.at))
    }
}

/// Returns the interfaces that have a device. A container has none, so its `eth0` counts.
fn physical_interfaces(net_dev: &str) -> Vec<String> {
    let names = net_dev.lines().filter_map(|line| Some(line.split_once(':')?.0.trim().to_owned()));
    let (physical, mut others): (Vec<_>, Vec<_>) =
        names.partition(|name| Path::new(&format!("/sys/class/net/{name}/device")).exists());
    others
        .retain(|name| (name.starts_with("eth") || name.starts_with("en")) && !name.contains('.'));
    if physical.is_empty() { others } else { physical }
}

/// Reads the operating system, the kernel and the processor.
pub(super) fn system() -> System {
    let os_release = read("/etc/os-release") + &read("/usr/lib/os-release");
    let cpuinfo = read("/proc/cpuinfo");
    System {
        os: first_field(&os_release, &["PRETTY_NAME", "NAME"], '='),
        kernel: rustix::system::uname().release().to_string_lossy().into_owned(),
        processor: first_field(&cpuinfo, &["model name", "Model", "Hardware", "cpu"], ':'),
        booted: None,
    }
}

pub(super) fn read(path: &str) -> String {
    fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
}

/// Returns the unquoted value of the first of `names` that `text` has a line for.
fn first_field(text: &str, names: &[&str], separator: char) -> String {
    let fields = text.lines().filter_map(|line| line.split_once(separator));
    let field = names.iter().find_map(|name| fields.clone().find(|(key, _)| key.trim() == *name));
    field.map(|(_, value)| value.trim().trim_matches(['"', '\'']).to_owned()).unwrap_or_default()
}
