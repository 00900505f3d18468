//! Finds how a root file system differs from an [`Index`] of its earlier state.
//!
//! A file is read only if its inode or its change time differs from that of its last reading. Its
//! blocks are then compared by their hashes.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::ops::ControlFlow;

use peerage_vm::container::tar::{Entry, EntryKind, Extent};
use peerage_vm::{Result, fail};
use serde::{Deserialize, Serialize};

use super::pack::{Describer, link_to};
use super::walk::{Node, shown};
use crate::container::Root;
use crate::error::AtPath as _;
use crate::worker::now_ms;

pub(crate) const BLOCK_BYTES: u64 = 64 << 10;

/// Maximum length of a file, with its holes. ext4 allows twice as much.
pub(crate) const FILE_BYTES_MAX: u64 = 8 << 40;

/// The space that a file takes at least.
pub(crate) const ENTRY_BYTES: u64 = 4096;

/// A file that has changed this recently can change again and keep its change time.
const RECENT_S: i64 = 2;

/// The first half of a BLAKE3 hash.
pub(crate) type Digest = u128;

/// What is known of each file, by the digest of its path.
pub(crate) type Index = BTreeMap<Digest, IndexedFile>;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct IndexedFile {
    /// The digest of its inode and its change time, if those prove that it is unchanged.
    pub(crate) stamp: Option<Digest>,
    /// The digest of its [`Entry`].
    pub(crate) entry: Digest,
    pub(crate) size: u64,
    /// The digests of the blocks that are not all zeros, by their offsets.
    pub(crate) blocks: BTreeMap<u64, Digest>,
}

/// One step from the indexed state to the current one. It is a stored format.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Change {
    /// Begins the file whose path has this digest, and keeps this many bytes of its data.
    Open(Digest, u64),
    /// Writes a block at this offset.
    Data(u64, #[serde(with = "serde_bytes")] Vec<u8>),
    /// Fills the block at this offset with zeros.
    Zeros(u64),
    /// Ends the file. The entry lists no extents.
    Close(Entry),
    Remove(Digest),
    /// Changes nothing. It shows that the search goes on.
    Progress,
    End,
}

/// Gets each change, and can stop the search.
pub(crate) type OnChange<'f> = &'f mut dyn FnMut(Change) -> Result<()>;

struct Search<'s> {
    root: &'s Root,
    describer: Describer<'s>,
    flushed_s: &'s mut Option<i64>,
    on_change: OnChange<'s>,
    has_changes: bool,
}

impl Root {
    /// Brings `index` up to date, and returns whether anything has changed. If nothing has, the index is
    /// that of the moment of this call, even if the container runs.
    ///
    /// A write to a memory map renews the change time only if its page was clean. So the file system is
    /// flushed before the first file is read, unless `flushed_s` has the time of an earlier flush.
    pub(crate) fn find_changes(
        &self,
        index: &mut Index,
        flushed_s: &mut Option<i64>,
        on_change: &mut dyn FnMut(Change) -> Result<()>,
    ) -> Result<bool> {
        let mut unseen = std::mem::take(index);
        let describer = Describer::new(self);
        let mut search = Search { root: self, describer, flushed_s, on_change, has_changes: false };
        self.walk(|node| {
            (search.on_change)(Change::Progress)?;
            let key = digest(node.path);
            // A directory that changes meanwhile can list a name twice.
            let old = unseen.remove(&key).or_else(|| index.remove(&key));
            index.extend(search.visit(node, key, old)?.map(|file| (key, file)));
            Ok(ControlFlow::Continue(()))
        })?;
        for key in unseen.into_keys() {
            search.report(Change::Remove(key))?;
        }
        Ok(search.has_changes)
    }

    /// Flushes the file system, and returns the time before which all changes were flushed.
    pub(crate) fn flush(&self) -> Result<i64> {
        let time_s = (now_ms() / 1000) as i64;
        self.sync().map(|()| time_s)
    }
}

impl Search<'_> {
    fn report(&mut self, change: Change) -> Result<()> {
        self.has_changes = true;
        (self.on_change)(change)
    }

    fn visit(
        &mut self,
        node: &Node<'_>,
        key: Digest,
        old: Option<IndexedFile>,
    ) -> Result<Option<IndexedFile>> {
        let status = &node.status;
        let first_path = self.describer.earlier_name(node);
        let identity =
            (status.st_ino, status.st_ctime, status.st_ctime_nsec, status.st_size, &first_path);
        let stamp = digest(&encode(&identity)?);
        if old.as_ref().is_some_and(|old| old.stamp == Some(stamp)) {
            return Ok(old);
        }

        let Some((entry, file)) = self.describer.describe(node)? else {
            if old.is_some() {
                self.report(Change::Remove(key))?;
            }
            return Ok(None);
        };
        let is_recent = status.st_ctime >= self.flush_once()? - RECENT_S;
        let mut new =
            self.compare(key, link_to(entry, first_path), file, old.unwrap_or_default())?;
        new.stamp = (!is_recent).then_some(stamp);
        Ok(Some(new))
    }

    fn flush_once(&mut self) -> Result<i64> {
        match *self.flushed_s {
            Some(time_s) => Ok(time_s),
            None => Ok(*self.flushed_s.insert(self.root.flush()?)),
        }
    }

    /// Reports how a file differs from `old`.
    fn compare(
        &mut self,
        key: Digest,
        mut entry: Entry,
        file: Option<File>,
        mut old: IndexedFile,
    ) -> Result<IndexedFile> {
        let mut new = IndexedFile { size: data_size(&entry), ..IndexedFile::default() };
        let name = shown(&entry.path);
        if new.size > FILE_BYTES_MAX {
            fail!(Refused, "{name} is longer than 8 TiB, which a replica cannot hold: remove it");
        }

        let mut opening = Some(Change::Open(key, old.size.min(new.size)));
        let mut report = |change| match change {
            Change::Progress => (self.on_change)(change),
            _ => opening
                .take()
                .into_iter()
                .chain([change])
                .try_for_each(|change| self.report(change)),
        };
        if let (EntryKind::File { extents, .. }, Some(file)) = (&mut entry.kind, &file) {
            for offset in block_offsets(&std::mem::take(extents)) {
                report(Change::Progress)?;
                let Some(data) = read_block(file, offset, new.size).at(&name)? else { continue };
                let hash = digest(&data);
                new.blocks.insert(offset, hash);
                if old.blocks.remove(&offset) != Some(hash) {
                    report(Change::Data(offset, data))?;
                }
            }
        }
        for offset in old.blocks.into_keys().filter(|offset| *offset < new.size) {
            report(Change::Zeros(offset))?;
        }

        new.entry = digest(&encode(&entry)?);
        if opening.is_none() || new.entry != old.entry {
            opening
                .into_iter()
                .chain([Change::Close(entry)])
                .try_for_each(|change| self.report(change))?;
        }
        Ok(new)
    }
}

/// Returns the length of an entry's data, with its holes.
pub(crate) fn data_size(entry: &Entry) -> u64 {
    if let EntryKind::File { size, .. } = entry.kind { size } else { 0 }
}

/// Returns the offset of each block that overlaps an extent, once.
pub(crate) fn block_offsets(extents: &[Extent]) -> impl Iterator<Item = u64> {
    let mut next = 0;
    extents.iter().flat_map(move |extent| {
        let first = (extent.offset / BLOCK_BYTES).max(next);
        next = (extent.offset + extent.length).div_ceil(BLOCK_BYTES);
        (first..next).map(|number| number * BLOCK_BYTES)
    })
}

/// Reads a block of a file of `size` bytes, unless it is all zeros. A file that has shrunk ends in zeros.
pub(crate) fn read_block(mut file: &File, offset: u64, size: u64) -> io::Result<Option<Vec<u8>>> {
    static ZEROS: [u8; BLOCK_BYTES as usize] = [0; _];
    let length = BLOCK_BYTES.min(size - offset);
    let mut data = Vec::with_capacity(length as usize);
    file.seek(SeekFrom::Start(offset))?;
    file.take(length).read_to_end(&mut data)?;
    data.resize(length as usize, 0);
    Ok((data != ZEROS[..data.len()]).then_some(data))
}

pub(crate) fn digest(bytes: &[u8]) -> Digest {
    let mut half = [0; 16];
    blake3::Hasher::new().update(bytes).finalize_xof().fill(&mut half);
    Digest::from_be_bytes(half)
}

pub(crate) fn encode(value: &impl Serialize) -> Result<Vec<u8>> {
    rmp_serde::to_vec(value).map_err(io::Error::other).at("a replica")
}
