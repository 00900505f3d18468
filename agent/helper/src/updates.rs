//! Finds the host's pending package updates, and whether it needs a reboot. Nothing is downloaded
//! or installed.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use peerage_base::process::{RunError, Runner};
use peerage_model::updates::{
    PackageUpdate, UpdateReport, parse_apt_simulation, parse_dnf_check_update,
};
use serde::{Deserialize, Serialize};
use tokio::process::Command;

use super::exec::PATH;

const LIST_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum output of the package manager, in bytes. It prints about 300 for each update.
const LIST_BYTES_MAX: u64 = 64 << 20;

/// How long a list is reused while the package database and the package lists are unchanged.
const CACHE_MS: u64 = 600_000;

/// The exit code of `dnf check-update` when there are updates.
const DNF_HAS_UPDATES: i32 = 100;

/// Waits for other users of dpkg's lock, and keeps configuration files that root has edited.
const APT_INSTALL: &str = "apt-get --yes --quiet -o DPkg::Lock::Timeout=300 -o Dpkg::Use-Pty=0 \
    -o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold";

/// Without the option, an unreachable repository is only a warning.
const APT_REFRESH: &str = "apt-get --quiet -o APT::Update::Error-Mode=any update";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PackageManager {
    Apt,
    Dnf,
}

impl PackageManager {
    /// Returns the package manager of the host whose file system is at `root`.
    pub(super) fn detect(root: &Path) -> Option<Self> {
        let has = |path: &str| root.join(path).metadata().is_ok_and(|it| it.len() > 0);
        if has("usr/bin/apt-get") && has("var/lib/dpkg/status") {
            return Some(Self::Apt);
        }
        has("usr/bin/dnf").then_some(Self::Dnf)
    }

    /// Returns the default commands of `[updates]`, as shell scripts.
    pub(super) fn scripts(self) -> impl Iterator<Item = (&'static str, String)> {
        let scripts = match self {
            Self::Apt => [
                APT_REFRESH.to_owned(),
                format!("{APT_REFRESH} && {APT_INSTALL} dist-upgrade"),
                format!("{APT_REFRESH} && {APT_INSTALL} install --only-upgrade peerage"),
            ],
            Self::Dnf => ["makecache", "upgrade", "upgrade peerage"]
                .map(|words| format!("dnf --assumeyes --refresh {words}")),
        };
        ["refresh", "upgrade", "upgrade-peerage"].into_iter().zip(scripts)
    }

    fn refreshed_ms(self) -> Option<u64> {
        match self {
            // The lists themselves carry the server's time stamps.
            Self::Apt => {
                let is_list = |path: &PathBuf| path.to_string_lossy().contains("_Packages");
                entries("/var/lib/apt/lists").find(is_list)?;
                newest_ms(["/var/lib/apt/lists", "/var/lib/apt/periodic/update-success-stamp"])
            }
            Self::Dnf => {
                let repositories = entries("/var/cache/dnf").chain(entries("/var/cache/libdnf5"));
                newest_ms(repositories.flat_map(|it| entries(it.join("repodata"))))
            }
        }
    }

    fn installed_ms(self) -> Option<u64> {
        match self {
            Self::Apt => newest_ms(["/var/lib/dpkg/status"]),
            Self::Dnf => {
                let files = entries("/var/lib/rpm").chain(entries("/usr/lib/sysimage/rpm"));
                newest_ms(
                    files.filter(|it| it.ends_with("rpmdb.sqlite") || it.ends_with("Packages")),
                )
            }
        }
    }

    async fn list(self) -> Result<Vec<PackageUpdate>, String> {
        let (program, args) = match self {
            Self::Apt => ("apt-get", ["--simulate", "--quiet", "dist-upgrade"]),
            Self::Dnf => ("dnf", ["--cacheonly", "--quiet", "check-update"]),
        };
        let mut command = Command::new(program);
        command.args(args).env_clear().envs([("PATH", PATH), ("LC_ALL", "C")]);
        let output = Runner::new(command, LIST_TIMEOUT).capture(LIST_BYTES_MAX).await;
        let output = output.map_err(|error| match error {
            RunError::Spawn(error) => format!("{program} cannot be run: {error}"),
            RunError::TimedOut(_) => format!("{program} does not answer"),
            error => format!("{program}: {error}"),
        })?;
        let printed = String::from_utf8_lossy(&output.stdout);
        match (self, output.status.code()) {
            (Self::Apt, Some(0)) => Ok(parse_apt_simulation(&printed)),
            (Self::Dnf, Some(0 | DNF_HAS_UPDATES)) => Ok(parse_dnf_check_update(&printed)),
            _ => {
                let error = String::from_utf8_lossy(&output.stderr);
                let line = error.lines().last().unwrap_or_default();
                Err(format!("{program} failed ({}): {line:.300}", output.status))
            }
        }
    }
}

/// The last list, which outlives the helper's process.
#[derive(Serialize, Deserialize)]
struct Cache {
    /// When the package lists and the package database had last changed.
    changed_ms: [Option<u64>; 2],
    listed_ms: u64,
    packages: Vec<PackageUpdate>,
}

/// Returns a report that only says whether the host needs a reboot.
pub(super) fn check_reboot() -> UpdateReport {
    UpdateReport { reboot_required: is_reboot_required(Path::new("/")), ..UpdateReport::default() }
}

/// Returns the report, without the commands.
pub(super) async fn check(state_dir: &Path) -> UpdateReport {
    let mut report = check_reboot();
    let Some(manager) = PackageManager::detect(Path::new("/")) else {
        report.error = Some("this host has neither apt nor dnf".to_owned());
        return report;
    };
    report.manager = Some(if manager == PackageManager::Apt { "apt" } else { "dnf" }.to_owned());
    report.refreshed_ms = manager.refreshed_ms();
    let listed = match report.refreshed_ms {
        Some(_) => {
            list_with_cache(manager, [report.refreshed_ms, manager.installed_ms()], state_dir).await
        }
        None => {
            Err("this host has no package lists: `peerage rollout refresh` downloads them"
                .to_owned())
        }
    };
    match listed {
        Ok(packages) => report.packages = packages,
        Err(why) => report.error = Some(why),
    }
    report
}

async fn list_with_cache(
    manager: PackageManager,
    changed_ms: [Option<u64>; 2],
    state_dir: &Path,
) -> Result<Vec<PackageUpdate>, String> {
    let (file, now_ms) = (state_dir.join("packages.json"), to_ms(SystemTime::now()));
    let cache = fs::read(&file).ok().and_then(|it| serde_json::from_slice::<Cache>(&it).ok());
    let is_fresh =
        |it: &Cache| it.changed_ms == changed_ms && it.listed_ms.abs_diff(now_ms) < CACHE_MS;
    if let Some(cache) = cache.filter(is_fresh) {
        return Ok(cache.packages);
    }
    let cache = Cache { changed_ms, listed_ms: now_ms, packages: manager.list().await? };
    // Without the cache, the next request only takes longer.
    let _ = fs::write(file, serde_json::to_vec(&cache).unwrap_or_default());
    Ok(cache.packages)
}

/// Returns whether a package has asked for a reboot, or a kernel was installed since the boot.
///
/// Debian does not always create the flag. Comparing kernel versions instead would give false
/// alarms with pinned kernels and with several flavours.
fn is_reboot_required(root: &Path) -> bool {
    let stat = fs::read_to_string(root.join("proc/stat")).unwrap_or_default();
    let booted_s = stat.lines().find_map(|line| line.strip_prefix("btime ")?.parse::<i64>().ok());
    let is_new_kernel = |path: PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with("vmlinuz-")
            && path
                .metadata()
                .ok()
                .zip(booted_s)
                .is_some_and(|(it, booted_s)| it.ctime() > booted_s)
    };
    let is_container = root.join("run/systemd/container").exists();
    root.join("run/reboot-required").exists()
        || !is_container && entries(root.join("boot")).any(is_new_kernel)
}

fn entries<P: AsRef<Path>>(directory: P) -> impl Iterator<Item = PathBuf> + use<P> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn newest_ms(paths: impl IntoIterator<Item = impl AsRef<Path>>) -> Option<u64> {
    paths.into_iter().filter_map(|path| fs::metadata(path).ok()?.modified().ok()).max().map(to_ms)
}

fn to_ms(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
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
