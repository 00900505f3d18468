//! Finds the host's disks, and checks the health of disks and ZFS pools. Each command has its own
//! timeout, so that one that hangs discards no other result.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use peerage_base::process::Runner;
use peerage_monitor_proto::resources::disks::{Counters, Disk, DiskCheck, Health, Pool};
use peerage_monitor_proto::resources::smart::parse_smartctl;
use peerage_monitor_proto::resources::zfs::{self, SUSPENDED};
use tokio::time::sleep;

pub use super::file_systems::file_system_usage;
use super::file_systems::measure_hidden;
use crate::program::{clean_command, is_installed, require_installed, run_within};

/// How many disks are checked at the same time.
const CONCURRENT_CHECKS: usize = 16;

const SMARTCTL_TIMEOUT: Duration = Duration::from_secs(30);
const SMARTCTL_BYTES_MAX: u64 = 1 << 20;

/// The time for all disks together. It is shorter than the timeout of the subprocess.
const ALL_DISKS_TIMEOUT: Duration = Duration::from_secs(80);

const ZFS_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the kernel's names of the disks that have a device, such as `sda`. Shorter names come
/// first, so that `sdz` precedes `sdaa`.
pub fn physical_disks() -> Vec<String> {
    let entries = fs::read_dir("/sys/block").into_iter().flatten().flatten();
    let names = entries
        .filter(|entry| entry.path().join("device").exists())
        .filter_map(|entry| entry.file_name().into_string().ok());

    let mut names = Vec::from_iter(names.filter(|name| !is_ignored(name)));
    names.sort_by(|a, b| (a.len(), a).cmp(&(b.len(), b)));
    names
}

/// Matches optical and floppy drives, and the hidden paths of a multipath NVMe disk (`nvme0c0n1`).
fn is_ignored(name: &str) -> bool {
    let is_nvme_path = name.starts_with("nvme") && name.contains('c');
    name.starts_with("sr") || name.starts_with("fd") || is_nvme_path
}

/// Returns the state of each imported ZFS pool. Unlike `zpool`, this works while one is suspended.
pub fn pool_states() -> BTreeMap<String, String> {
    let mut states = BTreeMap::new();
    for entry in fs::read_dir("/proc/spl/kstat/zfs").into_iter().flatten().flatten() {
        let Ok(state) = fs::read_to_string(entry.path().join("state")) else { continue };
        let Ok(name) = entry.file_name().into_string() else { continue };
        // The others are being imported or exported.
        if name.starts_with(|c: char| c.is_ascii_alphabetic()) && state.trim() != "TRANSITIONING" {
            states.insert(name, state.trim().to_owned());
        }
    }
    states
}

/// Checks all disks and imported pools. It only reads.
pub(crate) fn check() -> io::Result<DiskCheck> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let ((disks, disks_error), (pools, pools_error), hidden) =
        runtime.block_on(async { tokio::join!(check_disks(), check_pools(), measure_hidden()) });
    let has_all_disks = disks_error.is_none();
    let has_all_pools = pools_error.is_none();
    let mut check = DiskCheck { has_all_disks, has_all_pools, ..DiskCheck::default() };
    for (disk, counters) in disks {
        check.counters.insert(disk.device.clone(), counters);
        check.report.disks.push(disk);
    }
    for (pool, counters) in pools {
        check.counters.insert(pool.name.clone(), counters);
        check.report.pools.push(pool);
    }
    let errors = disks_error.into_iter().chain(pools_error);
    check.report.unchecked = errors.reduce(|first, second| format!("{first}; {second}"));
    check.report.hidden_file_systems = hidden;
    Ok(check)
}

/// Returns the disks, and why any of them were not checked.
async fn check_disks() -> (Vec<(Disk, Counters)>, Option<String>) {
    let names = physical_disks();
    if let Err(why) = require_installed("smartctl") {
        return (Vec::new(), (!names.is_empty()).then(|| why.to_string()));
    }
    let checks = stream::iter(&names).map(|name| check_disk(name));
    let checks = checks.buffer_unordered(CONCURRENT_CHECKS).take_until(sleep(ALL_DISKS_TIMEOUT));
    let disks: Vec<_> = checks.collect().await;
    let error = (disks.len() < names.len()).then(|| "not all disks answered in time".to_owned());
    (disks, error)
}

/// The exit status of smartctl is a bit mask of findings, so only its output is used.
async fn check_disk(name: &str) -> (Disk, Counters) {
    let device = format!("/dev/{name}");
    let mut command = clean_command("smartctl");
    // Some SSDs are always in standby, and waking one costs nothing.
    let rotational = fs::read_to_string(format!("/sys/block/{name}/queue/rotational"));
    let is_ssd = rotational.is_ok_and(|flag| flag.trim() == "0");
    if !is_ssd {
        command.arg("--nocheck=standby");
    }
    command.args(["--json", "--info", "--health", "--attributes", &device]);
    let output = Runner::new(command, SMARTCTL_TIMEOUT).capture(SMARTCTL_BYTES_MAX).await.ok();
    let output = output.and_then(|output| serde_json::from_slice(&output.stdout).ok());
    parse_smartctl(&device, &output.unwrap_or_default())
}

/// Returns the pools, and why the list may be incomplete.
async fn check_pools() -> (Vec<(Pool, Counters)>, Option<String>) {
    let mut states = pool_states();
    let mut error = None;
    // Without the device, zpool would load the kernel module.
    if states.is_empty() && Path::new("/dev/zfs").exists() && is_installed("zpool") {
        let list = ["zpool", "list", "-H", "-p", "-o", "name,allocated,size,health"];
        match run_within(&list, ZFS_TIMEOUT).await {
            Ok(text) => states.extend(zfs::parse_zpool_list(&text)),
            Err(why) => error = Some(why.to_string()),
        }
    }
    (join_all(states.iter().map(|(name, state)| check_pool(name, state))).await, error)
}

async fn check_pool(name: &str, state: &str) -> (Pool, Counters) {
    let mut pool = zfs::pool_in_state(name, state);
    let mut counters = Counters::new();
    // A command would hang, and could not be killed.
    if state == SUSPENDED {
        return (pool, counters);
    }
    // zpool counts parity and reserved space, so the usable size comes from the top dataset.
    let list = ["zfs", "list", "-H", "-p", "-d", "0", "-o", "name,used,available", name];
    let status = ["zpool", "status", "-p", name];
    let (status, sizes) =
        tokio::join!(run_within(&status, ZFS_TIMEOUT), run_within(&list, ZFS_TIMEOUT));
    if let Ok(status) = &status {
        counters = zfs::add_status(&mut pool, status);
    }
    pool.usage = sizes.as_ref().ok().and_then(|sizes| zfs::parse_pool_usage(sizes, name));
    if let Err(why) = status.and(sizes) {
        pool.add_problem(Health::Warning, format!("it cannot be checked: {why}"));
    }
    (pool, counters)
}
