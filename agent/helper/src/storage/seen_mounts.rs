//! Remembers the mount on which a storage's directory was seen.
//!
//! If a disk is not mounted, its mount point is an ordinary directory of the file system above it.
//! A storage there would look healthy and empty, and its backups would fill the system disk.
//!
//! A record belongs to a directory and outlives the storage, because VMs may still have disks there.

use std::path::{Path, PathBuf};
use std::{fs, io};

use peerage_monitor_proto::resources::mounts::unescape;

use super::StorageError;
use super::probe::read_mount_table;
use super::records::{state_file_path, write_or_remove};
use crate::files::error_at;

/// The root, and the mounts that systemd adds for the helper's sandbox. Other processes may not
/// have those.
const IGNORED_MOUNTS: [&str; 8] =
    ["/", "/boot", "/efi", "/home", "/root", "/tmp", "/usr", "/var/tmp"];

/// Checks that the mount on which `directory` was last seen is present. It touches no storage.
///
/// # Errors
/// The mount is missing, or the record cannot be read.
pub fn check(directory: &str) -> Result<(), StorageError> {
    let path = record_path(directory);
    let record = path.display();
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound || !path.exists() => return Ok(()),
        Err(error) => return Err(error_at(&path, error).into()),
    };
    let seen = text.trim_end();
    let table = read_mount_table()?;
    if Path::new(&containing_mount(&table, directory)).starts_with(seen) {
        return Ok(());
    }
    Err(StorageError::Unreachable(format!(
        "the disk that was mounted at {seen} is missing, so nothing is written to {directory}: \
         mount it, or if the directory no longer has a disk of its own, run `rm {record}` as root"
    )))
}

/// Records the mount that contains `directory` now.
pub(crate) async fn remember(directory: &str) -> Result<(), StorageError> {
    let table = read_mount_table()?;
    let mount = containing_mount(&table, directory);
    // The disk may have gone since the probe.
    check(directory)?;
    if !IGNORED_MOUNTS.contains(&mount.as_str()) {
        write_or_remove(record_path(directory), Some(mount + "\n"), 0o644).await?;
    }
    Ok(())
}

fn record_path(directory: &str) -> PathBuf {
    state_file_path(directory, "disk")
}

/// Returns the innermost mount point at or above `directory`. An automount point counts, because
/// an access to it either mounts the disk or fails.
fn containing_mount(table: &str, directory: &str) -> String {
    // The fifth field is the mount point (proc_pid_mountinfo(5)).
    let points = table.lines().filter_map(|line| line.split(' ').nth(4)).map(unescape);
    let above = points.filter(|point| Path::new(directory).starts_with(point));
    above.max_by_key(String::len).unwrap_or_else(|| "/".to_owned())
}

#[cfg(test)]
mod tests {
    use super::containing_mount;

    #[test]
    fn innermost_mount_is_found_by_whole_components() {
        let table = "1 0 8:1 / / rw\n2 1 8:2 / /mnt/a rw\n3 1 8:3 / /big\\040disk rw";
        assert_eq!(containing_mount(table, "/mnt/a"), "/mnt/a");
        assert_eq!(containing_mount(table, "/mnt/ab"), "/");
        assert_eq!(containing_mount(table, "/big disk/vms"), "/big disk");
    }
}
