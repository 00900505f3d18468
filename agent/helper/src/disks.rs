//! Finds the host's disks and file systems, and checks the health of disks and ZFS pools.

use std::fs;
use std::path::Path;
use std::thread;

use peerage_model::resources::disks::{Disk, DiskReport, parse_zpool_list};
use tokio::process::Command;

use super::exec::PATH;
pub use super::file_systems::file_system_usage;
use super::file_systems::measure_hidden;
use super::program::{capture, is_installed, require_installed, run};

/// How many disks are checked at the same time.
const CONCURRENT_CHECKS: usize = 16;

/// Returns the kernel's names of the disks that have a device, such as `sda`, sorted.
pub fn physical_disks() -> Vec<String> {
    let entries = fs::read_dir("/sys/block").into_iter().flatten().flatten();
    let names = entries
        .filter(|entry| entry.path().join("device").exists())
        .filter_map(|entry| entry.file_name().into_string().ok());
    // Optical and floppy drives, and the hidden paths of a multipath NVMe disk such as `nvme0c0n1`.
    let is_ignored = |name: &String| {
        name.starts_with("sr")
            || name.starts_with("fd")
            || (name.starts_with("nvme") && name.contains('c'))
    };
    let mut names = Vec::from_iter(names.filter(|name| !is_ignored(name)));
    names.sort_by(|a, b| (a.len(), a).cmp(&(b.len(), b)));
    names
}

/// Checks all disks and imported pools. It only reads.
pub(super) fn check() -> DiskReport {
    let mut report =
        DiskReport { unchecked: require_installed("smartctl").err(), ..DiskReport::default() };
    for names in physical_disks().chunks(CONCURRENT_CHECKS).filter(|_| is_installed("smartctl")) {
        thread::scope(|scope| {
            let checks =
                Vec::from_iter(names.iter().map(|name| scope.spawn(move || check_disk(name))));
            report.disks.extend(checks.into_iter().flat_map(|check| check.join()));
        });
    }
    // Without the device, zpool would load the kernel module.
    if Path::new("/dev/zfs").exists() && is_installed("zpool") {
        match run("zpool list -H -p -o name,allocated,size,health") {
            Ok(text) => report.pools = parse_zpool_list(&text),
            Err(why) => report.unchecked = Some(why),
        }
    }
    // zpool counts parity and reserved space, so the usable sizes come from the top datasets.
    if !report.pools.is_empty() {
        let sizes = run("zfs list -H -p -d 0 -o name,used,available").unwrap_or_default();
        for pool in &mut report.pools {
            let row = sizes.lines().find_map(|line| {
                line.strip_prefix(&pool.name)?.strip_prefix('\t')?.split_once('\t')
            });
            let sizes = row.and_then(|(used, available)| {
                used.parse::<u64>().ok().zip(available.parse::<u64>().ok())
            });
            pool.usage = sizes.map(|(used, available)| (used, used + available));
        }
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    report.hidden_file_systems =
        runtime.map(|it| it.block_on(measure_hidden())).unwrap_or_default();
    report
}

/// The exit status of smartctl is a bit mask of findings, so only its output is used.
fn check_disk(name: &str) -> Disk {
    let device = format!("/dev/{name}");
    let mut command = Command::new("smartctl");
    command.args(["--json", "--nocheck=standby", "--info", "--health", "--attributes", &device]);
    command.env_clear().env("PATH", PATH);
    let output = capture(command, "");
    Disk::from_smartctl(
        &device,
        &output.ok().and_then(|it| serde_json::from_slice(&it.stdout).ok()).unwrap_or_default(),
    )
}
