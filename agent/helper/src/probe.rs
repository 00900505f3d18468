//! Probes a storage in a separate process, which can be killed if the server does not respond.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::fstatfs;
use serde::{Deserialize, Serialize};

use super::exec::{Command, RunOptions, run_command};
use super::nofollow::{open_descendant_dir, open_dir_path};

/// The first argument that selects the probe subprocess.
pub const PROBE: &str = "@probe";

/// Timeout for a probe, in seconds.
const PROBE_TIMEOUT_SECONDS: u64 = 10;

/// The input of the probe subprocess.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StorageProbe {
    /// The storage's directory.
    pub(super) path: String,
    /// Whether to create the storage's directory if it is missing.
    pub(super) creates: bool,
    /// A path that must be a mount point.
    pub(super) mount_point: Option<String>,
    /// Subdirectories to create in the storage.
    pub(super) folders: Vec<String>,
}

/// Creates a storage's directories and checks that it responds.
pub(super) async fn probe_storage(probe: &StorageProbe) -> Result<(), String> {
    let input = serde_json::to_string(probe).map_err(|error| error.to_string())?;
    let command = Command {
        run: vec!["/proc/self/exe".into(), PROBE.into()],
        timeout: Some(PROBE_TIMEOUT_SECONDS),
    };
    let with = RunOptions { input: &input, is_quiet: true, ..RunOptions::default() };
    match run_command("that probes it", &command, with).await {
        Ok(output) if output.is_empty() => Ok(()),
        Ok(output) => Err(format!("{}: {output}", probe.path)),
        Err(why) => Err(format!("{} does not answer: {why}", probe.path)),
    }
}

/// Runs the probe described on standard input. Prints nothing on success.
pub fn probe_main() {
    let probe = serde_json::from_reader(io::stdin().lock()).map_err(io::Error::from);
    if let Err(error) = probe.and_then(check_storage) {
        println!("{error}");
    }
}

fn check_storage(
    StorageProbe { path, creates: create_missing, mount_point, folders }: StorageProbe,
) -> io::Result<()> {
    let must_be_mounted = || match &mount_point {
        Some(at) if !is_mounted(at)? => Err(io::Error::other(format!(
            "nothing is mounted at {at}, so nothing is written there"
        ))),
        _ => Ok(()),
    };
    must_be_mounted()?;
    let storage = resolve_storage_dir(Path::new(&path), create_missing)?;
    // Check again now that the directory is open. The open descriptor keeps the storage from being
    // unmounted after this check.
    must_be_mounted()?;
    // `fstatfs` always reaches the server; it is not served from a cache.
    fstatfs(&storage)?;
    for folder in folders {
        let made = open_descendant_dir(storage.try_clone()?, Path::new(&folder), true);
        made.map_err(|error| {
            io::Error::other(format!("its directory {folder} cannot be created: {error}"))
        })?;
    }
    Ok(())
}

/// Returns whether `path` is a mount point. Reads only the mount table, so it cannot hang on a file
/// system.
pub(super) fn is_mounted(path: &str) -> io::Result<bool> {
    let mounts = fs::read("/proc/self/mountinfo")?;
    Ok(String::from_utf8_lossy(&mounts).lines().any(|line| line.split(' ').nth(4) == Some(path)))
}

/// Returns an `O_PATH` descriptor for a storage's directory. The allowlisted parent must exist.
pub(super) fn resolve_storage_dir(path: &Path, create_missing: bool) -> io::Result<OwnedFd> {
    let (listed, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    open_descendant_dir(open_dir_path(listed)?, Path::new(name), create_missing)
}
