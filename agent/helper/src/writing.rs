//! Files in listed folders. A file takes its place as a whole, and no link is followed below the listed folder.

use std::ffi::{OsStr, OsString};
use std::fs::{File, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use nix::unistd::{Group, User};
use peerage_model::hands::NewFile;
use rustix::fs::{AtFlags, Mode, OFlags, fsync, linkat, openat, renameat, statat};
use rustix::io::Errno;

use super::folders;

/// A file as it is to be, with its place. The place stays the same, whatever happens to the names above it.
#[derive(Debug)]
pub(super) struct Draft {
    file: NewFile,
    owner: Owner,
    folder: OwnedFd,
    /// The name of the file in the folder.
    name: OsString,
}

/// The owner of a file, by numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Owner {
    user: u32,
    group: u32,
}

impl Owner {
    /// The owner that a file is to have. It is an error if this host has no such user or group.
    fn of(file: &NewFile) -> io::Result<Self> {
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

impl Draft {
    /// Finds the place of a file below a listed folder, and makes the folders between them.
    ///
    /// # Errors
    /// The listed folder is not there, a link or something else is in the way, or this host does not have the
    /// owner.
    pub(super) fn new(listed: &Path, file: NewFile) -> io::Result<Self> {
        let owner = Owner::of(&file)?;
        let below = file.path.strip_prefix(listed).map_err(io::Error::other)?.to_owned();
        let parts = below.parent().zip(below.file_name());
        let (between, name) = parts.ok_or_else(|| io::Error::other("it is no plain path"))?;
        let folder = folders::open(folders::descend(folders::find(listed)?, between, true)?)?;
        Ok(Self { file, owner, folder, name: name.to_owned() })
    }

    /// A file in an open folder, under the last name of its path.
    ///
    /// # Errors
    /// This host does not have the owner.
    pub(super) fn within(folder: &OwnedFd, file: NewFile) -> io::Result<Self> {
        let name = file.path.file_name().ok_or_else(|| io::Error::other("it is no plain path"))?;
        let (name, owner) = (name.to_owned(), Owner::of(&file)?);
        Ok(Self { file, owner, folder: folder.try_clone()?, name })
    }

    /// A file of others with another text, and else as it is. One that is not there counts as empty.
    ///
    /// # Errors
    /// It is no plain file of text.
    pub(super) fn changed(
        path: &Path,
        change: impl FnOnce(&str) -> io::Result<String>,
    ) -> io::Result<Self> {
        let file = NewFile { path: path.to_owned(), ..NewFile::default() };
        let mut draft = Self::new(Path::new("/"), file)?;
        let Some(mut found) = draft.found()? else {
            draft.file = NewFile { text: change("")?, mode: 0o644, ..draft.file };
            return Ok(draft);
        };
        let about = found.metadata()?;
        let mut old = String::new();
        found.read_to_string(&mut old)?;
        draft.owner = Owner { user: about.uid(), group: about.gid() };
        draft.file = NewFile { text: change(&old)?, mode: about.mode() & 0o7777, ..draft.file };
        Ok(draft)
    }

    /// Where the file is to be.
    pub(super) fn path(&self) -> &Path {
        &self.file.path
    }

    /// Where the new file is, while it does not have its place yet.
    pub(super) fn candidate(&self) -> PathBuf {
        self.file.path.with_file_name(self.beside("new"))
    }

    /// Whether the file at its place is another one, or there is none.
    ///
    /// # Errors
    /// It cannot be read, or is no plain file.
    pub(super) fn differs(&self) -> io::Result<bool> {
        let Self { file, owner, .. } = self;
        let Some(found) = self.found()? else { return Ok(true) };
        let about = found.metadata()?;
        let is_as_said = (about.uid(), about.gid()) == (owner.user, owner.group)
            && about.mode() & 0o7777 == file.mode
            && about.len() == file.text.len() as u64;
        if !is_as_said {
            return Ok(true);
        }
        let mut text = Vec::with_capacity(file.text.len());
        found.take(file.text.len() as u64 + 1).read_to_end(&mut text)?;
        Ok(text != file.text.as_bytes())
    }

    /// The file at its place; `None` where there is none. It is an error if that is no plain file.
    fn found(&self) -> io::Result<Option<File>> {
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

    /// Writes the new file beside its place.
    ///
    /// # Errors
    /// The disk does not take it.
    pub(super) fn prepare(&self) -> io::Result<()> {
        self.discard()?;
        self.write_as(&self.beside("new"))
    }

    /// Writes the file right at its place, in a new folder that nobody reads yet.
    pub(super) fn create(&self) -> io::Result<()> {
        self.write_as(&self.name)
    }

    fn write_as(&self, name: &OsStr) -> io::Result<()> {
        let Self { file, owner, .. } = self;
        let flags =
            OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut new = File::from(openat(&self.folder, name, flags, Mode::RUSR | Mode::WUSR)?);
        new.write_all(file.text.as_bytes())?;
        fchown(&new, Some(owner.user), Some(owner.group))?;
        new.set_permissions(Permissions::from_mode(file.mode))?;
        new.sync_all()
    }

    /// Takes the new file away again.
    pub(super) fn discard(&self) -> io::Result<()> {
        self.unlink(&self.beside("new"))
    }

    /// Gives the new file its place.
    pub(super) fn take(&self) -> io::Result<()> {
        renameat(&self.folder, self.beside("new"), &self.folder, &self.name)?;
        Ok(fsync(&self.folder)?)
    }

    /// Keeps the file that has the place now, so that [`bring_back`](Self::bring_back) finds it.
    pub(super) fn keep_last(&self) -> io::Result<()> {
        let last = self.beside("last");
        match linkat(&self.folder, &self.name, &self.folder, &last, AtFlags::empty()) {
            Err(Errno::NOENT) => {
                // That there was none is told by a file that nobody may read.
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                openat(&self.folder, &last, flags, Mode::empty())?;
                Ok(())
            }
            done => Ok(done?),
        }
    }

    /// Gives the place back to the file that was kept, if one was.
    pub(super) fn bring_back(&self) -> io::Result<()> {
        let last = self.beside("last");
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
            // Where both names are of one file, the system leaves both.
            self.unlink(&last)?;
        }
        Ok(fsync(&self.folder)?)
    }

    /// Keeps the last file no longer.
    pub(super) fn forget_last(&self) -> io::Result<()> {
        self.unlink(&self.beside("last"))
    }

    /// A name beside the file that is no other file's; most programs that read a folder pass over it.
    fn beside(&self, what: &str) -> OsString {
        let mut name = OsString::from(".");
        name.push(&self.name);
        name.push(".peerage-");
        name.push(what);
        name
    }

    fn unlink(&self, name: &OsStr) -> io::Result<()> {
        folders::unlink(&self.folder, name).map(drop)
    }
}
