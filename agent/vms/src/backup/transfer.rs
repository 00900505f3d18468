//! Copies a VM's disks and firmware files to a new backup, and commits or discards that backup.
//!
//! `create` calls this on the VM's node, under the VM's lock. The *export* is QEMU's NBD view of
//! the disks at one point in time. The closures for `storage` run on the storage thread.

use std::collections::BTreeMap;
use std::os::unix::net::UnixStream;

use peerage_guest::vm::{BackupName, BackupOrder, Consistency, VmError};
use peerage_vm::backup::{BackupFile, Manifest, disk_file};
use peerage_vm::spec::Disk;
use peerage_vm::{Result, fail};
use tracing::{info, warn};

use super::copy::{copy_disk, read_error};
use super::nbd::NbdClient;
use super::storage_thread::StorageThread;
use crate::backup_export::{Export, Freeze};
use crate::state_files::StateFiles;
use crate::vm::Vm;
use crate::worker::Worker;

/// A backup that has a name, and is yet to be written.
pub(super) struct NewBackup<'a> {
    pub(super) worker: &'a Worker,
    pub(super) vm: &'a Vm,
    pub(super) order: &'a BackupOrder,
    pub(super) storage: &'a StorageThread,
    pub(super) name: &'a BackupName,
}

impl NewBackup<'_> {
    /// Copies and commits the backup, or discards it if either step fails. If only the end of the
    /// export fails, the backup is still committed, and that error is returned.
    pub(super) fn write(&self, export: Export<'_>, draft: Manifest) -> Result<()> {
        // The export must be ended even if the copy fails, so errors are handled only afterwards.
        let copied = self.copy(&export, draft);
        let export_ended = export.end();

        let committed =
            copied.and_then(|manifest| check_and_commit(self.storage, self.name.clone(), manifest));
        if let Err(cause) = committed {
            self.discard(&cause);
            return Err(match export_ended {
                Ok(()) => cause,
                Err(why) => why.kind.error(format_args!("{cause}; {why}")),
            });
        }
        info!(vm = %self.order.vm, backup = %self.name, "backup committed");
        export_ended
    }

    /// Begins the export and copies from it. Returns the manifest with its consistency and files.
    fn copy(&self, export: &Export<'_>, mut manifest: Manifest) -> Result<Manifest> {
        let freeze = if self.order.freezes { Freeze::IfPossible } else { Freeze::Never };
        let consistency = export.begin(manifest.bitmap.as_deref(), freeze)?;
        // A VM with a saved memory state has not flushed its caches.
        manifest.origin.consistency =
            if self.vm.is_saved { Consistency::Crash } else { consistency };
        self.worker.hypervisor.disconnect();

        info!(vm = %self.order.vm, backup = %self.name, "copying the exported disks");
        manifest.files = copy_files(self.worker, export, self.storage, self.name, &manifest)?;
        Ok(manifest)
    }

    /// Logs why the backup has failed, and deletes its files.
    fn discard(&self, cause: &VmError) {
        warn!(vm = %self.order.vm, backup = %self.name, error = %cause, "backup failed");
        let name = self.name.clone();
        // The next backup repeats a failed cleanup.
        if let Err(error) = self.storage.clean_up(move |repository| repository.discard(&name)) {
            warn!(vm = %self.order.vm, %error, "cannot discard the failed backup");
        }
    }
}

fn check_and_commit(storage: &StorageThread, name: BackupName, manifest: Manifest) -> Result<()> {
    storage.run(move |repository| {
        repository.check_images(&name, &manifest)?;
        repository.commit(&name, &manifest)
    })
}

/// Marks the backup as incomplete, and writes its firmware files and its disks. Returns the lengths
/// and checksums, by file name.
fn copy_files(
    worker: &Worker,
    export: &Export<'_>,
    storage: &StorageThread,
    name: &BackupName,
    manifest: &Manifest,
) -> Result<BTreeMap<String, BackupFile>> {
    let firmware = StateFiles::read_firmware(worker, &manifest.spec)?.into_named();
    let check_space = || export.check_scratch_space();
    let backup = name.clone();
    let mut files = storage.run_while(check_space, move |repository| {
        repository.begin(&backup)?;
        let mut files = BTreeMap::new();
        for (file_name, bytes) in firmware {
            files.insert(file_name.to_owned(), repository.write(&backup, file_name, &bytes)?);
        }
        Ok(files)
    })?;

    let total: u64 = manifest.spec.disks.iter().map(|disk| disk.chain.size.0).sum();
    let mut done = 0;
    for disk in &manifest.spec.disks {
        worker.channel.report(format_args!("backing up {} ({})", disk.name(), disk.chain.size));
        let name = name.clone();
        let parent = manifest.origin.parent.clone();
        let source = disk.clone();
        let copied = export.read_disk(disk, |stream, bitmap| {
            storage.run_while(check_space, move |repository| {
                let client = open_export(stream, &source, bitmap.as_deref())?;
                let target = repository.layer(&name, &disk_file(&source));
                let backing = parent.map(|base| repository.backing_name(&name, &base, &source));
                copy_disk(client, &target, backing, |offset| {
                    repository.channel.progress((done + offset).min(total), total);
                    repository.note_progress()
                })
            })
        });
        files.insert(disk_file(disk), copied?);
        done += disk.chain.size.0;
    }
    Ok(files)
}

/// Opens the NBD export of a disk, and checks that it has the size in the spec.
fn open_export(stream: UnixStream, disk: &Disk, bitmap: Option<&str>) -> Result<NbdClient> {
    let client = NbdClient::open(stream, &disk.name(), bitmap).map_err(read_error)?;
    if client.size != disk.chain.size.0 {
        fail!(Failed, "{} was resized outside of peerage: stop and start the VM", disk.name());
    }
    Ok(client)
}
