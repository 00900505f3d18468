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

struct Packer<'p, W> {
    root: &'p Root,
    archive: TarWriter<W>,
    /// What an error calls the output.
    destination: &'p str,
    on_progress: &'p mut dyn FnMut(u64) -> Result<()>,
    /// The files whose other names are still to come, by their device and their inode.
    links: HashMap<(u64, u64), HardLinks>,
    buffer: Vec<u8>,
}

struct HardLinks {
    first_path: Vec<u8>,
    remaining: u64,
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
        let mut packer = Packer {
            root: self,
            archive: TarWriter::new(output),
            destination,
            on_progress,
            links: HashMap::new(),
            buffer: vec![0; BUFFER_BYTES],
        };
        self.walk(|node| packer.add(node).map(ControlFlow::Continue))?;
        packer.archive.finish().at(destination)
    }
}

impl<W: Write> Packer<'_, W> {
    fn add(&mut self, node: &Node<'_>) -> Result<()> {
        // An entry without data must also let the caller stop the work.
        (self.on_progress)(0)?;
        // Otherwise the archive could not be restored.
        check_depth(node.path)?;
        let mut file = None;
        if matches!(node.file_type(), FileType::RegularFile | FileType::Directory) {
            let Some(opened) = node.open()? else { return Ok(()) };
            file = Some(File::from(opened));
        }
        let Some(mut kind) = kind_of(node, file.as_ref())? else { return Ok(()) };
        if let Some(first_path) = self.earlier_name(node) {
            kind = EntryKind::HardLink(first_path);
            file = None;
        }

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
        self.archive.begin(&entry).at(self.destination)?;
        if let EntryKind::File { extents, .. } = &entry.kind
            && let Some(file) = &file
        {
            for extent in extents {
                self.copy(file, *extent, node.path)?;
            }
        }
        Ok(())
    }

    /// Returns the path under which the archive already has this file.
    fn earlier_name(&mut self, node: &Node<'_>) -> Option<Vec<u8>> {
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
        let buffer = &mut self.buffer[..ATTRIBUTE_BYTES_MAX];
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
