//! Permissions and locking of the data directory: only our user may read it, and only one agent may
//! use it at a time.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions, TryLockError};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use super::{StoreError, files};

/// The directory of `fsck`, present if the data directory is its own file system. It belongs to
/// root, so ownership checks skip it.
const LOST_AND_FOUND: &str = "lost+found";

/// Maximum nesting depth of the data directory: `backup/NAME/journal`.
const DEPTH_MAX: usize = 3;

/// A data directory locked by this process. The lock is released on drop, or when the process exits
/// for any reason.
#[derive(Debug)]
pub struct Folder {
    path: PathBuf,
    /// The open lock file. It is never deleted, because two agents could then lock different files
    /// with the same name.
    lock: File,
}

impl Folder {
    /// Opens and locks a data directory, creating it if needed. Permissions are tightened to 0700
    /// for directories and 0600 for files, with a warning if they were wider.
    ///
    /// # Errors
    /// [`StoreError::InUse`], [`StoreError::WrongOwner`], or an I/O error.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(path)
            .map_err(StoreError::at("create", path))?;
        enforce_private_permissions(path, 0)?;
        let lock_path = path.join("lock");
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let mut lock = files::open_regular_file(&lock_path, &mut options)
            .map_err(StoreError::at("open", &lock_path))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let text = files::read_small_file(&lock_path).ok().flatten();
                let text = text.and_then(|text| String::from_utf8(text).ok());
                let pid = text.and_then(|text| text.trim().parse().ok());
                return Err(StoreError::InUse { folder: path.to_owned(), pid });
            }
            Err(TryLockError::Error(e)) => return Err(StoreError::from_io("lock", &lock_path, &e)),
        }
        lock.set_len(0)
            .and_then(|()| writeln!(lock, "{}", std::process::id()))
            .map_err(StoreError::at("write", &lock_path))?;
        Ok(Self { path: path.to_owned(), lock })
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Folder {
    /// Unlocks explicitly. A child process that was just forked holds the same lock until it
    /// executes its program, so closing the file alone would keep the folder locked until then.
    fn drop(&mut self) {
        if let Err(error) = self.lock.unlock() {
            tracing::warn!(%error, path = %self.path.display(), "the data directory stays locked");
        }
    }
}

/// Recursively removes group and other permissions, and fails if a file belongs to another user.
/// Skips symbolic links, since the agent creates none.
fn enforce_private_permissions(path: &Path, depth: usize) -> Result<(), StoreError> {
    let metadata = fs::symlink_metadata(path).map_err(StoreError::at("look at", path))?;
    // The data directory itself may be a link, which is followed.
    if metadata.is_symlink() && depth > 0 {
        return Ok(());
    }
    let metadata = fs::metadata(path).map_err(StoreError::at("look at", path))?;
    let us = rustix::process::geteuid().as_raw();
    if metadata.uid() != us {
        return Err(StoreError::WrongOwner { path: path.to_owned(), owner: metadata.uid(), us });
    }
    if metadata.mode() & 0o077 != 0 {
        tracing::warn!(path = %path.display(), "was open to other users; closed it to them");
        let mode = if metadata.is_dir() { 0o700 } else { 0o600 };
        fs::set_permissions(path, Permissions::from_mode(mode))
            .map_err(StoreError::at("chmod", path))?;
    }
    if metadata.is_dir() && depth < DEPTH_MAX {
        for entry in fs::read_dir(path).map_err(StoreError::at("read", path))? {
            let entry = entry.map_err(StoreError::at("read", path))?;
            if depth > 0 || entry.file_name() != LOST_AND_FOUND {
                enforce_private_permissions(&entry.path(), depth + 1)?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn permission_bits(path: &Path) -> u32 {
        fs::metadata(path).unwrap().mode() & 0o777
    }

    #[test]
    fn second_agent_is_refused_with_path_and_pid() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("data");
        let first = Folder::open(&path).unwrap();
        let refused = Folder::open(&path).unwrap_err();
        let pid = Some(std::process::id());
        assert_eq!(refused, StoreError::InUse { folder: path.clone(), pid });
        drop(first);
        Folder::open(&path).unwrap();
    }

    #[test]
    fn open_tightens_permissions_recursively() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("data");
        fs::create_dir_all(path.join("backup/old")).unwrap();
        fs::write(path.join("backup/old/journal"), "x").unwrap();
        for wide in ["", "backup", "backup/old"] {
            fs::set_permissions(path.join(wide), Permissions::from_mode(0o755)).unwrap();
        }
        fs::set_permissions(path.join("backup/old/journal"), Permissions::from_mode(0o644))
            .unwrap();
        let _folder = Folder::open(&path).unwrap();
        assert_eq!(permission_bits(&path), 0o700);
        assert_eq!(permission_bits(&path.join("backup/old")), 0o700);
        assert_eq!(permission_bits(&path.join("backup/old/journal")), 0o600);
        assert_eq!(permission_bits(&path.join("lock")), 0o600);
    }
}
