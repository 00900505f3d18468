//! Directory traversal that follows no symlink below an allowlisted directory. Otherwise anyone who can modify a directory
//! could redirect root's writes.
//!
//! Paths are opened one component at a time. `openat2` could do it in one call, but
//! `RestrictSUIDSGID` in our systemd unit blocks that call.

use std::ffi::OsString;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use rustix::fs::{AtFlags, CWD, Dir, Mode, OFlags, mkdirat, openat, unlinkat};
use rustix::io::Errno;
use rustix::process::geteuid;

/// Mode of directories created along a path.
const MODE: Mode = Mode::from_raw_mode(0o755);

/// Maximum number of symlinks in a configured path, as in Linux.
const LINKS_MAX: usize = 40;

/// Maximum number of entries in a directory that is listed.
const ENTRIES_MAX: usize = 10_000;

/// Returns an `O_PATH` descriptor for an existing directory, given its absolute path.
pub fn open_dir_path(path: &Path) -> io::Result<OwnedFd> {
    let create_missing = false;
    let root = open_component(CWD, Path::new("/"), create_missing)?;
    open_descendant_dir(root, path.strip_prefix("/").map_err(io::Error::other)?, create_missing)
}

/// Resolves the symlinks in a path that root has configured, such as `/var/www` on another disk.
/// A symlink is followed only if no other user could have created or replaced it. The end of the
/// path need not exist.
pub fn resolve_configured_path(path: &Path) -> io::Result<PathBuf> {
    let mut resolved = PathBuf::from("/");
    let mut links = 0;
    let mut pending = Vec::from_iter(path.iter().rev().map(OsString::from));
    while let Some(name) = pending.pop() {
        if name == ".." {
            resolved.pop();
            continue;
        }
        let next = resolved.join(name).components().collect::<PathBuf>();
        let Some(link) = fs::symlink_metadata(&next).ok().filter(fs::Metadata::is_symlink) else {
            resolved = next;
            continue;
        };
        let is_trusted = is_trusted_uid(link.uid()) && resolved.ancestors().all(is_protected);
        if links == LINKS_MAX {
            return Err(rustix::io::Errno::LOOP.into());
        }
        if !is_trusted {
            return Err(io::Error::other(format!(
                "{} is a symbolic link that a user other than root could change, so it is not followed",
                next.display()
            )));
        }
        links += 1;
        pending.extend(fs::read_link(&next)?.iter().rev().map(OsString::from));
    }
    Ok(resolved)
}

/// Returns whether a user is root, or the one who runs this process.
pub(crate) fn is_trusted_uid(uid: u32) -> bool {
    uid == 0 || uid == geteuid().as_raw()
}

/// Returns whether no other user can replace our entries in a directory.
fn is_protected(directory: &Path) -> bool {
    let Ok(metadata) = fs::symlink_metadata(directory) else { return false };
    // In a sticky directory, only an entry's owner can replace it.
    let is_sticky = metadata.mode() & 0o1000 != 0;
    let only_owner_writes = metadata.mode() & 0o022 == 0;
    is_trusted_uid(metadata.uid()) && (only_owner_writes || is_sticky)
}

/// Returns an `O_PATH` descriptor for a directory that the allowlist names.
pub fn open_allowlisted_dir(path: &Path) -> io::Result<OwnedFd> {
    open_dir_path(&resolve_configured_path(path)?)
}

/// Returns an `O_PATH` descriptor for a directory below `from`. With `create_missing`, missing
/// directories are created.
pub fn open_descendant_dir(
    from: OwnedFd,
    below: &Path,
    create_missing: bool,
) -> io::Result<OwnedFd> {
    below.components().try_fold(from, |parent, part| match part {
        Component::Normal(name) => open_component(parent, Path::new(name), create_missing),
        _ => Err(invalid_path_error()),
    })
}

pub(super) fn invalid_path_error() -> io::Error {
    io::Error::other("the path must be absolute, without . or ..")
}

/// Reopens an `O_PATH` descriptor so that the directory can be read, modified and synced.
pub fn reopen_readable(path_fd: OwnedFd) -> io::Result<OwnedFd> {
    Ok(openat(path_fd, ".", OFlags::DIRECTORY | OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?)
}

/// Lists the names in an open directory. Fails if there are more than `ENTRIES_MAX`.
pub fn list_names(folder: &OwnedFd) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in Dir::read_from(folder)? {
        if names.len() == ENTRIES_MAX {
            return Err(io::Error::other(format!(
                "that directory already has {ENTRIES_MAX} entries: remove the old ones"
            )));
        }
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    Ok(names)
}

/// Removes a file or symlink. Returns whether it existed.
pub fn unlink_if_exists(folder: &OwnedFd, name: impl AsRef<Path>) -> io::Result<bool> {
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
    match openat(&parent, name, flags, Mode::empty()) {
        // Accept `EEXIST`, because another host could be creating the same directory on a network
        // share.
        Err(Errno::NOENT) if create_missing => match mkdirat(&parent, name, MODE) {
            Ok(()) | Err(Errno::EXIST) => Ok(openat(&parent, name, flags, Mode::empty())?),
            Err(error) => Err(error.into()),
        },
        Err(Errno::NOENT) => Err(io::Error::new(
            io::ErrorKind::NotFound,
            format!("there is no directory {}", name.display()),
        )),
        Err(Errno::LOOP | Errno::NOTDIR) => Err(io::Error::other(format!(
            "{} is not a directory (symbolic links are not followed)",
            name.display()
        ))),
        found => Ok(found?),
    }
}
