//! Writes and hashes the qcow2 file of one disk for `copy`. The file's header is written last.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt as _;

use peerage_vm::Result;
use peerage_vm::backup::{BackupFile, CLUSTER_BYTES};
use peerage_vm::spec::FileRef;
use rustix::fs::{Advice, OFlags, fadvise};

use super::checksum::TailHasher;
use crate::error::AtPath as _;
use crate::storage::{files, space};

/// How much is written between two checks of the free space.
const SPACE_CHECK_BYTES: u64 = 32 << 20;

/// How much is written between two syncs. This bounds how long a slow storage shows no progress.
const SYNC_BYTES: u64 = 128 << 20;

/// The file being written.
pub(super) struct Output<'a> {
    target: &'a FileRef,
    path: String,
    file: File,
    hasher: TailHasher,
    length: u64,
    /// The length up to which the file may grow before the free space is checked again.
    allowed_length: u64,
    /// The length at the last sync.
    synced_length: u64,
}

impl<'a> Output<'a> {
    pub(super) fn create(target: &'a FileRef) -> Result<Self> {
        let file = files::open(target, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
        Ok(Self {
            target,
            path: target.path(),
            file,
            hasher: TailHasher::new(),
            // The first cluster is left for the header, which `finish` writes.
            length: CLUSTER_BYTES as u64,
            allowed_length: 0,
            synced_length: 0,
        })
    }

    pub(super) fn append(&mut self, bytes: &[u8]) -> Result<()> {
        let end = self.length + bytes.len() as u64;
        if end > self.allowed_length {
            self.refresh_allowed_length()?;
            self.start_writeback();
            if end > self.allowed_length {
                return Err(ErrorKind::StorageFull).at(&self.path);
            }
        }

        self.hasher.update(bytes);
        self.file.write_all_at(bytes, self.length).at(&self.path)?;
        self.length = end;
        if end - self.synced_length >= SYNC_BYTES {
            self.file.sync_data().at(&self.path)?;
            self.synced_length = end;
        }
        Ok(())
    }

    fn refresh_allowed_length(&mut self) -> Result<()> {
        // `free_bytes` leaves out a reserve for the VMs that have disks on the same storage.
        let free_bytes = space::free_bytes(&self.target.dir)?;
        self.allowed_length = self.length + free_bytes.min(SPACE_CHECK_BYTES);
        Ok(())
    }

    /// Keeps the backup from filling the page cache.
    fn start_writeback(&self) {
        // This is only a hint: the syncs make the data durable.
        let _ = fadvise(&self.file, 0, None, Advice::DontNeed);
    }

    pub(super) fn finish(self, header: &[u8]) -> Result<BackupFile> {
        self.file.write_all_at(header, 0).at(&self.path)?;
        self.file.sync_all().at(&self.path)?;
        Ok(BackupFile { bytes: self.length, blake3: self.hasher.finish(header) })
    }
}
