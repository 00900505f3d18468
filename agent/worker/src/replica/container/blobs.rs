//! The files of a container's replica. This is a stored format.
//!
//! Each file of the container is one *blob*, which is named by the digest of its path. A blob has the
//! file's data, then its [`Entry`] in MessagePack, and then the length of that in four bytes.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use peerage_vm::container::tar::{Entry, EntryKind};
use peerage_vm::spec::FileRef;
use peerage_vm::{Result, fail};
use rustix::fs::{FallocateFlags, OFlags, fallocate, openat, syncfs};
use rustix::io::Errno;

use super::wire::{Listed, MESSAGE_BYTES_MAX};
use crate::container::tree::changes::{
    BLOCK_BYTES, Change, Digest, IndexedFile, block_offsets, data_size, digest, encode, read_block,
};
use crate::container::tree::{ArchiveWriter, extents_of};
use crate::error::{AtPath as _, optional};
use crate::storage::files::{self, IfMissing};
use crate::storage::space;

pub(super) struct Blobs {
    dir: OwnedFd,
    path: String,
    /// The blob that the next changes are for.
    current: Option<File>,
}

impl Blobs {
    pub(super) fn open(dir: &FileRef, if_missing: IfMissing) -> Result<Self> {
        Ok(Self {
            dir: files::open_dir(&dir.dir, &dir.file, if_missing)?,
            path: dir.path(),
            current: None,
        })
    }

    fn dir_path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.dir.as_raw_fd()).into()
    }

    pub(super) fn open_file(&self, name: &str, flags: OFlags) -> Result<File> {
        let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        openat(&self.dir, name, flags, 0o600.into()).map(File::from).at(&self.path)
    }

    fn open_blob(&self, key: Digest, flags: OFlags) -> Result<File> {
        self.open_file(&format!("{key:032x}"), flags)
    }

    pub(super) fn remove_file(&self, name: &str) -> Result<()> {
        optional(fs::remove_file(self.dir_path().join(name)).at(&self.path)).map(drop)
    }

    pub(super) fn sync(&self) -> Result<()> {
        syncfs(&self.dir).at(&self.path)
    }

    pub(super) fn require_space(&self, storage: &str, bytes: u64) -> Result<()> {
        space::require(storage, space::free_bytes_around(&self.dir, &self.path)?, bytes)
    }

    pub(super) fn keys(&self) -> Result<Vec<Digest>> {
        let mut keys = Vec::new();
        for entry in fs::read_dir(self.dir_path()).at(&self.path)? {
            keys.extend(Digest::from_str_radix(
                &entry.at(&self.path)?.file_name().to_string_lossy(),
                16,
            ));
        }
        Ok(keys)
    }

    pub(super) fn clear(&mut self) -> Result<()> {
        self.keys()?.into_iter().try_for_each(|key| self.apply(&Change::Remove(key)))
    }

    /// Applies a change. After a crash, all changes of a round can be applied again.
    pub(super) fn apply(&mut self, change: &Change) -> Result<()> {
        let written = match (change, &self.current) {
            (Change::Open(key, kept_bytes), _) => {
                let blob = self.open_blob(*key, OFlags::WRONLY | OFlags::CREATE)?;
                self.current.insert(blob).set_len(*kept_bytes)
            }
            (Change::Remove(key), _) => return self.remove_file(&format!("{key:032x}")),
            (Change::Data(offset, data), Some(blob)) => blob.write_all_at(data, *offset),
            (Change::Zeros(offset), Some(blob)) => zero_block(blob, *offset),
            (Change::Close(entry), Some(blob)) => {
                let mut trailer = encode(entry)?;
                trailer.extend((trailer.len() as u32).to_be_bytes());
                blob.write_all_at(&trailer, data_size(entry))
            }
            _ => Ok(()),
        };
        written.at(&self.path)
    }

    /// Reads all blobs, and reports what they have.
    pub(super) fn list(&self, on_listed: &mut dyn FnMut(Listed) -> Result<()>) -> Result<()> {
        for key in self.keys()? {
            let blob = self.open_blob(key, OFlags::RDONLY)?;
            let mut file = IndexedFile::default();
            match read_entry(&blob).at(&self.path)? {
                Some(entry) => {
                    file.entry = digest(&encode(&entry)?);
                    file.size = data_size(&entry);
                }
                // An interrupted first copy has left it.
                None => file.size = blob.metadata().at(&self.path)?.len(),
            }
            for offset in block_offsets(&extents_of(&blob, file.size).at(&self.path)?) {
                on_listed(Listed::Progress)?;
                let data = read_block(&blob, offset, file.size).at(&self.path)?;
                file.blocks.extend(data.map(|data| (offset, digest(&data))));
            }
            on_listed(Listed::File(key, file))?;
        }
        Ok(())
    }

    /// Writes the container's files as a tar stream, and returns the output. There must be `count`.
    pub(super) fn pack<W: Write>(&self, count: u64, mut writer: ArchiveWriter<'_, W>) -> Result<W> {
        let mut entries = Vec::new();
        for key in self.keys()? {
            entries.extend(read_entry(&self.open_blob(key, OFlags::RDONLY)?).at(&self.path)?);
        }
        if entries.len() as u64 != count {
            fail!(Failed, "{} is damaged", self.path);
        }
        entries.sort_by(|a, b| names(a).cmp(names(b)));

        // The source has chosen the first name of each file by another order.
        let mut linked: HashMap<Vec<u8>, Option<Vec<u8>>> = HashMap::new();
        for entry in &entries {
            if let EntryKind::HardLink(origin) = &entry.kind {
                linked.insert(origin.clone(), None);
            }
        }
        for entry in entries {
            let origin =
                if let EntryKind::HardLink(origin) = &entry.kind { origin } else { &entry.path };
            let earlier =
                linked.get_mut(origin).map(|first| first.get_or_insert_with(|| entry.path.clone()));
            if let Some(first) = earlier.filter(|first| **first != entry.path) {
                let kind = EntryKind::HardLink(first.clone());
                writer.add(&Entry { kind, attributes: Vec::new(), ..entry }, None)?;
                continue;
            }

            let blob = self.open_blob(digest(origin), OFlags::RDONLY)?;
            let Some(mut stored) = read_entry(&blob).at(&self.path)? else {
                fail!(Failed, "{} is damaged", self.path)
            };
            if let EntryKind::File { size, extents } = &mut stored.kind {
                *extents = extents_of(&blob, *size).at(&self.path)?;
            }
            writer.add(&Entry { path: entry.path, ..stored }, Some(&blob))?;
        }
        writer.finish()
    }
}

fn names(entry: &Entry) -> impl Iterator<Item = &[u8]> {
    entry.path.split(|byte| *byte == b'/')
}

/// Reads the entry at the end of a blob, if that is whole.
fn read_entry(blob: &File) -> io::Result<Option<Entry>> {
    let mut length = [0; 4];
    let Some(end) = blob.metadata()?.len().checked_sub(4) else { return Ok(None) };
    blob.read_exact_at(&mut length, end)?;
    let length = u64::from(u32::from_be_bytes(length));
    if length > end.min(MESSAGE_BYTES_MAX) {
        return Ok(None);
    }
    let mut bytes = vec![0; length as usize];
    blob.read_exact_at(&mut bytes, end - length)?;
    Ok(rmp_serde::from_slice(&bytes).ok().filter(|entry| data_size(entry) == end - length))
}

fn zero_block(blob: &File, offset: u64) -> io::Result<()> {
    match fallocate(
        blob,
        FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
        offset,
        BLOCK_BYTES,
    ) {
        Err(Errno::NOTSUP) => {
            let length = blob.metadata()?.len().saturating_sub(offset).min(BLOCK_BYTES);
            blob.write_all_at(&vec![0; length as usize], offset)
        }
        result => Ok(result?),
    }
}
