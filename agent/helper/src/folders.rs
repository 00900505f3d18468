//! Ways through folders on which no link is followed: whoever may change a folder could lead root elsewhere by one.
//!
//! They go one name at a time. `openat2` could do it in one call, but systemd forbids that call in our unit
//! (`RestrictSUIDSGID`).

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Component, Path};

use rustix::fs::{AtFlags, CWD, Dir, Mode, OFlags, mkdirat, openat, unlinkat};
use rustix::io::Errno;

/// The mode of a folder that is made on the way.
const MODE: Mode = Mode::from_raw_mode(0o755);

/// How many entries a folder may have whose names are read.
const ENTRIES_MAX: usize = 10_000;

/// The place of a folder that is there, by its whole path.
pub(super) fn find(path: &Path) -> io::Result<OwnedFd> {
    descend(
        enter(CWD, Path::new("/"), false)?,
        path.strip_prefix("/").map_err(io::Error::other)?,
        false,
    )
}

/// The place of a folder below another one. With `creates`, missing folders are made.
pub(super) fn descend(from: OwnedFd, below: &Path, creates: bool) -> io::Result<OwnedFd> {
    below.components().try_fold(from, |above, part| match part {
        Component::Normal(name) => enter(above, Path::new(name), creates),
        _ => Err(io::Error::other("it is no plain path")),
    })
}

/// Opens a place, so that its folder can be read, changed and synced.
pub(super) fn open(place: OwnedFd) -> io::Result<OwnedFd> {
    Ok(openat(place, ".", OFlags::DIRECTORY | OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?)
}

/// The names in an open folder. It is an error if there are more than [`ENTRIES_MAX`].
pub(super) fn names(folder: &OwnedFd) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in Dir::read_from(folder)? {
        if names.len() == ENTRIES_MAX {
            return Err(io::Error::other(format!(
                "a folder there has {ENTRIES_MAX} entries: remove the old ones"
            )));
        }
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    Ok(names)
}

/// Removes a file or a link. Answers with whether it was there.
pub(super) fn unlink(folder: &OwnedFd, name: impl AsRef<Path>) -> io::Result<bool> {
    match unlinkat(folder, name.as_ref(), AtFlags::empty()) {
        Ok(()) => Ok(true),
        Err(Errno::NOENT) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// This takes no right to read the folder, which a server may deny to root.
fn enter(above: impl AsFd, name: &Path, creates: bool) -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let found = || openat(&above, name, flags, Mode::empty());
    match found() {
        // Another host may make the same folder on a share just now.
        Err(Errno::NOENT) if creates => match mkdirat(&above, name, MODE) {
            Ok(()) | Err(Errno::EXIST) => Ok(found()?),
            Err(error) => Err(error.into()),
        },
        Err(Errno::NOENT) => Err(io::Error::new(
            io::ErrorKind::NotFound,
            format!("there is no folder {}", name.display()),
        )),
        Err(Errno::LOOP | Errno::NOTDIR) => Err(io::Error::other(format!(
            "{} is no folder, and no link is followed",
            name.display()
        ))),
        found => Ok(found?),
    }
}
