//! Directory traversal that never follows symlinks. Otherwise anyone who can modify a directory
//! could redirect root's writes.
//!
//! Paths are opened one component at a time. `openat2` could do it in one call, but
//! `RestrictSUIDSGID` in our systemd unit blocks that call.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Component, Path};

use rustix::fs::{AtFlags, CWD, Dir, Mode, OFlags, mkdirat, openat, unlinkat};
use rustix::io::Errno;

/// Mode of directories created along a path.
const MODE: Mode = Mode::from_raw_mode(0o755);

/// Maximum number of entries in a directory that is listed.
const ENTRIES_MAX: usize = 10_000;

/// Returns an `O_PATH` descriptor for an existing directory, given its absolute path.
pub(super) fn open_dir_path(path: &Path) -> io::Result<OwnedFd> {
    open_descendant_dir(
        open_component(CWD, Path::new("/"), false)?,
        path.strip_prefix("/").map_err(io::Error::other)?,
        false,
    )
}

/// Returns an `O_PATH` descriptor for a directory below `from`. With `create_missing`, missing
/// directories are created.
pub(super) fn open_descendant_dir(
    from: OwnedFd,
    below: &Path,
    create_missing: bool,
) -> io::Result<OwnedFd> {
    below.components().try_fold(from, |parent, part| match part {
        Component::Normal(name) => open_component(parent, Path::new(name), create_missing),
        _ => Err(io::Error::other("it is no plain path")),
    })
}

/// Reopens an `O_PATH` descriptor so that the directory can be read, modified and synced.
pub(super) fn reopen_readable(path_fd: OwnedFd) -> io::Result<OwnedFd> {
    Ok(openat(path_fd, ".", OFlags::DIRECTORY | OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?)
}

/// Lists the names in an open directory. Fails if there are more than [`ENTRIES_MAX`].
pub(super) fn list_names(folder: &OwnedFd) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in Dir::read_from(folder)? {
        if names.len() == ENTRIES_MAX {
            return Err(io::Error::other(format!(
                "a directory there has {ENTRIES_MAX} entries: remove the old ones"
            )));
        }
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    Ok(names)
}

/// Removes a file or symlink. Returns whether it existed.
pub(super) fn unlink_if_exists(folder: &OwnedFd, name: impl AsRef<Path>) -> io::Result<bool> {
    match unlinkat(folder, name.as_ref(), AtFlags::empty()) {
        Ok(()) => Ok(true),
        Err(Errno::NOENT) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Opens one path component. Uses `O_PATH` because that needs no read permission, which a file
/// server can deny to root.
fn open_component(parent: impl AsFd, name: &Path, create_missing: bool) -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let found = || openat(&parent, name, flags, Mode::empty());
    match found() {
        // Accept `EEXIST`, because another host could be creating the same directory on a network
        // share.
        Err(Errno::NOENT) if create_missing => match mkdirat(&parent, name, MODE) {
            Ok(()) | Err(Errno::EXIST) => Ok(found()?),
            Err(error) => Err(error.into()),
        },
        Err(Errno::NOENT) => Err(io::Error::new(
            io::ErrorKind::NotFound,
            format!("there is no directory {}", name.display()),
        )),
        Err(Errno::LOOP | Errno::NOTDIR) => Err(io::Error::other(format!(
            "{} is not a directory, and no link is followed",
            name.display()
        ))),
        found => Ok(found?),
    }
}
