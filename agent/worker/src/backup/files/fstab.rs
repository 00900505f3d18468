//! Finds the file systems of a guest's fstab(5) that are not mounted in the appliance.
//!
//! Their mount points look like empty folders, so a download would silently lack their data.
//! libguestfs does not report them: it omits an entry whose UUID or label is on none of the disks.

use peerage_guest::vm::files::GuestPath;
use peerage_vm::{Result, fail};

/// How an entry names a block device.
const DEVICE_PREFIXES: [&str; 5] = ["/dev/", "UUID=", "LABEL=", "PARTUUID=", "PARTLABEL="];

/// The drives for CDs and floppy disks, whose type is often `auto`.
const REMOVABLE_PREFIXES: [&str; 5] = ["/dev/sr", "/dev/scd", "/dev/cd", "/dev/dvd", "/dev/fd"];

/// The types that hold none of the guest's files, even if their entry names a device.
const IGNORED_TYPES: [&str; 6] = ["swap", "iso9660", "cd9660", "udf", "tmpfs", "devpts"];

/// Returns the mount points of the file systems on the guest's disks.
pub(super) fn local_mount_points(fstab: &str) -> Vec<GuestPath> {
    let mut points = Vec::new();
    for line in fstab.lines() {
        let [device, point, types, ..] = Vec::from_iter(line.split_whitespace())[..] else {
            continue;
        };
        if DEVICE_PREFIXES.iter().any(|prefix| device.starts_with(prefix))
            && !REMOVABLE_PREFIXES.iter().any(|prefix| device.starts_with(prefix))
            && !types.split(',').any(|kind| IGNORED_TYPES.contains(&kind))
            && point.starts_with('/')
        {
            points.push(GuestPath::from_bytes(point.replace(r"\040", " ").as_bytes()));
        }
    }
    points
}

/// The mount points that lack their file system.
#[derive(Default)]
pub(super) struct MissingMounts(pub(super) Vec<GuestPath>);

impl MissingMounts {
    /// Refuses a path at or below one of the mount points.
    pub(super) fn check_path(&self, path: &GuestPath) -> Result<()> {
        if let Some(point) = self.0.iter().find(|point| path.relative_to(point).is_some()) {
            fail!(
                Refused,
                "the file system of {point} could not be mounted: if the backup includes its disk, \
                 look for it in the folders /@..., or restore that disk"
            );
        }
        Ok(())
    }

    /// Refuses the archive of a folder above one of the mount points.
    pub(super) fn check_archive(&self, folder: &GuestPath) -> Result<()> {
        if let Some(point) = self.0.iter().find(|point| point.relative_to(folder).is_some()) {
            fail!(
                Refused,
                "an archive of {folder} would lack {point}, whose file system could not be mounted: \
                 download the other folders in it, or a single file system from the folders /@..."
            );
        }
        Ok(())
    }
}
