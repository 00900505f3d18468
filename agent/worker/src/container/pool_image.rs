//! The Btrfs image file that holds the containers of a directory without project quotas.
//!
//! The engine enforces no size in a plain directory, so one container could fill the host's disk. In
//! the image, each has a quota, and its snapshots take no time. The file is sparse, and as large as
//! its file system. A mount unit of systemd attaches it before the engine starts.

use std::fs;
use std::path::Path;

use peerage_base::atomic_file::Replacement;
use peerage_helper::program::require_installed;
use peerage_storage::GUEST_UNITS;
use peerage_vm::Result;
use peerage_vm::container::Location;
use peerage_vm::spec::{FileRef, StorageDir};
use rustix::fs::{OFlags, fstatvfs};

use crate::error::{AtPath as _, run};
use crate::storage::files::{self, IfMissing};

/// Btrfs needs this much to work well.
const BYTES_MIN: u64 = 1 << 30;
/// This stays below the size limit of a file on ext4.
const BYTES_MAX: u64 = 15 << 40;

fn image_file(dir: &StorageDir) -> FileRef {
    dir.file(format!("{}.img", Location::IMAGE_MOUNT))
}

/// Returns whether this host can make and mount an image. A host that is itself a container cannot.
pub(super) fn is_supported() -> bool {
    let has_btrfs =
        fs::read_to_string("/proc/filesystems").is_ok_and(|list| list.contains("btrfs"));
    Path::new("/dev/loop-control").exists()
        && Path::new("/run/systemd/system").exists()
        && require_installed("mkfs.btrfs").is_ok()
        && (has_btrfs || run(&["modprobe", "--dry-run", "btrfs"]).is_ok())
}

/// Creates the image in `dir` and mounts it, as far as that is not done yet.
pub(super) fn provide(dir: &StorageDir) -> Result<()> {
    let image = image_file(dir);
    let path = image.path();
    let usage = fstatvfs(files::open_dir(dir, "", IfMissing::Fail)?).at(&dir.root)?;
    let bytes = usage.f_blocks.saturating_mul(usage.f_frsize).clamp(BYTES_MIN, BYTES_MAX);

    if !files::exists(&image)? {
        let unfinished = dir.file(format!("{}.new", image.file));
        let file = files::open(&unfinished, OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC)?;
        file.set_len(bytes).at(&path)?;
        run(&["mkfs.btrfs", "--quiet", "--metadata", "single", &unfinished.path()])?;
        file.sync_all().at(&path)?;
        files::rename(&unfinished, &image.file)?;
    }
    let mount_point = dir.file(Location::IMAGE_MOUNT).path();
    mount(&path, &mount_point)?;

    // The storage's file system may have grown.
    let file = files::open(&image, OFlags::WRONLY)?;
    if file.metadata().at(&path)?.len() + BYTES_MIN < bytes {
        file.set_len(bytes).at(&path)?;
        let device = run(&["findmnt", "--noheadings", "--output=SOURCE", &mount_point])?;
        run(&["losetup", "--set-capacity", device.trim()])?;
        run(&["btrfs", "filesystem", "resize", "max", &mount_point])?;
    }
    Ok(())
}

fn mount(image: &str, mount_point: &str) -> Result<()> {
    let unit = run(&["systemd-escape", "--path", "--suffix=mount", mount_point])?;
    let unit = unit.trim();
    // `discard` gives the space of deleted files back to the storage.
    let text = format!(
        "[Unit]\nDescription=peerage containers\nBefore={GUEST_UNITS} snap.lxd.daemon.service\n\n\
         [Mount]\nWhat={image}\nWhere={mount_point}\nType=btrfs\nOptions=loop,discard=async,nofail\n\n\
         [Install]\nWantedBy=multi-user.target incus.service lxd.service\n"
    )
    .replace('%', "%%");

    let path = format!("/etc/systemd/system/{unit}");
    if fs::read_to_string(&path).ok().as_ref() != Some(&text) {
        Replacement::new(&path).mode(0o644).write(text.as_bytes()).at(&path)?;
        run(&["systemctl", "daemon-reload"])?;
    }
    run(&["systemctl", "enable", "--no-reload", "--now", "--", unit]).map(drop)
}
