//! Writes files in allowlisted directories. Files are replaced atomically, and no symlink is
//! followed below the allowlisted directory.

use std::ffi::{OsStr, OsString};
use std::fs::{File, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use nix::unistd::{Group, User};
use peerage_model::helper::NewFile;
use rustix::fs::{AtFlags, Mode, OFlags, fsync, linkat, openat, renameat, statat};
use rustix::io::Errno;

use super::nofollow;

/// A file to be written, with an open descriptor of its directory. Renaming the directories above
/// it does not change the destination.
#[derive(Debug)]
pub(super) struct FileDraft {
    file: NewFile,
    owner: FileOwner,
    folder: OwnedFd,
    /// The file's name within the directory.
    name: OsString,
}

/// The numeric user and group ids of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FileOwner {
    user: u32,
    group: u32,
}

impl FileOwner {
    /// Resolves the requested owner of a file. Fails if this host has no such user or group.
    fn resolve_for_file(file: &NewFile) -> io::Result<Self> {
        let missing =
            |what: &str, name: &str| io::Error::other(format!("this node has no {what} {name}"));
        let user = match &file.owner {
            None => rustix::process::geteuid().as_raw(),
            Some(name) => match User::from_name(name) {
                Ok(Some(user)) => user.uid.as_raw(),
                _ => return Err(missing("user", name)),
            },
        };
        let group = match &file.group {
            None => rustix::process::getegid().as_raw(),
            Some(name) => match Group::from_name(name) {
                Ok(Some(group)) => group.gid.as_raw(),
                _ => return Err(missing("group", name)),
            },
        };
        Ok(Self { user, group })
    }
}

impl FileDraft {
    /// Opens the parent directory of a file below an allowlisted directory, creating intermediate
    /// directories.
    ///
    /// # Errors
    /// If the allowlisted directory is missing, a path component is not a directory, or the owner
    /// does not exist on this host.
    pub(super) fn new(allowed_dir: &Path, file: NewFile) -> io::Result<Self> {
        let owner = FileOwner::resolve_for_file(&file)?;
        let below = file.path.strip_prefix(allowed_dir).map_err(io::Error::other)?.to_owned();
        let parts = below.parent().zip(below.file_name());
        let (between, name) = parts.ok_or_else(|| io::Error::other("it is no plain path"))?;
        let folder = nofollow::reopen_readable(nofollow::open_descendant_dir(
            nofollow::open_dir_path(allowed_dir)?,
            between,
            true,
        )?)?;
        Ok(Self { file, owner, folder, name: name.to_owned() })
    }

    /// Creates a draft in an open directory, using the last component of the file's path.
    ///
    /// # Errors
    /// If the owner does not exist on this host.
    pub(super) fn in_open_dir(folder: &OwnedFd, file: NewFile) -> io::Result<Self> {
        let name = file.path.file_name().ok_or_else(|| io::Error::other("it is no plain path"))?;
        let (name, owner) = (name.to_owned(), FileOwner::resolve_for_file(&file)?);
        Ok(Self { file, owner, folder: folder.try_clone()?, name })
    }

    /// Creates a draft that edits the text of an existing file and preserves its owner and mode. A
    /// missing file is treated as empty.
    ///
    /// # Errors
    /// If it is not a regular text file.
    pub(super) fn edit_existing(
        path: &Path,
        change: impl FnOnce(&str) -> io::Result<String>,
    ) -> io::Result<Self> {
        let file = NewFile { path: path.to_owned(), ..NewFile::default() };
        let mut draft = Self::new(Path::new("/"), file)?;
        let Some(mut found) = draft.open_existing()? else {
            draft.file = NewFile { text: change("")?, mode: 0o644, ..draft.file };
            return Ok(draft);
        };
        let metadata = found.metadata()?;
        let mut old = String::new();
        found.read_to_string(&mut old)?;
        draft.owner = FileOwner { user: metadata.uid(), group: metadata.gid() };
        draft.file = NewFile { text: change(&old)?, mode: metadata.mode() & 0o7777, ..draft.file };
        Ok(draft)
    }

    /// Returns the destination path.
    pub(super) fn path(&self) -> &Path {
        &self.file.path
    }

    /// Returns the temporary path of the new file before it is installed.
    pub(super) fn temp_path(&self) -> PathBuf {
        self.file.path.with_file_name(self.sibling_name("new"))
    }

    /// Returns whether the destination is missing or differs in content, owner or mode.
    ///
    /// # Errors
    /// If it cannot be read, or is not a regular file.
    pub(super) fn differs_from_existing(&self) -> io::Result<bool> {
        let Self { file, owner, .. } = self;
        let Some(found) = self.open_existing()? else { return Ok(true) };
        let metadata = found.metadata()?;
        let metadata_matches = (metadata.uid(), metadata.gid()) == (owner.user, owner.group)
            && metadata.mode() & 0o7777 == file.mode
            && metadata.len() == file.text.len() as u64;
        if !metadata_matches {
            return Ok(true);
        }
        let mut text = Vec::with_capacity(file.text.len());
        found.take(file.text.len() as u64 + 1).read_to_end(&mut text)?;
        Ok(text != file.text.as_bytes())
    }

    /// Opens the existing destination file, if any. Fails if it is not a regular file.
    fn open_existing(&self) -> io::Result<Option<File>> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let found = match openat(&self.folder, &self.name, flags, Mode::empty()) {
            Ok(found) => File::from(found),
            Err(Errno::NOENT) => return Ok(None),
            Err(Errno::LOOP) => {
                return Err(io::Error::other("it is a link, and no link is followed"));
            }
            Err(error) => return Err(error.into()),
        };
        match found.metadata()?.is_file() {
            true => Ok(Some(found)),
            false => Err(io::Error::other("it is no plain file")),
        }
    }

    /// Writes the new file under its temporary name.
    ///
    /// # Errors
    /// If the write fails.
    pub(super) fn write_temp_file(&self) -> io::Result<()> {
        self.remove_temp_file()?;
        self.write_new_file(&self.sibling_name("new"))
    }

    /// Writes the file directly to its destination, not atomically. Use only in a new directory
    /// that has no readers yet.
    pub(super) fn write_in_place(&self) -> io::Result<()> {
        self.write_new_file(&self.name)
    }

    fn write_new_file(&self, name: &OsStr) -> io::Result<()> {
        let Self { file, owner, .. } = self;
        let flags =
            OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut new = File::from(openat(&self.folder, name, flags, Mode::RUSR | Mode::WUSR)?);
        new.write_all(file.text.as_bytes())?;
        fchown(&new, Some(owner.user), Some(owner.group))?;
        new.set_permissions(Permissions::from_mode(file.mode))?;
        new.sync_all()
    }

    /// Removes the temporary file.
    pub(super) fn remove_temp_file(&self) -> io::Result<()> {
        self.unlink(&self.sibling_name("new"))
    }

    /// Renames the temporary file to the destination.
    pub(super) fn rename_into_place(&self) -> io::Result<()> {
        renameat(&self.folder, self.sibling_name("new"), &self.folder, &self.name)?;
        Ok(fsync(&self.folder)?)
    }

    /// Keeps a backup link to the current file for [`restore_previous`](Self::restore_previous).
    pub(super) fn back_up_previous(&self) -> io::Result<()> {
        let last = self.sibling_name("last");
        match linkat(&self.folder, &self.name, &self.folder, &last, AtFlags::empty()) {
            Err(Errno::NOENT) => {
                // An empty file with mode 0 records that there was no previous file.
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                openat(&self.folder, &last, flags, Mode::empty())?;
                Ok(())
            }
            done => Ok(done?),
        }
    }

    /// Restores the previous file from its backup link, if there is one.
    pub(super) fn restore_previous(&self) -> io::Result<()> {
        let last = self.sibling_name("last");
        let found = match statat(&self.folder, &last, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(found) => found,
            Err(Errno::NOENT) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        let there_was_none = found.st_size == 0 && found.st_mode & 0o7777 == 0;
        if there_was_none {
            self.unlink(&self.name)?;
            self.unlink(&last)?;
        } else {
            renameat(&self.folder, &last, &self.folder, &self.name)?;
            // Remove the backup name explicitly, because `rename` does nothing if both names link
            // to the same file.
            self.unlink(&last)?;
        }
        Ok(fsync(&self.folder)?)
    }

    /// Removes the backup link.
    pub(super) fn remove_backup(&self) -> io::Result<()> {
        self.unlink(&self.sibling_name("last"))
    }

    /// Returns a reserved hidden name next to the file. Most programs that scan a directory skip
    /// it.
    fn sibling_name(&self, suffix: &str) -> OsString {
        let mut name = OsString::from(".");
        name.push(&self.name);
        name.push(".peerage-");
        name.push(suffix);
        name
    }

    fn unlink(&self, name: &OsStr) -> io::Result<()> {
        nofollow::unlink_if_exists(&self.folder, name).map(drop)
    }
}
