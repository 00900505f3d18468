//! Atomic, durable file replacement: write a temporary file, sync it, rename it over the
//! destination, and sync the directory. Everything here blocks.
//!
//! Readers see the old file or the new one, also after a power failure. No symbolic link is followed
//! at the temporary name or at the destination.
//!
//! The `tempfile` crate does not suffice: it syncs nothing, and it addresses files only by path,
//! while the privileged helper must work relative to a directory descriptor.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, CWD, Mode, OFlags, RenameFlags, fsync, linkat, openat, renameat, renameat_with,
    unlinkat,
};
use rustix::io::Errno;

/// What a [`Replacement`] syncs to disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// The file and its directory.
    Full,
    /// The file, and its directory unless that is write-only or its file system cannot sync a
    /// directory. Any other failure is an error.
    BestEffort,
    /// Nothing. For files that need not survive a reboot, such as those in `/run`.
    Volatile,
}

/// The description of how to replace one file.
///
/// [`write`](Self::write) does everything. A caller with work between the steps calls
/// [`stage`](Self::stage), and then [`commit`](Self::commit) or [`discard`](Self::discard). Dropping
/// this value does no I/O, so a cancelled task never blocks on a file system that hangs.
///
/// Concurrent replacements of one file need different temporary paths.
#[derive(Debug, Clone)]
#[must_use]
pub struct Replacement<'a> {
    dir: BorrowedFd<'a>,
    path: PathBuf,
    temp_path: PathBuf,
    mode: u32,
    durability: Durability,
    overwrites: bool,
}

impl<'a> Replacement<'a> {
    /// Describes a durable replacement of `path` by a file with mode 0600. The temporary file is
    /// `path` with the extension `new`, so a `path` that has this extension needs another
    /// [`temp_path`](Self::temp_path).
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self::in_dir(CWD, path)
    }

    /// Describes a replacement like [`new`](Self::new), with both paths relative to an open
    /// directory.
    pub fn in_dir(dir: BorrowedFd<'a>, path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        let temp_path = path.with_extension("new");
        Self { dir, path, temp_path, mode: 0o600, durability: Durability::Full, overwrites: true }
    }

    /// Sets the path of the temporary file, which must be on the destination's file system.
    pub fn temp_path(self, temp_path: impl Into<PathBuf>) -> Self {
        Self { temp_path: temp_path.into(), ..self }
    }

    /// Sets the mode with which the file is created. The umask applies.
    pub fn mode(self, mode: u32) -> Self {
        Self { mode, ..self }
    }

    /// Sets what is synced.
    pub fn durability(self, durability: Durability) -> Self {
        Self { durability, ..self }
    }

    /// Sets whether an existing destination is replaced. If not, it causes
    /// [`io::ErrorKind::AlreadyExists`].
    pub fn overwrite(self, overwrites: bool) -> Self {
        Self { overwrites, ..self }
    }

    /// Replaces the file with one that contains `bytes`.
    pub fn write(&self, bytes: &[u8]) -> io::Result<()> {
        self.write_with(|file| file.write_all(bytes))
    }

    /// Replaces the file with one that `fill` writes. `fill` may also set its owner and mode.
    ///
    /// # Errors
    /// Any I/O error. No temporary file is left. The old file stays, unless only the sync of the
    /// directory failed.
    pub fn write_with(&self, fill: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
        self.stage(fill)?;
        self.commit()
    }

    /// Creates the temporary file, passes it to `fill` and syncs it.
    ///
    /// # Errors
    /// Any I/O error. The temporary file is then removed.
    pub fn stage(&self, fill: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
        let mut file = self.create_temp_file()?;
        let staged = fill(&mut file).and_then(|()| match self.durability {
            Durability::Full | Durability::BestEffort => file.sync_all(),
            Durability::Volatile => Ok(()),
        });
        // NFS would keep an open file under another name.
        drop(file);
        staged.inspect_err(|_| drop(self.discard()))
    }

    /// Creates the temporary file, in place of one that a crash has left. For asynchronous writers,
    /// which cannot use [`stage`](Self::stage) and must sync the file themselves.
    pub fn create_temp_file(&self) -> io::Result<File> {
        if self.temp_path == self.path {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        self.discard()?;
        // `O_EXCL` also fails on a symbolic link that has appeared since.
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        Ok(openat(self.dir, &self.temp_path, flags, Mode::from_raw_mode(self.mode))?.into())
    }

    /// Renames the temporary file to the destination, and syncs the destination's directory.
    ///
    /// # Errors
    /// Any I/O error. The temporary file is then removed. If only the sync failed, the new file is
    /// in place, but may not survive a power failure.
    pub fn commit(&self) -> io::Result<()> {
        self.rename().inspect_err(|_| drop(self.discard()))?;
        match self.durability {
            Durability::Full => sync_parent_dir_at(self.dir, &self.path),
            Durability::BestEffort => match open_parent_dir(self.dir, &self.path) {
                Ok(parent) => sync_dir(parent),
                // A sync needs read access, which a drop directory for backups does not give.
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
                Err(error) => Err(error),
            },
            Durability::Volatile => Ok(()),
        }
    }

    /// Removes the temporary file, if there is one.
    pub fn discard(&self) -> io::Result<()> {
        match unlinkat(self.dir, &self.temp_path, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn rename(&self) -> io::Result<()> {
        let dir = self.dir;
        let from = &self.temp_path;
        let to = &self.path;
        if self.overwrites {
            return Ok(renameat(dir, from, dir, to)?);
        }
        match renameat_with(dir, from, dir, to, RenameFlags::NOREPLACE) {
            // NFS does not support the flag, but a link also fails if the destination exists.
            Err(Errno::INVAL | Errno::NOSYS) => {
                linkat(dir, from, dir, to, AtFlags::empty())?;
                let _ = self.discard();
                Ok(())
            }
            renamed => Ok(renamed?),
        }
    }
}

/// Renames a file or directory, and syncs the directory of its new name. Unlike
/// [`Replacement::commit`], it keeps `from` if the rename fails.
pub fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    rename_durably_at(CWD, from, to)
}

/// Does what [`rename_durably`] does, with both paths relative to an open directory.
pub fn rename_durably_at(dir: BorrowedFd<'_>, from: &Path, to: &Path) -> io::Result<()> {
    renameat(dir, from, dir, to)?;
    sync_parent_dir_at(dir, to)
}

/// Syncs the directory that contains `path`, so that a new name in it survives a power failure.
pub fn sync_parent_dir(path: &Path) -> io::Result<()> {
    sync_parent_dir_at(CWD, path)
}

/// Syncs an open directory, so that the changes to its entries survive a power failure. Also
/// succeeds if the file system does not support that, as some network file systems do not.
///
/// # Errors
/// Any other I/O error. A descriptor that was opened with `O_PATH` cannot be synced.
pub fn sync_dir(dir: impl AsFd) -> io::Result<()> {
    match fsync(dir) {
        // Linux returns `EINVAL` if the file system lacks the operation. A file server or a FUSE
        // daemon can return the others.
        Ok(()) | Err(Errno::INVAL | Errno::NOTSUP | Errno::NOSYS) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn sync_parent_dir_at(dir: BorrowedFd<'_>, path: &Path) -> io::Result<()> {
    Ok(fsync(open_parent_dir(dir, path)?)?)
}

fn open_parent_dir(dir: BorrowedFd<'_>, path: &Path) -> io::Result<OwnedFd> {
    let parent = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(openat(dir, parent, flags, Mode::empty())?)
}

#[cfg(test)]
mod tests;
