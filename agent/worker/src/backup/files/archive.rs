//! The files of a container, in its compressed tar archive.
//!
//! The archive can only be read from its start. It is read whole once, which checks its checksum
//! and yields the *index*: a temporary archive with the same entries and no data.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek as _, Write};
use std::sync::Arc;

use peerage_guest::vm::files::{
    FileEntry, FileKind, FileListing, FilePage, GuestPath, escape_name,
};
use peerage_vm::Result;
use peerage_vm::container::tar::{Entry, EntryKind, TarReader, TarWriter};

use super::{FileTree, not_found, to_time_ms};
use crate::channel::{Channel, ProgressReader};
use crate::error::{AtPath as _, damaged};
use crate::storage::decoders::decompress;

/// How many links a path may lead through, as in Linux.
const LINKS_MAX: usize = 40;

const INDEX_COMPRESSION_LEVEL: i32 = 1;

pub(super) struct ArchiveTree {
    channel: Arc<Channel>,
    /// What errors call the backup.
    name: String,
    archive: File,
    index: File,
}

/// One pass over the archive or the index.
struct Scan<'t> {
    name: &'t str,
    reader: TarReader<Box<dyn Read + Send + 't>>,
}

impl Scan<'_> {
    fn next_entry(&mut self) -> Result<Option<(GuestPath, Entry)>> {
        let entry = self.reader.next_entry().map_err(|error| damaged(self.name, error))?;
        Ok(entry.map(|entry| (GuestPath::from_bytes(&entry.path), entry)))
    }
}

impl ArchiveTree {
    /// Reads `archive`, and writes its index to the empty file `index`.
    pub(super) fn index(
        channel: &Arc<Channel>,
        name: String,
        archive: File,
        index: File,
    ) -> Result<Self> {
        let tree = Self { channel: channel.clone(), name, archive, index };
        tree.write_index()?;
        Ok(tree)
    }

    fn write_index(&self) -> Result<()> {
        let name = &self.name;
        let encoder = zstd::Encoder::new(&self.index, INDEX_COMPRESSION_LEVEL).at(name)?;
        let mut writer = TarWriter::new(encoder);
        let mut scan = self.scan(&self.archive)?;
        while let Some((_, mut entry)) = scan.next_entry()? {
            if let EntryKind::File { extents, .. } = &mut entry.kind {
                extents.clear();
            }
            entry.attributes.clear();
            writer.begin(&entry).at(name)?;
        }
        // The checksum is at the end.
        io::copy(&mut scan.reader.into_inner(), &mut io::sink())
            .map_err(|error| damaged(name, error))?;
        writer.finish().and_then(zstd::Encoder::finish).at(name).map(drop)
    }

    fn scan<'t>(&'t self, mut file: &'t File) -> Result<Scan<'t>> {
        file.rewind().at(&self.name)?;
        let input = decompress(ProgressReader::new(&self.channel, file, None));
        let input = input.map_err(|error| damaged(&self.name, error))?;
        Ok(Scan { name: &self.name, reader: TarReader::new(input, |_, _| None) })
    }

    /// Returns the entry of `path`, or that of the first symbolic link on the way to it.
    fn find(&self, path: &GuestPath) -> Result<Option<(GuestPath, Entry)>> {
        let mut scan = self.scan(&self.index)?;
        while let Some((found, entry)) = scan.next_entry()? {
            let is_link = matches!(entry.kind, EntryKind::Symlink(_));
            if found == *path || (is_link && path.names().starts_with(found.names())) {
                return Ok(Some((found, entry)));
            }
        }
        Ok(None)
    }
}

impl FileTree for ArchiveTree {
    fn resolve(&mut self, path: &GuestPath) -> Result<(GuestPath, FileEntry)> {
        let mut current = path.clone();
        for _ in 0..LINKS_MAX {
            if current.names().is_empty() {
                return Ok((current, FileEntry::default()));
            }
            let Some((found, entry)) = self.find(&current)? else { break };
            current = match &entry.kind {
                EntryKind::HardLink(target) => GuestPath::from_bytes(target),
                EntryKind::Symlink(target) => {
                    let rest = current.relative_to(&found).unwrap_or_default();
                    found.join(b"..").join(target).join(&rest)
                }
                _ => return Ok((found, describe(&entry))),
            };
        }
        Err(not_found(path))
    }

    fn list(&mut self, folder: &GuestPath, after: Option<String>) -> Result<FileListing> {
        let mut page = FilePage::new(after);
        let mut scan = self.scan(&self.index)?;
        while let Some((path, entry)) = scan.next_entry()? {
            if let Some([name]) = path.names().strip_prefix(folder.names()) {
                page.add(name, entry);
            }
        }

        // A hard link has only the path of an earlier entry, which describes it.
        let mut originals = BTreeMap::new();
        for original in page.items().filter_map(original_of) {
            originals.insert(original, None);
        }
        if !originals.is_empty() {
            let mut scan = self.scan(&self.index)?;
            while let Some((path, entry)) = scan.next_entry()? {
                if let Some(original) = originals.get_mut(&path) {
                    *original = Some(describe(&entry));
                }
            }
        }
        page.into_listing(|entry| {
            let original = original_of(&entry).and_then(|path| originals[&path].clone());
            Ok(original.unwrap_or_else(|| describe(&entry)))
        })
    }

    fn write_file(&mut self, file: &GuestPath, output: &mut dyn Write) -> Result<()> {
        let mut scan = self.scan(&self.archive)?;
        while let Some((path, entry)) = scan.next_entry()? {
            if path == *file
                && let EntryKind::File { size, extents } = entry.kind
            {
                let mut position = 0;
                for extent in extents {
                    let hole = io::repeat(0).take(extent.offset - position);
                    let data = scan.reader.by_ref().take(extent.length);
                    io::copy(&mut hole.chain(data), output).at(file)?;
                    position = extent.offset + extent.length;
                }
                return io::copy(&mut io::repeat(0).take(size - position), output)
                    .at(file)
                    .map(drop);
            }
        }
        Err(not_found(file))
    }

    fn write_folder(&mut self, folder: &GuestPath, output: &mut dyn Write) -> Result<()> {
        // If a hard link's original is outside the folder, its first link inside gets the data.
        let mut new_names = BTreeMap::new();
        let mut remaining = 0_u64;
        let mut scan = self.scan(&self.index)?;
        while let Some((path, entry)) = scan.next_entry()? {
            let Some(name) = path.relative_to(folder) else { continue };
            remaining += 1;
            if let Some(original) = original_of(&entry)
                && original.relative_to(folder).is_none()
            {
                new_names.entry(original).or_insert(name);
            }
        }

        let name_of =
            |path: &GuestPath| path.relative_to(folder).or_else(|| new_names.get(path).cloned());
        let mut writer = TarWriter::new(output);
        let mut scan = self.scan(&self.archive)?;
        while remaining > 0
            && let Some((path, mut entry)) = scan.next_entry()?
        {
            let Some(name) = name_of(&path) else { continue };
            if let Some(target) = original_of(&entry).as_ref().and_then(name_of) {
                if target == name {
                    continue;
                }
                entry.kind = EntryKind::HardLink(target);
            }
            entry.path = name;
            writer.begin(&entry).at(&path)?;
            io::copy(&mut scan.reader, &mut writer).at(&path)?;
            remaining -= 1;
        }
        writer.finish().at(folder).map(drop)
    }
}

fn original_of(entry: &Entry) -> Option<GuestPath> {
    match &entry.kind {
        EntryKind::HardLink(target) => Some(GuestPath::from_bytes(target)),
        _ => None,
    }
}

fn describe(entry: &Entry) -> FileEntry {
    let folder = FileEntry { modified_ms: to_time_ms(entry.modified_s), ..FileEntry::default() };
    match &entry.kind {
        EntryKind::Directory => folder,
        EntryKind::File { size, .. } => {
            FileEntry { kind: FileKind::File, size: Some(*size), ..folder }
        }
        EntryKind::Symlink(target) => {
            FileEntry { kind: FileKind::Link, target: Some(escape_name(target)), ..folder }
        }
        _ => FileEntry { kind: FileKind::Other, ..folder },
    }
}
