//! Mounts storages through systemd mount units.
//!
//! Every step is idempotent, so the next process completes the work of one that was killed. This
//! process never enters a mounted directory, where a dead server would block it;
//! [`probe`](super::probe::probe) does that.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, io};

use nix::unistd::User;
use peerage_base::blocking::run_isolated;
use peerage_helper_proto::{CommandError, HostResponse};
use peerage_storage::{Layout, MOUNT_SECONDS, MountMatch, MountUnit, Storage};
use rustix::fs::{Dir, IFlags, Mode, fchmod, ioctl_getflags, ioctl_setflags};
use serde::Deserialize;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use tracing::info;

use super::StorageError;
use super::mount_errors::{with_remedy, without_systemctl_output};
use super::probe::{
    ProbeReport, StorageProbe, is_mounted, probe_storage, resolve_parent, resolve_storage_dir,
};
use super::records::{state_file_path, write_or_remove};
use crate::allowlist_error::AllowlistError;
use crate::exec::{Command, RunOptions, run_command};
use crate::files::{nofollow, run_blocking};
use crate::host_config::remove_if_exists;
use crate::program::require_installed;

/// Directory of the mount units. systemd mounts them at boot, even without the agent.
pub(crate) const UNIT_DIR: &str = "/etc/systemd/system";

/// Extension of a marker file that keeps a mount point from being removed with its storage. It is
/// written if root, not peerage, created the mount point.
const KEEP: &str = "keep";

/// The users that run QEMU on Debian and Ubuntu, and on RHEL, Fedora and SUSE.
const QEMU_USERS: [&str; 2] = ["libvirt-qemu", "qemu"];

/// Time for which a reload of systemd waits for further storages.
const RELOAD_DELAY: Duration = Duration::from_millis(300);

/// How long the directories above a storage may take to answer.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);

/// The `[storage]` table of the allowlist.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AllowedStorage {
    /// The directories in which storages are allowed. A storage must be a direct child of one. This
    /// prevents nesting a storage in another, whose server could redirect root with a symlink.
    pub(crate) folders: Vec<PathBuf>,
    /// The allowed storage types. If unset, those that version 0.1 set up.
    pub(crate) types: Option<Vec<String>>,
    /// Whether storages may be defined as libvirt pools.
    #[serde(default)]
    pub(crate) libvirt: bool,
}

impl AllowedStorage {
    pub(crate) fn allows_type(&self, name: &str) -> bool {
        match &self.types {
            Some(types) => types.iter().any(|listed| listed == name),
            None => Storage::TYPES.contains(&name),
        }
    }

    /// Returns the layout of a storage, if its location is allowed.
    pub(crate) async fn checked_layout(
        &self,
        id: &str,
        storage: &Storage,
    ) -> Result<Layout, StorageError> {
        let layout = storage.layout(id, &state_file_path(&storage.path, "credentials"))?;
        self.check_location(Path::new(&layout.path))?;
        // systemd refuses a mount point with a symlink in its path.
        let mut storage = storage.clone();
        storage.path = real_path(&layout.path).await?;
        if storage.type_name() == "cifs"
            && let Some(uid) = find_qemu_uid().await?
        {
            storage.give_share_to_qemu(uid);
        }
        Ok(storage.layout(id, &state_file_path(&storage.path, "credentials"))?)
    }

    /// Checks that a storage may have this directory.
    pub(crate) fn check_location(&self, path: &Path) -> Result<(), AllowlistError> {
        let above = path.parent().unwrap_or(Path::new("/"));
        if self.folders.iter().any(|listed| listed == above) {
            return Ok(());
        }
        let above = above.display();
        let listed = Vec::from_iter(self.folders.iter().map(|folder| folder.to_string_lossy()));
        if listed.is_empty() {
            return Err(AllowlistError::NotAllowed(format!(
                "storage in {above} is not allowed on this node: as root, add it to `folders` of \
                 [storage] in helper.toml"
            )));
        }
        let allowed = listed.join(", ");
        Err(AllowlistError::NotAllowed(format!(
            "storage in {above} is not allowed on this node, only directly in {allowed}: choose a \
             path there, or as root add {above} to `folders` of [storage] in helper.toml"
        )))
    }
}

/// Returns the ID of QEMU's user, if libvirt is installed.
async fn find_qemu_uid() -> io::Result<Option<u32>> {
    run_blocking("/etc/passwd", |_| {
        for name in QEMU_USERS {
            if let Some(user) = User::from_name(name)? {
                return Ok(Some(user.uid.as_raw()));
            }
        }
        Ok(None)
    })
    .await
}

/// Returns the path of a storage without root's symlinks in its allowed folder.
async fn real_path(path: &str) -> Result<String, StorageError> {
    let owned = PathBuf::from(path);
    let parent = path.trim_end_matches('/').rsplit_once('/').unwrap_or_default().0;
    let resolved = run_isolated(parent, RESOLVE_TIMEOUT, move || resolve_parent(&owned)).await;
    let resolved =
        resolved.map_err(|error| StorageError::Unreachable(format!("{parent}: {error}")))?;
    Ok(resolved?.to_string_lossy().into_owned())
}

/// Mounts a storage if necessary, creates its directories, and returns its state.
pub(crate) async fn set_up_storage(
    id: &str,
    layout: Layout,
    storage: &Storage,
) -> Result<HostResponse, StorageError> {
    let Layout { path, unit, mount_point, folders } = layout;
    let create_missing = storage.create_base_path;
    let type_name = storage.type_name().to_owned();
    let mut active_mount = match &unit {
        Some(unit) => install_and_start_mount_unit(id, &path, unit, create_missing).await?,
        None => MountMatch::Same,
    };
    let probe = StorageProbe { path, creates: create_missing, mount_point, folders, type_name };
    let report = match (probe_storage(&probe).await, &unit) {
        (Err(StorageError::StaleHandle(_)), Some(unit)) => {
            unmount_stale_share(&probe.path, &unit.name).await?;
            active_mount =
                install_and_start_mount_unit(id, &probe.path, unit, create_missing).await?;
            probe_storage(&probe).await?
        }
        (Err(StorageError::StaleHandle(why)), None) => {
            return Err(StorageError::StaleHandle(format!(
                "{why}; the server has replaced this export: unmount it, and mount it again"
            )));
        }
        (report, _) => report?,
    };
    let name = unit.map(|unit| unit.name).unwrap_or_default();
    if active_mount == MountMatch::Outdated {
        return Err(StorageError::Unusable(format!(
            "it is still mounted with its previous options: when it is no longer in use, run \
             `systemctl restart '{name}'` as root"
        )));
    }
    match check_access(report, &probe.path, storage)? {
        // The share works as before, so its guests and backups go on.
        HostResponse::Active(usage) if active_mount == MountMatch::LacksAccessOptions => {
            let why = format!(
                "its owner and modes take effect at the next mount: when it is no longer in use, \
                 run `systemctl restart '{name}'` as root"
            );
            Ok(HostResponse::Limited(usage, why))
        }
        response => Ok(response),
    }
}

/// Compares the access that a probe has found with what the storage's content needs.
fn check_access(
    report: ProbeReport,
    path: &str,
    storage: &Storage,
) -> Result<HostResponse, StorageError> {
    let needs_writes = storage.needs_writes();
    if report.is_read_only && needs_writes {
        Err(StorageError::Unusable(format!(
            "{path} is read-only: look for disk errors with `dmesg`; if it is meant to be, limit the storage's content to ISO images and templates, or add ro to a share's options"
        )))
    } else if report.is_read_only && !storage.is_read_only() {
        Ok(HostResponse::Limited(report.usage, "it is read-only".to_owned()))
    } else if needs_writes && report.is_write_denied {
        Ok(HostResponse::Limited(
            report.usage,
            "its server does not let root write to it".to_owned(),
        ))
    } else {
        Ok(HostResponse::Active(report.usage))
    }
}

/// Unmounts a share whose handle is stale, unless it is in use. Nothing is forced or stopped.
async fn unmount_stale_share(path: &str, unit: &str) -> Result<(), StorageError> {
    let _ = run_systemctl(&["stop", "--job-mode=ignore-requirements", unit]).await;
    if is_mounted(path)? {
        return Err(StorageError::StaleHandle(format!(
            "{path} has a stale file handle, because the server has replaced the export; it is mounted again once the programs that use it have stopped (`fuser -vm {path}` lists them)"
        )));
    }
    info!("unmounted {path}, because its file handle is stale");
    Ok(())
}

/// Installs the unit and mounts the storage. Returns how the active mount matches the unit. A
/// storage is never remounted for new options, because that would stop the programs that use it on
/// all hosts at once.
async fn install_and_start_mount_unit(
    id: &str,
    path: &str,
    unit: &MountUnit,
    create_missing: bool,
) -> Result<MountMatch, StorageError> {
    let file = Path::new(UNIT_DIR).join(&unit.name);
    let name = unit.name.as_str();
    let old_unit = tokio::fs::read_to_string(&file).await.ok();
    let is_up = is_mounted(path)?;
    // The outer `Option` says whether the unit's file exists, the inner whether peerage wrote it.
    match old_unit.as_deref().map(MountUnit::storage_of) {
        Some(Some((owner, _))) if owner == id => {}
        Some(Some((owner, _))) => {
            let why = format!("storage/{owner} already uses the directory {path}");
            return Err(StorageError::Conflict(why));
        }
        // Nothing is mounted there, and systemd knows no such unit from elsewhere.
        None if !is_up && unit_property(name, "FragmentPath").await?.is_empty() => {}
        _ => {
            let why =
                format!("this host already has a mount at {path} that peerage does not manage");
            return Err(StorageError::Conflict(why));
        }
    }

    let active_mount = if is_up {
        compare_active_mount(path, unit, old_unit.as_deref()).await?
    } else {
        run_blocking(path, move |path| protect_mount_point(path, create_missing)).await?;
        MountMatch::Same
    };

    // Write the unit first: it is how the credentials file is found for cleanup after the storage
    // is deleted.
    let is_unit_changed = write_or_remove(file, Some(unit.text.clone()), 0o644).await?;
    write_or_remove(state_file_path(path, "credentials"), unit.credentials.clone(), 0o600).await?;
    let keep_marker = (!create_missing).then(String::new);
    write_or_remove(state_file_path(path, KEEP), keep_marker, 0o600).await?;

    let is_loaded = !is_unit_changed
        && unit_property(name, "NeedDaemonReload").await? == "no"
        && unit_property(name, "UnitFileState").await? == "enabled";
    if !is_loaded {
        run_systemctl(&["enable", "--quiet", "--no-reload", name]).await?;
        info!("enabled {name} for storage/{id}");
        reload_systemd().await?;
    }
    if !is_up {
        start_mount_unit(unit).await?;
        info!("mounted storage/{id} at {path}");
    }
    Ok(active_mount)
}

/// Compares `unit` with the one that the storage was mounted with. If they differ, that one is recorded,
/// because its file is about to be replaced.
async fn compare_active_mount(
    path: &str,
    unit: &MountUnit,
    old_unit: Option<&str>,
) -> Result<MountMatch, StorageError> {
    // The record starts with systemd's invocation ID, so a remount invalidates it.
    let invocation = unit_property(&unit.name, "InvocationID").await? + "\n";
    let record_path = state_file_path(path, "mounted");
    let record = tokio::fs::read_to_string(&record_path).await.unwrap_or_default();
    let active_unit = record.strip_prefix(&invocation).or(old_unit).unwrap_or_default();

    let comparison = unit.compare_with_active(active_unit);
    let record = (comparison != MountMatch::Same).then(|| format!("{invocation}{active_unit}"));
    write_or_remove(record_path, record, 0o600).await?;
    Ok(comparison)
}

async fn start_mount_unit(unit: &MountUnit) -> Result<(), StorageError> {
    // Without its mount program, the kernel's error would name no cause.
    let file_system = unit.text.lines().find_map(|line| line.strip_prefix("Type="));
    require_installed(&format!("mount.{}", file_system.unwrap_or_default()))?;
    let begun = SystemTime::now();
    if run_systemctl(&["start", &unit.name]).await.is_err() {
        let message = mount_failure_message("mounted", &unit.name, begun).await;
        let message = with_remedy(message);
        let kernel = rustix::system::uname().release().to_string_lossy().into_owned();
        return Err(StorageError::Unit(with_key_hint(
            message,
            unit.credentials.as_deref(),
            &kernel,
        )));
    }
    Ok(())
}

/// Adds what a CephFS key needs of the kernel, whose own error does not name the key's type.
fn with_key_hint(message: String, credentials: Option<&str>, kernel: &str) -> String {
    let major: Option<u32> = kernel.split('.').next().and_then(|major| major.parse().ok());
    if major >= Some(7) || !credentials.is_some_and(super::ceph::probe::is_aes256k) {
        return message;
    }
    format!("{message}; its key has the type aes256k, which needs Linux 7.0 or later")
}

/// A mount unit that peerage manages.
#[derive(Debug)]
pub(crate) struct ManagedMount {
    id: String,
    pub(crate) path: String,
    unit: String,
}

impl ManagedMount {
    /// Lists all managed mount units, except those of the storages in `retained`. It maps a storage's
    /// ID to the mount point to keep, or to `None` to keep any.
    pub(crate) async fn list_except(
        mut retained: BTreeMap<String, Option<String>>,
    ) -> io::Result<Vec<Self>> {
        for at in retained.values_mut() {
            // A storage whose path cannot be resolved stays wherever it is mounted.
            *at = match at.as_deref() {
                Some(path) => real_path(path).await.ok(),
                None => None,
            };
        }

        run_blocking(UNIT_DIR, move |units| {
            let entries = match fs::read_dir(units) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
                entries => entries?,
            };
            let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
            let mounts = names.filter(|name| name.ends_with(".mount")).filter_map(Self::read);
            Ok(mounts.filter(|mount| !mount.is_among(&retained)).collect())
        })
        .await
    }

    /// Reads a unit's file. Returns `None` if peerage does not manage it.
    fn read(unit: String) -> Option<Self> {
        let text = fs::read_to_string(Path::new(UNIT_DIR).join(&unit)).ok()?;
        let (id, path) = MountUnit::storage_of(&text)?;
        Some(Self { id: id.into(), path: path.into(), unit })
    }

    /// Returns whether its storage is listed, with this mount point or with none.
    fn is_among(&self, storages: &BTreeMap<String, Option<String>>) -> bool {
        let Some(mount_point) = storages.get(&self.id) else { return false };
        mount_point.as_ref().is_none_or(|at| Path::new(at) == Path::new(&self.path))
    }

    /// Unmounts the storage unless it is in use, then removes its unit, credentials and empty mount
    /// point. The caller must then [reload systemd](reload_systemd).
    pub(crate) async fn unmount_and_clean_up(&self) -> Result<(), StorageError> {
        let Self { id, path, unit } = self;
        let begun = SystemTime::now();
        run_systemctl(&["disable", "--quiet", "--no-reload", unit]).await?;
        // Ignore requirements, or systemd would stop the services that depend on the mount at every
        // unmount attempt.
        let stopped = run_systemctl(&["stop", "--job-mode=ignore-requirements", unit]).await;
        if is_mounted(path)? {
            let why = mount_failure_message("unmounted", unit, begun).await;
            return Err(StorageError::Unit(format!("storage/{id}: {why}")));
        }
        stopped?;
        // A directory that is missing or not empty is left alone.
        let keep = state_file_path(path, KEEP);
        let _ = run_blocking(path, move |path| {
            let create_missing = false;
            set_immutable(&open_mount_point(path, create_missing)?, false);
            if keep.exists() { Ok(()) } else { fs::remove_dir(path) }
        })
        .await;
        for extension in ["credentials", "mounted", KEEP] {
            run_blocking(state_file_path(path, extension), remove_if_exists).await?;
        }
        // The unit goes last, because it is how the next process finds what is left.
        run_blocking(Path::new(UNIT_DIR).join(unit), remove_if_exists).await?;
        // Ignore the error: `reset-failed` fails unless the unit is in the failed state.
        let _ = run_systemctl(&["reset-failed", unit]).await;
        info!("unmounted storage/{id} at {path}");
        Ok(())
    }
}

/// Makes systemd read the unit files again. Concurrent callers share one reload, because it can take
/// seconds.
pub(crate) async fn reload_systemd() -> Result<(), StorageError> {
    static LAST_BEGUN: Mutex<Option<Instant>> = Mutex::const_new(None);
    let asked = Instant::now();
    let mut last_begun = LAST_BEGUN.lock().await;
    if last_begun.is_none_or(|begun| begun <= asked) {
        sleep(RELOAD_DELAY).await;
        let begun = Instant::now();
        run_systemctl(&["daemon-reload"]).await?;
        *last_begun = Some(begun);
    }
    Ok(())
}

/// Prepares a mount point so that no program can write into it while nothing is mounted.
fn protect_mount_point(path: &Path, create_missing: bool) -> io::Result<()> {
    let folder = open_mount_point(path, create_missing)?;
    // Check for a third entry, since even an empty directory contains `.` and `..`.
    if Dir::read_from(&folder)?.nth(2).is_some() {
        return Err(io::Error::other(
            "the mount point is not empty, and mounting would hide its files",
        ));
    }
    if !ioctl_getflags(&folder).is_ok_and(|flags| flags.contains(IFlags::IMMUTABLE)) {
        fchmod(&folder, Mode::from_raw_mode(0o555))?;
        set_immutable(&folder, true);
    }
    Ok(())
}

/// Opens the underlying mount point on the host, never the mounted storage.
fn open_mount_point(path: &Path, create_missing: bool) -> io::Result<OwnedFd> {
    let place = resolve_storage_dir(path, create_missing)?;
    match is_mounted(&path.to_string_lossy())? {
        true => Err(io::Error::other("the storage has only just been mounted")),
        false => nofollow::reopen_readable(place),
    }
}

/// Sets or clears the immutable flag, which also applies to root. If the file system lacks it, only
/// the mode keeps other users out.
fn set_immutable(folder: &OwnedFd, is_on: bool) {
    if let Ok(mut flags) = ioctl_getflags(folder) {
        flags.set(IFlags::IMMUTABLE, is_on);
        let _ = ioctl_setflags(folder, flags);
    }
}

/// Builds the error message for a failed mount or unmount, with the journal output of `mount` or
/// `umount` after `since`.
async fn mount_failure_message(desired_state: &str, unit: &str, since: SystemTime) -> String {
    let since = since.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
    let since = format!("--since=@{since:.3}");
    let of_unit = format!("_SYSTEMD_UNIT={unit}");
    let _ = run_quietly("journalctl", &["--sync"]).await;
    let output = run_quietly("journalctl", &["--quiet", "--output=cat", &since, &of_unit]).await;
    let has_timed_out = unit_property(unit, "Result").await.is_ok_and(|result| result == "timeout");
    match without_systemctl_output(&output.unwrap_or_default()).as_str() {
        "" if has_timed_out => {
            format!(
                "it cannot be {desired_state}: the server did not answer within {MOUNT_SECONDS} s"
            )
        }
        "" => format!("it cannot be {desired_state}: `systemctl status '{unit}'` shows why"),
        output => format!("it cannot be {desired_state}: {output}"),
    }
}

async fn unit_property(unit: &str, name: &str) -> Result<String, CommandError> {
    run_systemctl(&["show", "--value", "--property", name, unit]).await
}

pub(crate) async fn run_systemctl(args: &[&str]) -> Result<String, CommandError> {
    run_quietly("systemctl", args).await
}

async fn run_quietly(program: &str, args: &[&str]) -> Result<String, CommandError> {
    let args = [program].into_iter().chain(args.iter().copied()).map(str::to_owned);
    let command = Command { run: args.collect(), timeout: Some(2 * MOUNT_SECONDS) };
    run_command(program, &command, RunOptions { is_quiet: true, ..RunOptions::default() }).await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The key starts with the type 2, `CEPH_CRYPTO_AES256KRB5` in the kernel's `ceph_fs.h`.
    #[test]
    fn failed_mount_with_a_new_type_of_key_names_the_kernel_that_it_needs() {
        assert!(
            with_key_hint("failed".to_owned(), Some("AgAAAAAA"), "6.12.0").contains("Linux 7.0")
        );
        assert_eq!(with_key_hint("failed".to_owned(), Some("AgAAAAAA"), "7.0.0"), "failed");
        for credentials in [Some("AQAAAAAA"), Some("username=a\n"), None] {
            assert_eq!(with_key_hint("failed".to_owned(), credentials, "6.12.0"), "failed");
        }
    }
}
