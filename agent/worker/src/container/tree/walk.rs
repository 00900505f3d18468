//! Visits the files of a root file system, to measure them or to remove what must not be there.

use std::ffi::{CStr, CString};
use std::ops::ControlFlow;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

use peerage_guest::vm::printable;
use peerage_vm::container::tar::is_kept_attribute;
use peerage_vm::{Result, fail};
use rustix::fs::{
    AtFlags, Dir, FileType, Mode, OFlags, Stat, flistxattr, fremovexattr, openat, statat, syncfs,
    unlinkat,
};
use rustix::io::Errno;

use super::extents::extents_of;
use crate::channel::Channel;
use crate::container::Root;
use crate::error::AtPath as _;

/// Linux limits both the value of an extended attribute and the list of names to this.
pub(super) const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// Maximum number of levels of directories in an archive. The engine needs a descriptor for each to
/// delete them.
const DEPTH_MAX: usize = 2048;

/// A file that is being visited.
pub(super) struct Node<'n> {
    pub(super) parent: BorrowedFd<'n>,
    pub(super) name: &'n CStr,
    /// Its path, which starts with `.`.
    pub(super) path: &'n [u8],
    pub(super) status: Stat,
}

impl Node<'_> {
    pub(super) fn file_type(&self) -> FileType {
        FileType::from_raw_mode(self.status.st_mode)
    }

    /// Returns the number of hard links to the file.
    #[allow(clippy::useless_conversion, reason = "`st_nlink` has 32 bits on arm64")]
    pub(super) fn link_count(&self) -> u64 {
        u64::from(self.status.st_nlink)
    }

    /// Returns the space that the file would take without the compression of a storage such as ZFS.
    fn uncompressed_bytes(&self) -> Result<u64> {
        let allocated = self.status.st_blocks as u64 * BLOCK_BYTES;
        let size = self.status.st_size as u64;
        if self.file_type() != FileType::RegularFile || allocated >= size {
            return Ok(allocated);
        }
        let Some(file) = self.open()? else { return Ok(0) };
        let extents = extents_of(&file.into(), size).at(shown(self.path))?;
        Ok(extents.iter().map(|extent| extent.length).sum())
    }

    /// Opens a regular file or a directory. Returns `None` if it is gone, or is another file now.
    pub(super) fn open(&self) -> Result<Option<OwnedFd>> {
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        match openat(self.parent, self.name, flags, Mode::empty()) {
            Ok(file) => {
                let mode = rustix::fs::fstat(&file).at(shown(self.path))?.st_mode;
                Ok((FileType::from_raw_mode(mode) == self.file_type()).then_some(file))
            }
            Err(Errno::NOENT | Errno::LOOP | Errno::NXIO) => Ok(None),
            Err(error) => Err(error).at(shown(self.path)),
        }
    }
}

pub(super) fn break_if(is_done: bool) -> ControlFlow<()> {
    if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
}

/// Returns a path as a message shows it.
pub(super) fn shown(path: &[u8]) -> String {
    let path = String::from_utf8_lossy(path);
    format!("the container's /{}", printable(path.trim_start_matches(['.', '/'])))
}

/// Refuses a path that lies too deep.
pub(super) fn check_depth(path: &[u8]) -> Result<()> {
    if path.iter().filter(|byte| **byte == b'/').count() > DEPTH_MAX {
        fail!(
            Invalid,
            "{path:.100} has more than {DEPTH_MAX} levels of directories: remove them",
            path = shown(path)
        );
    }
    Ok(())
}

/// Returns the names of the extended attributes of an open file.
pub(super) fn attribute_names(
    file: impl AsFd,
    buffer: &mut [u8],
) -> rustix::io::Result<Vec<CString>> {
    let length = match flistxattr(file, &mut *buffer) {
        Err(Errno::NOTSUP) => 0,
        length => length?,
    };
    let names = buffer[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty());
    Ok(names.flat_map(CString::new).collect())
}

impl Root {
    /// Visits each file, and a directory before its contents. It skips what vanishes meanwhile.
    pub(super) fn walk(
        &self,
        mut visit: impl FnMut(&Node<'_>) -> Result<ControlFlow<()>>,
    ) -> Result<()> {
        // The open directories, each with the length of its path.
        let mut stack: Vec<(Dir, usize)> = Vec::new();
        let mut path = b".".to_vec();
        let mut name = c".".to_owned();
        loop {
            let parent = match stack.last() {
                Some((dir, _)) => dir.fd().at(shown(&path))?,
                None => self.dir.as_fd(),
            };
            match statat(parent, &name, AtFlags::SYMLINK_NOFOLLOW) {
                Err(Errno::NOENT) => {}
                Err(error) => return Err(error).at(shown(&path)),
                Ok(status) => {
                    let node = Node { parent, name: &name, path: &path, status };
                    if visit(&node)?.is_break() {
                        return Ok(());
                    }
                    if node.file_type() == FileType::Directory
                        && let Some(dir) = node.open()?
                    {
                        stack.push((Dir::new(dir).at(shown(&path))?, path.len()));
                    }
                }
            }

            let Some(next) = next_name(&mut stack, &mut path)? else { return Ok(()) };
            name = next;
        }
    }

    /// Returns the space that the files take, or what has been counted within `limit`.
    pub(crate) fn used_bytes(&self, channel: &Channel, limit: Duration) -> Result<u64> {
        let started = Instant::now();
        let mut bytes = 0;
        self.walk(|node| {
            channel.check_cancelled()?;
            // Each name of a file counts for its share.
            let name_count =
                if node.file_type() == FileType::Directory { 1 } else { node.link_count() };
            bytes += node.uncompressed_bytes()? / name_count.max(1);
            Ok(break_if(started.elapsed() > limit))
        })?;
        Ok(bytes)
    }

    /// Returns the total length of the holes in its files.
    pub(in crate::container) fn hole_bytes(&self) -> Result<u64> {
        let mut bytes = 0_u64;
        self.walk(|node| {
            let allocated = node.status.st_blocks as u64 * BLOCK_BYTES;
            bytes = bytes.saturating_add((node.status.st_size as u64).saturating_sub(allocated));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(bytes)
    }

    /// Removes the devices, and the attributes that mean something to the host, from files that
    /// another program has unpacked.
    pub(in crate::container) fn remove_host_access(&self, channel: &Channel) -> Result<()> {
        let mut buffer = vec![0; ATTRIBUTE_BYTES_MAX];
        self.walk(|node| {
            channel.check_cancelled()?;
            let is_whiteout =
                node.file_type() == FileType::CharacterDevice && node.status.st_rdev == 0;
            match node.file_type() {
                FileType::CharacterDevice | FileType::BlockDevice if !is_whiteout => {
                    unlinkat(node.parent, node.name, AtFlags::empty()).at(shown(node.path))?;
                }
                FileType::RegularFile | FileType::Directory => {
                    let Some(file) = node.open()? else { return Ok(ControlFlow::Continue(())) };
                    for name in attribute_names(&file, &mut buffer).at(shown(node.path))? {
                        // The host's own label cannot be removed.
                        if !is_kept_attribute(name.as_bytes()) && name != c"security.selinux" {
                            fremovexattr(&file, &name).at(shown(node.path))?;
                        }
                    }
                }
                _ => {}
            }
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Makes all of its files durable.
    pub(crate) fn sync(&self) -> Result<()> {
        syncfs(&self.dir).at(shown(b""))
    }
}

/// Returns the next name in the innermost directory that has one, and sets `path` to its path.
fn next_name(stack: &mut Vec<(Dir, usize)>, path: &mut Vec<u8>) -> Result<Option<CString>> {
    while let Some((dir, length)) = stack.last_mut() {
        path.truncate(*length);
        let Some(entry) = dir.read() else {
            stack.pop();
            continue;
        };
        let name = entry.at(shown(path))?.file_name().to_owned();
        if !matches!(name.as_bytes(), b"." | b"..") {
            path.push(b'/');
            path.extend(name.as_bytes());
            return Ok(Some(name));
        }
    }
    Ok(None)
}
