//! Opens the files on a storage without following symbolic links.
//!
//! The worker runs as root, and another host could plant a link to any file of this host.
//!
//! A `StorageDir` is the root directory of a storage, and a `FileRef` adds a path relative to it.
//! A *record* is a small JSON file that peerage keeps on a storage.

mod locks;
mod open_storage;
mod permissions;

use std::fs::{self, File};
use std::io::{ErrorKind, Read as _};
use std::os::fd::{AsFd as _, OwnedFd};

use peerage_base::atomic_file::{Replacement, rename_durably_at};
use peerage_helper::files::nofollow::{
    list_names, open_descendant_dir, open_dir_path, reopen_readable, unlink_if_exists,
};
use peerage_helper::storage::seen_mounts;
use peerage_vm::host::mounts::Mount;
use peerage_vm::spec::{FileRef, StorageDir};
use peerage_vm::{Result, fail};
use rustix::fs::{AtFlags, OFlags, fcntl_setfl, openat, unlinkat};
use rustix::io::Errno;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) use self::locks::{check_locks, is_locked, refuses_lock};
pub(crate) use self::open_storage::OpenStorage;
pub(crate) use self::permissions::{give_to_qemu, let_qemu_read, make_image_private};
use crate::error::{AtPath as _, optional};
use crate::state::durable;

/// Maximum size of peerage's own records on a storage, in bytes.
const RECORD_BYTES_MAX: u64 = 1 << 20;

/// What to do if a directory does not exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfMissing {
    Create,
    Fail,
}

pub(crate) fn mount_table() -> Result<String> {
    let path = "/proc/self/mountinfo";
    Ok(String::from_utf8_lossy(&fs::read(path).at(path)?).into_owned())
}

/// Opens a subdirectory. A storage that is unavailable is never reported as "not found", so that
/// nobody concludes that its files are gone.
pub(crate) fn open_dir(dir: &StorageDir, subdir: &str, if_missing: IfMissing) -> Result<OwnedFd> {
    let path_fd = resolve_dir(dir, subdir, if_missing)?;
    reopen_readable(path_fd).at(dir.file(subdir).path())
}

/// Returns an `O_PATH` descriptor for a subdirectory, which needs no permission to read it.
fn resolve_dir(dir: &StorageDir, subdir: &str, if_missing: IfMissing) -> Result<OwnedFd> {
    // Open the root first, because its descriptor keeps the storage from being unmounted after the
    // check. A missing mount is the more helpful error, so a failure to open is reported second.
    let opened_root = open_dir_path(dir.root.as_ref());
    check_mounted(dir)?;
    if let Err(why) = seen_mounts::check(&dir.root) {
        fail!(Refused, "{why}");
    }
    let root = match opened_root {
        Ok(root) => root,
        Err(error) => fail!(Refused, "{} is unavailable: {error}", dir.root),
    };

    let path = dir.file(subdir).path();
    let creates = if_missing == IfMissing::Create;
    open_descendant_dir(root, subdir.as_ref(), creates).at(&path)
}

fn check_mounted(dir: &StorageDir) -> Result<()> {
    let Some(mount_point) = &dir.mount_point else { return Ok(()) };
    let table = mount_table()?;
    let is_mounted =
        Mount::containing(&table, mount_point).is_some_and(|mount| mount.path == *mount_point);
    if !is_mounted {
        fail!(Refused, "nothing is mounted at {at}: see `peerage storage list`", at = mount_point);
    }
    Ok(())
}

/// Opens a regular file. With `O_CREAT`, its directory is created too.
pub(crate) fn open(file: &FileRef, flags: OFlags) -> Result<File> {
    let (subdir, _) = file.split();
    let if_missing =
        if flags.contains(OFlags::CREATE) { IfMissing::Create } else { IfMissing::Fail };
    open_in(open_dir(&file.dir, subdir, if_missing)?, file, flags)
}

/// Opens a regular file, given its directory.
fn open_in(dir: OwnedFd, file: &FileRef, flags: OFlags) -> Result<File> {
    let (_, name) = file.split();
    let path = file.path();

    // Opening a FIFO would block, so `O_NONBLOCK` is set until the file is known to be regular.
    let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let opened = match openat(dir, name, flags, 0o600.into()) {
        Err(Errno::LOOP) => fail!(Refused, "{path} is a symbolic link, which is not followed"),
        opened => File::from(opened.at(&path)?),
    };
    if !opened.metadata().at(&path)?.is_file() {
        fail!(Refused, "{path} is not a regular file");
    }
    // This clears `O_NONBLOCK`, and also `O_DIRECT` and `O_APPEND`.
    fcntl_setfl(&opened, OFlags::empty()).at(&path)?;
    Ok(opened)
}

pub(crate) fn exists(file: &FileRef) -> Result<bool> {
    Ok(optional(open(file, OFlags::RDONLY))?.is_some())
}

/// Returns the sorted names in a subdirectory, which need not exist.
pub(crate) fn list(dir: &StorageDir, subdir: &str) -> Result<Vec<String>> {
    let Some(opened) = optional(open_dir(dir, subdir, IfMissing::Fail))? else {
        return Ok(Vec::new());
    };
    sorted_names(&opened, &dir.file(subdir))
}

fn sorted_names(opened: &OwnedFd, dir: &FileRef) -> Result<Vec<String>> {
    let mut names = list_names(opened).at(dir.path())?;
    names.sort();
    Ok(names)
}

/// Renames a file within its directory, durably.
pub(crate) fn rename(file: &FileRef, new_name: &str) -> Result<()> {
    let (subdir, name) = file.split();
    let dir = open_dir(&file.dir, subdir, IfMissing::Fail)?;
    rename_durably_at(dir.as_fd(), name.as_ref(), new_name.as_ref()).at(file.path())
}

/// Removes a file durably, if it exists.
pub(crate) fn remove(file: &FileRef) -> Result<()> {
    unlink(file)?;
    // Even a missing file needs the sync, which may have failed in an earlier attempt.
    optional(sync_parent(file)).map(drop)
}

/// Removes a file, if it exists, without syncing its directory.
pub(crate) fn unlink(file: &FileRef) -> Result<()> {
    let (subdir, name) = file.split();
    if let Some(dir) = optional(open_dir(&file.dir, subdir, IfMissing::Fail))? {
        unlink_if_exists(&dir, name).at(file.path())?;
    }
    Ok(())
}

/// Removes the directory that contained a file, if it is empty.
pub(crate) fn remove_parent(file: &FileRef) {
    let (parent_path, _) = file.split();
    let parent = file.dir.file(parent_path);
    let (grandparent_path, parent_name) = parent.split();
    if let Ok(grandparent) = open_dir(&parent.dir, grandparent_path, IfMissing::Fail) {
        // This is meant to fail if the directory has other files. An empty leftover is harmless.
        let _ = unlinkat(grandparent, parent_name, AtFlags::REMOVEDIR);
    }
}

/// Syncs the directory that contains a file.
pub(crate) fn sync_parent(file: &FileRef) -> Result<()> {
    let (subdir, _) = file.split();
    let parent = open_dir(&file.dir, subdir, IfMissing::Fail)?;
    durable::sync_dir(parent, &file.dir.file(subdir).path())
}

/// Syncs the directories from a new file up to the root of its storage. Each may have a new entry.
/// Skips those that this process may not read.
pub(crate) fn sync_parents(file: &FileRef) -> Result<()> {
    let relative_path = &file.file;
    for (end, _) in relative_path.rmatch_indices('/') {
        sync_dir_if_readable(&file.dir, &relative_path[..end])?;
    }
    let storage_root = "";
    sync_dir_if_readable(&file.dir, storage_root)
}

fn sync_dir_if_readable(dir: &StorageDir, subdir: &str) -> Result<()> {
    let path = dir.file(subdir).path();
    let path_fd = resolve_dir(dir, subdir, IfMissing::Fail)?;
    match reopen_readable(path_fd) {
        Ok(readable) => durable::sync_dir(readable, &path),
        // fsync needs a readable descriptor. An export with root_squash may only let this host pass
        // through its upper directories, as with the mode 0711.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        Err(error) => Err(error).at(&path),
    }
}

pub(crate) fn read_record(file: &FileRef) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let opened = open(file, OFlags::RDONLY)?;
    opened.take(RECORD_BYTES_MAX).read_to_end(&mut bytes).at(file.path())?;
    Ok(bytes)
}

pub(crate) fn read_json<T: DeserializeOwned>(file: &FileRef) -> Result<T> {
    match serde_json::from_slice(&read_record(file)?) {
        Ok(record) => Ok(record),
        Err(_) => fail!(Failed, "{} is damaged", file.path()),
    }
}

/// Replaces a record, unless it is unchanged.
pub(crate) fn write_json(file: &FileRef, value: &impl Serialize) -> Result<()> {
    let (subdir, name) = file.split();
    let value = serde_json::json!(value);
    let is_unchanged = read_json(file).as_ref() == Ok(&value);
    if !is_unchanged {
        let dir = open_dir(&file.dir, subdir, IfMissing::Create)?;
        let replacement = Replacement::in_dir(dir.as_fd(), name).temp_path(format!("{name}.new"));
        durable::replace(replacement, format!("{value:#}\n").as_bytes(), &file.path())?;
    }
    // Even an unchanged record needs the sync, which may have failed in an earlier attempt.
    sync_parent(file)
}

/// Removes a record, and what an interrupted write has left of it.
pub(crate) fn remove_json(file: &FileRef) -> Result<()> {
    let temporary = file.dir.file(format!("{}.new", file.file));
    unlink(&temporary)?;
    remove(file)
}

#[cfg(test)]
mod tests;
