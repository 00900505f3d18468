//! Checks that the engine still has a storage's current disk.
//!
//! The engine bind-mounts the source directory of a pool once, when it starts (`Mount` in its
//! `driver_dir.go`). If another disk is then mounted at the storage's path, its containers go on
//! writing to the former one, which backups do not read and the next boot does not mount.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use peerage_base::task::spawn_blocking;
use serde_json::Value;

use super::{Incus, instance_path};
use crate::driver::EngineError;

/// The directories in which Incus and LXD mount their pools. A snap does so in a mount namespace of
/// its own, so its pools cannot be checked.
const POOL_DIRS: [(&str, &str); 2] =
    [("incus", "/var/lib/incus/storage-pools"), ("lxd", "/var/lib/lxd/storage-pools")];

/// The inode number of each Btrfs subvolume.
const SUBVOLUME_INODE: u64 = 256;

/// Returns a message with the remedy if the engine has mounted something else than the directory
/// `source` for a pool. It can block on a disk.
pub fn find_stale_pool_mount(pool: &str, source: &str) -> Option<String> {
    let source_dir = Path::new(source);
    // A volume group or a dataset is no path, and a sandbox can hide a storage's directory.
    if !source_dir.is_absolute() || !source_dir.parent()?.exists() {
        return None;
    }

    let (unit, dir) =
        POOL_DIRS.iter().find(|(_, dir)| is_stale(&Path::new(dir).join(pool), source_dir))?;
    // A restart does not release a pool on Btrfs, and a copy of its files would lack the subvolumes.
    if fs::metadata(Path::new(dir).join(pool)).is_ok_and(|root| root.ino() == SUBVOLUME_INODE) {
        return Some(format!(
            "{source} is not on the disk that Incus or LXD has open: mount that disk there again, \
             or, if the new one has its current files, stop the containers, and run \
             `umount {dir}/{pool}` and `systemctl restart {unit}` as root"
        ));
    }
    Some(format!(
        "{source} is not on the disk that Incus or LXD has open, so the current files of its \
         containers are in {dir}/{pool}: mount that disk there again, or stop the containers, \
         replace the first directory with a copy of the second, and run `systemctl restart {unit}` \
         as root"
    ))
}

fn is_stale(mount_point: &Path, source: &Path) -> bool {
    mount_point.join("containers").exists()
        && device_and_inode(mount_point) != device_and_inode(source)
}

fn device_and_inode(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).map(|dir| (dir.dev(), dir.ino())).ok()
}

/// Fails if a container of peerage would not start from its storage's current disk.
pub(super) async fn check_pool(incus: &mut Incus, id: &str) -> Result<(), EngineError> {
    let instance: Value = incus.get_metadata(&instance_path(id, "")).await?;
    let Some(name) = instance["devices"]["root"]["pool"].as_str().map(str::to_owned) else {
        return Ok(());
    };
    let pool: Value = incus.get_metadata(&format!("/1.0/storage-pools/{name}")).await?;
    let source = pool["config"]["source"].as_str().unwrap_or_default().to_owned();
    if pool["status"] == "Unavailable" {
        return Err(EngineError::failed(format!(
            "it could not open {source}, and tries again once a minute: see `peerage storage list`"
        )));
    }

    let problem = spawn_blocking(move || find_stale_pool_mount(&name, &source)).await;
    match problem.map_err(EngineError::failed)? {
        Some(problem) => Err(EngineError::failed(problem)),
        None => Ok(()),
    }
}
