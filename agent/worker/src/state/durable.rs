//! The writes and syncs on whose order a recovery depends. They are in one place so that a test can
//! fail each of them. An argument `path` names the file or directory in an error.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::fd::AsFd;

use peerage_base::atomic_file::{self, Durability, Replacement};
use peerage_vm::Result;

use crate::error::{AtPath as _, optional};
#[cfg(test)]
use crate::tests::step;

/// Replaces a file atomically with synced contents. The caller must then sync the directory.
pub(crate) fn replace(replacement: Replacement<'_>, bytes: &[u8], path: &str) -> Result<()> {
    let replacement = replacement.durability(Durability::Full);
    step("stage", path, || replacement.stage(|file| file.write_all(bytes)).at(path))?;
    step("rename", path, || replacement.durability(Durability::Volatile).commit().at(path))
}

/// Removes a file that is not on a storage, and returns whether it has existed.
pub(crate) fn unlink(path: &str) -> Result<bool> {
    step("unlink", path, || Ok(optional(fs::remove_file(path).at(path))?.is_some()))
}

pub(crate) fn sync_file(file: &File, path: &str) -> Result<()> {
    step("sync_file", path, || file.sync_all().at(path))
}

/// Syncs a directory, unless its file system does not support that.
pub(crate) fn sync_dir(dir: impl AsFd, path: &str) -> Result<()> {
    step("sync_dir", path, || atomic_file::sync_dir(dir).at(path))
}

#[cfg(not(test))]
fn step<T>(_name: &'static str, _path: &str, effect: impl FnOnce() -> Result<T>) -> Result<T> {
    effect()
}
