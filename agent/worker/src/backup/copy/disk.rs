//! The copy of one disk into a repository, as the guest's worker orders it.

use std::os::unix::net::UnixStream;

use peerage_guest::vm::BackupName;
use peerage_vm::backup::{BackupFile, disk_file};
use peerage_vm::spec::Disk;
use peerage_vm::{Result, fail};
use serde::{Deserialize, Serialize};

use super::super::repository::Repository;
use super::copy_disk;
use crate::nbd::{NbdClient, read_error};

#[derive(Serialize, Deserialize)]
pub(crate) struct DiskCopy {
    pub(crate) disk: Disk,
    /// The name of its NBD export.
    pub(crate) export: String,
    /// The dirty bitmap in that export. With one, only the changes are copied.
    pub(crate) bitmap: Option<String>,
    pub(crate) backup: BackupName,
    /// The backup on which an incremental backup is based.
    pub(crate) base: Option<BackupName>,
    /// The size of the disks that were copied before this one, for the progress report.
    pub(crate) finished_bytes: u64,
    pub(crate) total_bytes: u64,
}

impl DiskCopy {
    /// Reads the disk from the NBD server at `stream`.
    pub(in crate::backup) fn run(
        &self,
        repository: &Repository,
        stream: UnixStream,
    ) -> Result<BackupFile> {
        let Self { disk, backup, base, .. } = self;
        let client =
            NbdClient::open(stream, &self.export, self.bitmap.as_deref()).map_err(read_error)?;
        if client.size != disk.chain.size.0 {
            fail!(Failed, "{} was resized outside of peerage: stop and start the VM", disk.name());
        }

        let target = repository.image_file(backup, &disk_file(disk));
        let backing = base.as_ref().map(|base| repository.backing_name(backup, base, disk));
        copy_disk(client, &target, backing, |offset| {
            let copied_bytes = self.finished_bytes.saturating_add(offset).min(self.total_bytes);
            repository.channel.progress(copied_bytes, self.total_bytes);
            repository.note_progress_and_check_cancelled()
        })
    }
}
