//! Finds the host's pending package updates, and whether it needs a reboot. Nothing is downloaded
//! or installed.

mod manager;
mod refresh_record;
mod upgrade;

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime};
use std::{fs, io};

use peerage_base::blocking::run_isolated;
use peerage_base::process::Runner;
use peerage_rollout_proto::updates::{PackageRemoval, Transaction, UpdateReport, removals_error};
use serde::{Deserialize, Serialize};

pub(super) use self::manager::{DefaultCommand, PackageManager};
use self::manager::{entries, to_ms};
use self::refresh_record::RefreshRecord;
pub(super) use self::refresh_record::refresh_record_path;
pub(super) use self::upgrade::{PackageJob, RunFailure};
use super::program::clean_command;

const HOST_STATE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a list is reused while the package database and the package lists are unchanged.
const CACHE_MS: u64 = 600_000;

/// Why packages cannot be listed or installed, or the command of a rollout has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UpdateError {
    #[error("this host has no package lists: `peerage rollout refresh` downloads them")]
    NoLists,
    #[error("the package lists could not be refreshed: {why}")]
    Refresh { why: String },
    #[error("{}", removals_error(.0))]
    Removals(Vec<PackageRemoval>),
    /// The package manager or the command cannot be started, has timed out, or has failed.
    #[error("{0}")]
    Command(String),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The last list, which outlives the helper's process.
#[derive(Serialize, Deserialize)]
struct Cache {
    /// When the package lists and the package database had last changed.
    changed_ms: [Option<u64>; 2],
    listed_ms: u64,
    transaction: Transaction,
}

/// Returns a report that only says whether the host needs a reboot, or is still booting.
pub(super) async fn check_host() -> io::Result<UpdateReport> {
    let required = run_isolated("/boot", HOST_STATE_TIMEOUT, || is_reboot_required(Path::new("/")));
    let reboot_required = required
        .await
        .map_err(|error| io::Error::other(format!("/boot cannot be read: {error}")))?;
    Ok(UpdateReport { reboot_required, is_booting: is_booting().await, ..UpdateReport::default() })
}

async fn is_booting() -> bool {
    if !Path::new("/run/systemd/system").exists() {
        return false;
    }
    let mut command = clean_command("systemctl");
    command.arg("is-system-running");
    let output = Runner::new(command, HOST_STATE_TIMEOUT).capture(1024).await;
    output.is_ok_and(|output| matches!(output.stdout.trim_ascii(), b"initializing" | b"starting"))
}

/// Adds the packages to a report. `record` is the file with the outcome of the last refresh, if the
/// allowlist has a command that updates it.
pub(super) async fn add_packages(
    report: &mut UpdateReport,
    state_dir: &Path,
    record: Option<&Path>,
) {
    let Some(manager) = PackageManager::detect(Path::new("/")) else {
        report.error = Some("this host has neither apt nor dnf".to_owned());
        return;
    };
    report.manager = Some(if manager == PackageManager::Apt { "apt" } else { "dnf" }.to_owned());
    let last_refresh = record.map(RefreshRecord::load).unwrap_or_default();
    let lists_ms = manager.lists_ms();
    report.refreshed_ms = last_refresh.refreshed_ms(lists_ms);
    let listed = match lists_ms {
        Some(_) => {
            let changed_ms = [lists_ms.max(report.refreshed_ms), manager.installed_ms()];
            list_with_cache(manager, changed_ms, state_dir).await
        }
        None => Err(UpdateError::NoLists),
    };
    match listed {
        Ok(found) => {
            report.packages = found.packages;
            report.removals = found.removals;
        }
        Err(why) => report.error = Some(why.to_string()),
    }
    if let Some(why) = last_refresh.error {
        report.error = Some(format!(
            "the last refresh failed, so updates may be missing: {why}; fix that, then run `peerage rollout refresh`"
        ));
    }
}

async fn list_with_cache(
    manager: PackageManager,
    changed_ms: [Option<u64>; 2],
    state_dir: &Path,
) -> Result<Transaction, UpdateError> {
    let file = state_dir.join("packages.json");
    let now_ms = to_ms(SystemTime::now());
    let cache = fs::read(&file).ok().and_then(|bytes| serde_json::from_slice::<Cache>(&bytes).ok());
    if let Some(cache) = cache
        && cache.changed_ms == changed_ms
        && cache.listed_ms.abs_diff(now_ms) < CACHE_MS
    {
        return Ok(cache.transaction);
    }
    let cache = Cache {
        changed_ms,
        listed_ms: now_ms,
        transaction: manager.simulate(DefaultCommand::Upgrade).await?,
    };
    // Without the cache, the next request only takes longer.
    let _ = fs::write(file, serde_json::to_vec(&cache).unwrap_or_default());
    Ok(cache.transaction)
}

/// Returns whether a package has asked for a reboot, or a kernel was installed since the boot.
///
/// Debian does not always create the flag. Comparing kernel versions instead would give false
/// alarms with pinned kernels and with several flavours.
fn is_reboot_required(root: &Path) -> bool {
    let stat = fs::read_to_string(root.join("proc/stat")).unwrap_or_default();
    let booted_s = stat.lines().find_map(|line| line.strip_prefix("btime ")?.parse::<i64>().ok());

    let is_container = root.join("run/systemd/container").exists();
    if root.join("run/reboot-required").exists() {
        return true;
    }
    !is_container && entries(root.join("boot")).any(|path| is_new_kernel(&path, booted_s))
}

fn is_new_kernel(path: &Path, booted_s: Option<i64>) -> bool {
    let Some(booted_s) = booted_s else { return false };
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with("vmlinuz-") && path.metadata().is_ok_and(|file| file.ctime() > booted_s)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reboot_is_required_by_the_flag_or_by_a_kernel_installed_since_boot() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
            is_reboot_required(root.path())
        };
        assert!(!write("proc/stat", "cpu 1\nbtime 99999999999\n"));
        assert!(!write("boot/vmlinuz-6.1.0", ""), "it was there at the boot");
        assert!(write("proc/stat", "cpu 1\nbtime 1000\n"));
        assert!(!write("run/systemd/container", "lxc"), "a container does not run its kernel");
        assert!(write("run/reboot-required", ""));
    }
}
