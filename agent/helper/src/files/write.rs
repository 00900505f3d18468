//! Writes files in allowlisted directories. Files are replaced atomically, and no symlink is
//! followed below the allowlisted directory.
//!
//! The new contents go to `.NAME.peerage-new` first. While a change may still be rolled back, the
//! previous file is kept as `.NAME.peerage-last`, which the next request restores after a crash.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use peerage_base::atomic_file::{Replacement, rename_durably_at};
use peerage_helper_proto::{FileAttributes, NewFile};
use rustix::fs::{AtFlags, Mode, OFlags, fstat, fsync, linkat, openat, statat};
use rustix::io::Errno;

use super::attributes::Attributes;
use super::nofollow::{self, invalid_path_error};

/// A file to be written, with an open descriptor of its directory. Renaming the directories above
/// it does not change the destination.
#[derive(Debug)]
pub(crate) struct FileDraft {
    path: PathBuf,
    contents: Vec<u8>,
    attributes: Attributes,
    has_secrets: bool,
    folder: OwnedFd,
    /// The file's name within the directory.
    name: OsString,
}

impl FileDraft {
    /// Opens the parent directory of a file below an allowlisted directory, creating intermediate
    /// directories.
    ///
    /// # Errors
    /// If the allowlisted directory is missing, a path component is not a directory, or the owner
    /// does not exist on this host.
    pub(crate) fn new(allowed_dir: &Path, file: NewFile) -> io::Result<Self> {
        let below = file.path.strip_prefix(allowed_dir).map_err(io::Error::other)?;
        let subdirs = below.parent().ok_or_else(invalid_path_error)?;
        let allowed_dir = nofollow::open_allowlisted_dir(allowed_dir)?;
        let create_missing = true;
        let folder = nofollow::open_descendant_dir(allowed_dir, subdirs, create_missing)?;
        Self::in_open_dir(&nofollow::reopen_readable(folder)?, file)
    }

    /// Creates a draft in an open directory, using the last component of the file's path.
    ///
    /// # Errors
    /// If the owner does not exist on this host.
    pub(crate) fn in_open_dir(folder: &OwnedFd, file: NewFile) -> io::Result<Self> {
        let name = file.path.file_name().ok_or_else(invalid_path_error)?.to_owned();
        let attributes = Attributes::requested_for(&file)?;
        let NewFile { path, text, has_secrets, .. } = file;
        Ok(Self {
            path,
            contents: text.into(),
            attributes,
            has_secrets,
            folder: folder.try_clone()?,
            name,
        })
    }

    /// Creates a draft that edits a file which root has configured, and preserves its attributes. A
    /// missing file is treated as empty. The contents may be in any encoding.
    ///
    /// # Errors
    /// If it is not a regular file.
    pub(crate) fn edit_existing(
        path: &Path,
        change: impl FnOnce(&[u8]) -> io::Result<Vec<u8>>,
    ) -> io::Result<Self> {
        let path = nofollow::resolve_configured_path(path)?;
        let mut draft =
            Self::new(Path::new("/"), NewFile { path, mode: 0o644, ..NewFile::default() })?;
        let mut old = Vec::new();
        if let Some(mut existing) = draft.open_existing()? {
            existing.read_to_end(&mut old)?;
            draft.attributes = Attributes::of(&existing)?;
        }
        draft.contents = change(&old)?;
        Ok(draft)
    }

    /// Takes over the extended attributes of the existing file, and its owner, group and mode as
    /// `inherited` selects.
    pub(crate) fn inherit_from_existing(&mut self, inherited: FileAttributes) -> io::Result<()> {
        // In a directory like /tmp, any user could have created the file in order to own the new one.
        let is_public_dir = fstat(&self.folder)?.st_mode & 0o002 != 0;
        let Some(existing) = self.open_existing()? else { return Ok(()) };
        if is_public_dir {
            return Ok(());
        }
        let old = Attributes::of(&existing)?;
        let new = &mut self.attributes;
        new.uid = if inherited.owner { old.uid } else { new.uid };
        new.gid = if inherited.group { old.gid } else { new.gid };
        new.mode = if inherited.mode { old.mode & 0o777 } else { new.mode };
        new.extended = old.extended;
        // A file that all could read says nothing about which group may read a secret.
        if self.has_secrets && new.mode & 0o007 != 0 {
            new.mode &= 0o700;
            new.drop_acl();
        }
        Ok(())
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the temporary path of the new file before it is installed.
    pub(crate) fn temp_path(&self) -> PathBuf {
        self.path.with_file_name(self.sibling_name("new"))
    }

    /// Returns whether the destination is missing or differs in content, owner or mode.
    ///
    /// # Errors
    /// If it cannot be read, or is not a regular file.
    pub(crate) fn differs_from_existing(&self) -> io::Result<bool> {
        let Some(found) = self.open_existing()? else { return Ok(true) };
        if !self.attributes.are_on(&found)? {
            return Ok(true);
        }
        let mut contents = Vec::with_capacity(self.contents.len());
        found.take(self.contents.len() as u64 + 1).read_to_end(&mut contents)?;
        Ok(contents != self.contents)
    }

    /// Opens the existing destination file, if any. Fails if it is not a regular file.
    fn open_existing(&self) -> io::Result<Option<File>> {
        self.open_regular_file(&self.name, OFlags::RDONLY)
    }

    fn open_regular_file(&self, name: &OsStr, access: OFlags) -> io::Result<Option<File>> {
        let flags = access | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let found = match openat(&self.folder, name, flags, Mode::empty()) {
            Ok(found) => File::from(found),
            Err(Errno::NOENT) => return Ok(None),
            Err(Errno::LOOP) => {
                return Err(io::Error::other(
                    "it is a symbolic link, which peerage does not follow: use the path of its \
                     target",
                ));
            }
            Err(error) => return Err(error.into()),
        };
        match found.metadata()?.is_file() {
            true => Ok(Some(found)),
            false => Err(io::Error::other("it is not a plain file")),
        }
    }

    /// Writes the new file under its temporary name.
    pub(crate) fn write_temp_file(&self) -> io::Result<()> {
        self.replacement().stage(|new| fill(new, &self.contents, &self.attributes))
    }

    /// Writes the file directly to its destination, not atomically. Use only in a new directory
    /// that has no readers yet.
    pub(crate) fn write_in_place(&self) -> io::Result<()> {
        let flags =
            OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut new = File::from(openat(&self.folder, &self.name, flags, Mode::RUSR | Mode::WUSR)?);
        fill(&mut new, &self.contents, &self.attributes)?;
        new.sync_all()
    }

    pub(crate) fn remove_temp_file(&self) -> io::Result<()> {
        self.replacement().discard()
    }

    fn replacement(&self) -> Replacement<'_> {
        Replacement::in_dir(self.folder.as_fd(), &self.name).temp_path(self.sibling_name("new"))
    }

    /// Renames the temporary file to the destination.
    pub(crate) fn rename_into_place(&self) -> io::Result<()> {
        self.replace_with(&self.sibling_name("new")).inspect_err(|_| drop(self.remove_temp_file()))
    }

    /// Moves a sibling file to the destination.
    fn replace_with(&self, sibling: &OsStr) -> io::Result<()> {
        match rename_durably_at(self.folder.as_fd(), sibling.as_ref(), self.name.as_ref()) {
            // A bind mount, like /etc/hosts in a container, can only be overwritten.
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                let (contents, attributes) = self.read_whole(sibling)?;
                let mounted = self.open_regular_file(&self.name, OFlags::WRONLY)?;
                let mut mounted = mounted.ok_or(io::ErrorKind::NotFound)?;
                if !attributes.are_on(&mounted)? {
                    attributes.apply_to(&mounted)?;
                }
                // Truncating afterwards means that a reader never sees an empty file.
                mounted.write_all(&contents)?;
                mounted.set_len(contents.len() as u64)?;
                mounted.sync_all()?;
            }
            renamed => renamed?,
        }
        // The sibling also remains if both names link to the same file: `rename` then does nothing.
        if nofollow::unlink_if_exists(&self.folder, sibling)? {
            fsync(&self.folder)?;
        }
        Ok(())
    }

    fn read_whole(&self, name: &OsStr) -> io::Result<(Vec<u8>, Attributes)> {
        let mut file =
            self.open_regular_file(name, OFlags::RDONLY)?.ok_or(io::ErrorKind::NotFound)?;
        let mut contents = Vec::new();
        file.read_to_end(&mut contents)?;
        Ok((contents, Attributes::of(&file)?))
    }

    /// Keeps a backup link to the current file for [`restore_previous`](Self::restore_previous).
    pub(crate) fn back_up_previous(&self) -> io::Result<()> {
        let last = self.sibling_name("last");
        match linkat(&self.folder, &self.name, &self.folder, &last, AtFlags::empty()) {
            Err(Errno::NOENT) => {
                // An empty file with mode 0 records that there was no previous file.
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                openat(&self.folder, &last, flags, Mode::empty())?;
                Ok(())
            }
            // The file is a bind mount, or the file system has no hard links. The copy gets its name
            // only when it is complete.
            Err(Errno::XDEV | Errno::PERM | Errno::NOTSUP) => {
                let (contents, attributes) = self.read_whole(&self.name)?;
                Replacement::in_dir(self.folder.as_fd(), last)
                    .temp_path(self.sibling_name("copy"))
                    .write_with(|copy| fill(copy, &contents, &attributes))
            }
            done => Ok(done?),
        }
    }

    /// Restores the previous file from its backup link, if there is one.
    pub(crate) fn restore_previous(&self) -> io::Result<()> {
        let last = self.sibling_name("last");
        let found = match statat(&self.folder, &last, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(found) => found,
            Err(Errno::NOENT) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        let there_was_none = found.st_size == 0 && found.st_mode & 0o7777 == 0;
        if !there_was_none {
            return self.replace_with(&last);
        }
        self.unlink(&self.name)?;
        self.unlink(&last)?;
        Ok(fsync(&self.folder)?)
    }

    pub(crate) fn remove_backup(&self) -> io::Result<()> {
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

/// Gives a new file its attributes, and then its contents.
fn fill(new: &mut File, contents: &[u8], attributes: &Attributes) -> io::Result<()> {
    attributes.apply_to(new)?;
    new.write_all(contents)
}
