//! Writes a root file system as a tar stream, with the container's own IDs.

use std::collections::HashMap;
use std::collections::hash_map::Entry as MapEntry;
use std::fs::File;
use std::io::Write;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt as _;

use peerage_vm::Result;
use peerage_vm::container::tar::{Entry, EntryKind, Extent, TarWriter, is_kept_attribute};
use rustix::fs::{FileType, fgetxattr, readlinkat};
use rustix::io::Errno;

use super::extents::extents_of;
use super::walk::{ATTRIBUTE_BYTES_MAX, Node, attribute_names, check_depth, shown};
use crate::container::Root;
use crate::error::AtPath as _;

const BUFFER_BYTES: usize = 256 << 10;

/// Describes the files of one walk.
pub(super) struct Describer<'r> {
    root: &'r Root,
    /// The files whose other names are still to come, by their device and their inode.
    links: HashMap<(u64, u64), HardLinks>,
    buffer: Vec<u8>,
}

struct HardLinks {
    first_path: Vec<u8>,
    remaining: u64,
}

/// Writes entries with the data of their files.
pub(crate) struct ArchiveWriter<'w, W> {
    archive: TarWriter<W>,
    /// What an error calls the output.
    destination: &'w str,
    on_progress: &'w mut dyn FnMut(u64) -> Result<()>,
    buffer: Vec<u8>,
}

impl Root {
    /// Writes all files but sockets and devices, and returns the output. `on_progress` gets the
    /// length of each piece of data, and can stop the work.
    pub(crate) fn pack<W: Write>(
        &self,
        output: W,
        destination: &str,
        on_progress: &mut dyn FnMut(u64) -> Result<()>,
    ) -> Result<W> {
        let mut describer = Describer::new(self);
        let mut writer = ArchiveWriter::new(output, destination, on_progress);
        self.walk(|node| {
            if let Some((entry, file)) = describer.describe(node)? {
                let entry = link_to(entry, describer.earlier_name(node));
                writer.add(&entry, file.as_ref())?;
            }
            Ok(ControlFlow::Continue(()))
        })?;
        writer.finish()
    }
}

impl<'r> Describer<'r> {
    pub(super) fn new(root: &'r Root) -> Self {
        Self { root, links: HashMap::new(), buffer: vec![0; ATTRIBUTE_BYTES_MAX] }
    }

    /// Returns the entry of a file, and the file if it can be opened. Returns `None` if it is left out.
    pub(super) fn describe(&mut self, node: &Node<'_>) -> Result<Option<(Entry, Option<File>)>> {
        // Otherwise the entry could not be restored.
        check_depth(node.path)?;
        let mut file = None;
        if matches!(node.file_type(), FileType::RegularFile | FileType::Directory) {
            let Some(opened) = node.open()? else { return Ok(None) };
            file = Some(File::from(opened));
        }
        let Some(kind) = kind_of(node, file.as_ref())? else { return Ok(None) };

        let status = &node.status;
        let mut entry = Entry {
            path: node.path.to_vec(),
            kind,
            mode: status.st_mode & 0o7777,
            uid: status.st_uid,
            gid: status.st_gid,
            modified_s: status.st_mtime,
            modified_ns: status.st_mtime_nsec as u32,
            attributes: Vec::new(),
        };
        if let Some(file) = &file {
            entry.attributes = self.attributes(file).at(shown(node.path))?;
        }
        self.root.id_map.unshift(&mut entry);
        Ok(Some((entry, file)))
    }

    /// Returns the path under which the archive already has this file.
    pub(super) fn earlier_name(&mut self, node: &Node<'_>) -> Option<Vec<u8>> {
        let status = &node.status;
        if node.file_type() == FileType::Directory || node.link_count() < 2 {
            return None;
        }
        match self.links.entry((status.st_dev, status.st_ino)) {
            MapEntry::Vacant(slot) => {
                slot.insert(HardLinks {
                    first_path: node.path.to_vec(),
                    remaining: node.link_count() - 1,
                });
                None
            }
            MapEntry::Occupied(slot) if slot.get().remaining == 1 => Some(slot.remove().first_path),
            MapEntry::Occupied(mut slot) => {
                slot.get_mut().remaining -= 1;
                Some(slot.get().first_path.clone())
            }
        }
    }

    fn attributes(&mut self, file: &File) -> rustix::io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let buffer = &mut self.buffer[..];
        let mut attributes = Vec::new();
        for name in attribute_names(file, buffer)? {
            if !is_kept_attribute(name.as_bytes()) {
                continue;
            }
            match fgetxattr(file, &name, &mut *buffer) {
                Ok(length) => attributes.push((name.into_bytes(), buffer[..length].to_vec())),
                Err(Errno::NODATA) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(attributes)
    }
}

/// Turns an entry into a hard link, if its file has an earlier name.
pub(super) fn link_to(entry: Entry, first_path: Option<Vec<u8>>) -> Entry {
    match first_path {
        Some(path) => Entry { kind: EntryKind::HardLink(path), attributes: Vec::new(), ..entry },
        None => entry,
    }
}

impl<'w, W: Write> ArchiveWriter<'w, W> {
    pub(crate) fn new(
        output: W,
        destination: &'w str,
        on_progress: &'w mut dyn FnMut(u64) -> Result<()>,
    ) -> Self {
        Self {
            archive: TarWriter::new(output),
            destination,
            on_progress,
            buffer: vec![0; BUFFER_BYTES],
        }
    }

    pub(crate) fn add(&mut self, entry: &Entry, file: Option<&File>) -> Result<()> {
        // An entry without data must also let the caller stop the work.
        (self.on_progress)(0)?;
        self.archive.begin(entry).at(self.destination)?;
        if let (EntryKind::File { extents, .. }, Some(file)) = (&entry.kind, file) {
            for extent in extents {
                self.copy(file, *extent, &entry.path)?;
            }
        }
        Ok(())
    }

    pub(crate) fn finish(self) -> Result<W> {
        self.archive.finish().at(self.destination)
    }

    /// Copies an extent. A file that has shrunk meanwhile is filled up with zeros.
    fn copy(&mut self, file: &File, extent: Extent, path: &[u8]) -> Result<()> {
        let mut done = 0;
        while done < extent.length {
            let wanted = (extent.length - done).min(BUFFER_BYTES as u64) as usize;
            let buffer = &mut self.buffer[..wanted];
            let mut length = match file.read_at(buffer, extent.offset + done) {
                Ok(length) => length,
                Err(error) => return Err(error).at(shown(path)),
            };
            if length == 0 {
                buffer.fill(0);
                length = wanted;
            }
            self.archive.write_all(&buffer[..length]).at(self.destination)?;
            done += length as u64;
            (self.on_progress)(length as u64)?;
        }
        Ok(())
    }
}

/// Returns the type of an entry, or `None` for a file that is left out. `file` is open if it can be.
fn kind_of(node: &Node<'_>, file: Option<&File>) -> Result<Option<EntryKind>> {
    Ok(match (node.file_type(), file) {
        (FileType::RegularFile, Some(file)) => {
            let size = node.status.st_size as u64;
            let extents = extents_of(file, size).at(shown(node.path))?;
            Some(EntryKind::File { size, extents })
        }
        (FileType::Directory, _) => Some(EntryKind::Directory),
        (FileType::Symlink, _) => match readlinkat(node.parent, node.name, Vec::new()) {
            Ok(target) => Some(EntryKind::Symlink(target.into_bytes())),
            // The link was deleted meanwhile, or replaced by another type of file.
            Err(Errno::NOENT | Errno::INVAL) => None,
            Err(error) => return Err(error).at(shown(node.path)),
        },
        (FileType::Fifo, _) => Some(EntryKind::Fifo),
        // overlayfs marks a deleted file with the character device 0:0.
        (FileType::CharacterDevice, _) if node.status.st_rdev == 0 => Some(EntryKind::Whiteout),
        _ => None,
    })
}
