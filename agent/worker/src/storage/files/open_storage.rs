//! Reads many files of one storage, with a single check that it is mounted.
//!
//! That check reads the mount table, which takes far longer than to open a file. The descriptor of
//! the storage's root stays with the file system that has passed it.

use std::fs::File;
use std::os::fd::OwnedFd;

use peerage_helper::files::nofollow::{open_descendant_dir, reopen_readable};
use peerage_vm::Result;
use peerage_vm::spec::{FileRef, StorageDir};
use rustix::fs::OFlags;

use super::{IfMissing, open_in, resolve_dir, sorted_names};
use crate::error::{AtPath as _, optional};

/// The root directory of a storage.
pub(crate) struct OpenStorage {
    dir: StorageDir,
    root: OwnedFd,
}

impl OpenStorage {
    pub(crate) fn new(dir: &StorageDir) -> Result<Self> {
        Ok(Self { dir: dir.clone(), root: resolve_dir(dir, "", IfMissing::Fail)? })
    }

    /// Like [`open`](super::open), for reading.
    pub(crate) fn open(&self, file: &FileRef) -> Result<File> {
        let (subdir, _) = file.split();
        open_in(self.resolve(&file.dir.file(subdir))?, file, OFlags::RDONLY)
    }

    /// Like [`list`](super::list).
    pub(crate) fn list(&self, subdir: &FileRef) -> Result<Vec<String>> {
        match optional(self.resolve(subdir))? {
            Some(resolved) => sorted_names(&reopen_readable(resolved).at(subdir.path())?, subdir),
            None => Ok(Vec::new()),
        }
    }

    fn resolve(&self, subdir: &FileRef) -> Result<OwnedFd> {
        if subdir.dir != self.dir {
            // A symbolic link in the storage's path has changed.
            return resolve_dir(&subdir.dir, &subdir.file, IfMissing::Fail);
        }
        let root = self.root.try_clone().at(&self.dir.root)?;
        let creates = false;
        open_descendant_dir(root, subdir.file.as_ref(), creates).at(subdir.path())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn reads_stay_in_the_opened_storage_and_follow_no_link() {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path().canonicalize().unwrap().join("storage");
        fs::create_dir_all(root.join("dump")).unwrap();
        fs::write(root.join("dump/file"), "").unwrap();
        symlink("dump", root.join("linked")).unwrap();
        symlink("file", root.join("dump/link")).unwrap();
        let dir = StorageDir { storage: None, root: root.display().to_string(), mount_point: None };
        let storage = OpenStorage::new(&dir).unwrap();

        // As after an unmount, the path now leads to an empty directory.
        fs::rename(&root, root.with_file_name("away")).unwrap();
        fs::create_dir(&root).unwrap();

        assert_eq!(storage.list(&dir.file("dump")).unwrap(), [".", "..", "file", "link"]);
        assert!(storage.list(&dir.file("none")).unwrap().is_empty());
        assert!(storage.open(&dir.file("dump/file")).is_ok());
        for refused in ["linked/file", "dump/link"] {
            assert!(optional(storage.open(&dir.file(refused))).is_err(), "{refused}");
        }
    }
}
