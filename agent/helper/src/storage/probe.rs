//! Probes a storage in a separate process, which can be killed if the server does not respond.

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::{fs, io};

use peerage_monitor_proto::resources::mounts::is_read_only_after_errors;
use peerage_storage::{Usage, WriteObstacle};
use rustix::fs::{Access, AtFlags, accessat, fstatfs};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::StorageError;
use crate::exec::{Command, RunOptions, run_command};
use crate::files::nofollow::{open_descendant_dir, open_dir_path, resolve_configured_path};

/// The first argument that selects the probe subprocess.
pub const PROBE: &str = "@probe";

const PROBE_TIMEOUT_SECONDS: u64 = 10;

/// The type of a Btrfs file system (statfs(2)).
const BTRFS_SUPER_MAGIC: u32 = 0x9123_683e;

const ROOT_SQUASH_REMEDY: &str = "; the export probably maps root to nobody (root_squash): export it \
    with no_root_squash, create the directory on the server, or set create-subdirs=false";

/// The input of the probe subprocess.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StorageProbe {
    pub(crate) path: String,
    /// Whether to create the storage's directory if it is missing.
    pub(crate) creates: bool,
    /// A path that must be a mount point.
    pub(crate) mount_point: Option<String>,
    /// Subdirectories to create in the storage.
    pub(crate) folders: Vec<String>,
    pub(crate) type_name: String,
}

/// The output of the probe subprocess.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ProbeReport {
    pub(crate) usage: Usage,
    /// Whether its file system is read-only.
    pub(crate) is_read_only: bool,
    /// Whether its server lets root write to none of its subdirectories.
    pub(crate) is_write_denied: bool,
}

/// Creates a storage's directories, and checks that it responds.
pub(crate) async fn probe_storage(probe: &StorageProbe) -> Result<ProbeReport, StorageError> {
    let input = serde_json::to_string(probe).map_err(io::Error::other)?;
    let command = Command {
        run: vec!["/proc/self/exe".into(), PROBE.into()],
        timeout: Some(PROBE_TIMEOUT_SECONDS),
    };
    let options = RunOptions { input: &input, is_quiet: true, ..RunOptions::default() };
    let outcome = run_command("that probes it", &command, options).await;
    let message = match &outcome {
        Ok(output) => match serde_json::from_str(output) {
            Ok(report) => return Ok(report),
            Err(_) => format!("{}: {output}", probe.path),
        },
        Err(why) => format!("{} does not answer: {why}; check its server or its disk", probe.path),
    };

    // The subprocess reports an errno only as its text.
    if message.contains(&io::Error::from(Errno::STALE).to_string()) {
        Err(StorageError::StaleHandle(message))
    } else if outcome.is_ok() {
        Err(StorageError::Unusable(message))
    } else {
        Err(StorageError::Unreachable(message))
    }
}

/// Runs the probe described on standard input. Prints its report as JSON, or an error message.
pub fn probe_main() {
    let probe = serde_json::from_reader(io::stdin().lock()).map_err(io::Error::from);
    match probe.and_then(check_storage) {
        Ok(report) => println!("{}", serde_json::json!(report)),
        Err(error) => println!("{error}"),
    }
}

fn check_storage(
    StorageProbe { path, creates: create_missing, mount_point, folders, type_name }: StorageProbe,
) -> io::Result<ProbeReport> {
    // The mount table has no symlinks. The last component is a storage's own, and is not followed.
    let mount_point = mount_point.map(|at| {
        let resolved = resolve_parent(Path::new(&at)).ok();
        resolved.and_then(|path| path.into_os_string().into_string().ok()).unwrap_or(at)
    });
    check_mounted(mount_point.as_deref())?;
    let storage = resolve_storage_dir(Path::new(&path), create_missing)?;
    // Check again now that the directory is open. The open descriptor keeps the storage from being
    // unmounted after this check.
    check_mounted(mount_point.as_deref())?;

    // `fstatfs` always reaches the server; it is not served from a cache.
    let statistics = fstatfs(&storage)?;
    // The field is signed on some architectures.
    if type_name == "btrfs" && statistics.f_type as u32 != BTRFS_SUPER_MAGIC {
        return Err(io::Error::other("it is not on Btrfs: mount one there, or use the type dir"));
    }

    let is_read_only = write_error(&storage) == Some(Errno::ROFS)
        || is_read_only_after_errors(&read_mount_table()?, &path);
    let mut is_write_denied = !folders.is_empty();
    for folder in folders {
        let create_subdirs = true;
        let subdir = open_descendant_dir(storage.try_clone()?, Path::new(&folder), create_subdirs);
        let subdir = subdir.map_err(|error| {
            let remedy = match (type_name.as_str(), error.kind()) {
                ("nfs", io::ErrorKind::PermissionDenied) => ROOT_SQUASH_REMEDY,
                (_, io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem) => {
                    "; allow writing there, or set create-subdirs=false"
                }
                _ => "",
            };
            io::Error::other(format!("its directory {folder} cannot be created: {error}{remedy}"))
        })?;
        is_write_denied &= matches!(write_error(&subdir), Some(Errno::ACCESS | Errno::ROFS));
    }

    let block_bytes = statistics.f_frsize as u64;
    let used = statistics.f_blocks.saturating_sub(statistics.f_bfree).saturating_mul(block_bytes);
    // As in df(1), space that cannot be written does not count: reserved blocks, and on Btrfs what
    // is allocated to metadata.
    let available = statistics.f_bavail.saturating_mul(block_bytes);
    let mut usage = Usage::new(used.saturating_add(available), used);
    if is_read_only || is_write_denied {
        usage.obstacle = Some(WriteObstacle::ReadOnly);
    } else if statistics.f_files > 0 && statistics.f_ffree == 0 && type_name == "dir" {
        // The counts of inodes that a server reports can be made up.
        usage.obstacle = Some(WriteObstacle::Full);
    }
    Ok(ProbeReport { usage, is_read_only, is_write_denied })
}

fn check_mounted(mount_point: Option<&str>) -> io::Result<()> {
    match mount_point {
        Some(at) if !is_mounted(at)? => Err(io::Error::other(format!(
            "nothing is mounted at {at}, so nothing is written to that directory"
        ))),
        _ => Ok(()),
    }
}

fn write_error(directory: &OwnedFd) -> Option<Errno> {
    accessat(directory, ".", Access::WRITE_OK, AtFlags::empty()).err()
}

pub(crate) fn read_mount_table() -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read("/proc/self/mountinfo")?).into_owned())
}

/// Resolves root's symlinks in the directories above `path`. May block.
pub(crate) fn resolve_parent(path: &Path) -> io::Result<PathBuf> {
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    Ok(resolve_configured_path(parent)?.join(name))
}

/// Returns whether `path` is a mount point. Reads only the mount table, so it cannot hang on a file
/// system.
pub(crate) fn is_mounted(path: &str) -> io::Result<bool> {
    // The fifth field is the mount point (proc_pid_mountinfo(5)).
    Ok(read_mount_table()?.lines().any(|line| line.split(' ').nth(4) == Some(path)))
}

/// Returns an `O_PATH` descriptor for a storage's directory. The allowlisted parent must exist.
pub(crate) fn resolve_storage_dir(path: &Path, create_missing: bool) -> io::Result<OwnedFd> {
    let (listed, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    open_descendant_dir(open_dir_path(listed)?, Path::new(name), create_missing)
}
