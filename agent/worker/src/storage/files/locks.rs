//! Checks QEMU's image locks, which keep two hosts from writing to one disk.

use std::fs::File;

use peerage_vm::host::mounts::Mount;
use peerage_vm::spec::FileRef;
use peerage_vm::{Result, fail};
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;
use rustix::process::{FlockType, fcntl_getlk};

use super::mount_table;

/// Returns whether another process has locked a file or a device. QEMU holds fcntl locks while it
/// has an image open, and a share passes them between hosts.
pub(crate) fn is_locked(file: &File, path: &str) -> Result<bool> {
    match fcntl_getlk(file, &FlockType::WriteLock.into()) {
        Ok(lock) => Ok(lock.is_some()),
        // The file system has no locks.
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => Ok(false),
        Err(error) => {
            fail!(Failed, "cannot determine whether {path} is in use: {error}; repair its storage")
        }
    }
}

/// Like [`is_locked`], but takes the lock for a moment. The file must be open for writing.
pub(crate) fn refuses_lock(file: File, path: &str) -> Result<bool> {
    match fcntl_lock(file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(false),
        Err(Errno::AGAIN | Errno::ACCESS) => Ok(true),
        Err(error) => {
            fail!(Failed, "cannot determine whether {path} is in use: {error}; repair its storage")
        }
    }
}

/// Checks that QEMU's image locks work, and that on NFS they reach the other hosts.
pub(crate) fn check_locks(file: &FileRef) -> Result<()> {
    let table = mount_table()?;
    let Some(mount) = Mount::containing(&table, &file.path()) else { return Ok(()) };
    if mount.has_mandatory_locks() {
        fail!(
            Refused,
            "the locks of SMB keep QEMU from writing to {}: use NFS, or add the mount option \
             nobrl, with which no lock stops another host from writing to a disk",
            mount.path
        );
    }
    if let Some(option) = mount.local_lock_option() {
        fail!(
            Refused,
            "{} is mounted with {option}, so nothing would stop two nodes from writing to one \
             disk: mount it without that option",
            mount.path
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rustix::fs::{Mode, OFlags, open};

    use super::*;

    #[test]
    fn failed_lock_query_does_not_count_as_unlocked() {
        // The kernel refuses a query on a descriptor that only names a path.
        let file = File::from(open("/", OFlags::PATH, Mode::empty()).unwrap());
        let error = is_locked(&file, "disk0").unwrap_err();
        assert!(error.message.starts_with("cannot determine whether disk0 is in use"), "{error}");
    }
}
