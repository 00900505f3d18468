//! Copies a VM's disks and firmware files to a new backup, and commits or discards that backup.
//!
//! `create` calls this on the VM's node, under the VM's lock. The *export* is QEMU's NBD view of
//! the disks at one point in time. The closures for `storage` run on the storage thread.
//!
//! While the export lasts, QEMU saves the data that the guest overwrites in *scratch space*. The
//! copy gives up before that space runs out, because the VM would then be paused.

use std::collections::BTreeMap;
use std::os::unix::net::UnixStream;

use peerage_guest::vm::{BackupName, BackupOrder, Consistency, VmError};
use peerage_vm::backup::{BackupFile, Manifest, disk_file};
use peerage_vm::spec::{Disk, VmSpec};
use peerage_vm::{Result, fail};
use tracing::{info, warn};

use super::copy::{copy_disk, read_error};
use super::nbd::NbdClient;
use super::repository::Repository;
use super::storage_thread::StorageThread;
use crate::export::{Export, ExportNames, Freeze};
use crate::records::state_files::StateFiles;
use crate::vm::Vm;
use crate::worker::Worker;

/// A backup that has a name, and is yet to be written.
pub(super) struct NewBackup<'a> {
    pub(super) worker: &'a Worker,
    pub(super) vm: &'a Vm,
    /// The VM with only the disks that go into the backup.
    pub(super) spec: &'a VmSpec,
    pub(super) order: &'a BackupOrder,
    pub(super) storage: &'a StorageThread,
    pub(super) name: &'a BackupName,
}

impl NewBackup<'_> {
    /// Copies and commits the backup, or discards it if either step fails. If only the end of the
    /// export fails, the backup is still committed, and that error is returned.
    pub(super) fn copy_and_commit(&self, export: Export<'_>, draft: Manifest) -> Result<()> {
        // The export must be ended even if the copy fails, so errors are handled only afterwards.
        let copied = self.begin_export_and_copy(&export, draft);
        let export_ended = export.end();

        let committed = match copied {
            Ok(manifest) => check_and_commit(self.storage, self.name.clone(), manifest),
            Err(why) => Err(why),
        };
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

    /// Returns `manifest` with its consistency and its list of files filled in.
    fn begin_export_and_copy(
        &self,
        export: &Export<'_>,
        mut manifest: Manifest,
    ) -> Result<Manifest> {
        // Freezing the guest's file systems makes them consistent at the start of the export.
        let freeze = if self.order.freezes { Freeze::IfPossible } else { Freeze::Never };
        let consistency = export.begin(manifest.bitmap.as_deref(), freeze)?;
        // A VM with a saved memory state has not flushed its caches.
        manifest.origin.consistency =
            if self.vm.is_saved { Consistency::Crash } else { consistency };
        // libvirt may restart during a long copy, so do not keep its connection open.
        self.worker.hypervisor.disconnect();

        info!(vm = %self.order.vm, backup = %self.name, "copying the exported disks");
        manifest.files = self.create_with_firmware(export, self.spec)?;

        let disks = &self.spec.disks;
        let total_bytes: u64 = disks.iter().map(|disk| disk.chain.size.0).sum();
        let mut finished_bytes = 0;
        for disk in disks {
            self.worker.channel.report(format_args!(
                "backing up {} ({})",
                disk.name(),
                disk.chain.size
            ));
            let disk_copy = DiskCopy {
                disk: disk.clone(),
                backup: self.name.clone(),
                base: manifest.origin.parent.clone(),
                finished_bytes,
                total_bytes,
            };
            let file = self.copy_on_storage_thread(export, disk_copy)?;
            manifest.files.insert(disk_file(disk), file);
            finished_bytes += disk.chain.size.0;
        }
        Ok(manifest)
    }

    /// Creates the backup's directory, marked as incomplete, and writes the firmware files to it.
    /// Returns their lengths and checksums, by file name.
    fn create_with_firmware(
        &self,
        export: &Export<'_>,
        spec: &VmSpec,
    ) -> Result<BTreeMap<String, BackupFile>> {
        let firmware = StateFiles::read_firmware(self.worker, spec)?.into_named();
        let backup = self.name.clone();
        self.storage.run_while(
            || export.check_scratch_space(),
            move |repository| {
                repository.begin(&backup)?;
                let mut files = BTreeMap::new();
                for (file_name, bytes) in firmware {
                    let file = repository.write(&backup, file_name, &bytes)?;
                    files.insert(file_name.to_owned(), file);
                }
                Ok(files)
            },
        )
    }

    fn copy_on_storage_thread(
        &self,
        export: &Export<'_>,
        disk_copy: DiskCopy,
    ) -> Result<BackupFile> {
        let disk = disk_copy.disk.clone();
        export.read_disk(&disk, |stream, names| {
            self.storage.run_while(
                || export.check_scratch_space(),
                move |repository| disk_copy.run(repository, stream, &names),
            )
        })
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

/// What the storage thread needs to copy one disk.
struct DiskCopy {
    disk: Disk,
    backup: BackupName,
    /// The backup on which an incremental backup is based.
    base: Option<BackupName>,
    /// The size of the disks that were copied before this one, for the progress report.
    finished_bytes: u64,
    total_bytes: u64,
}

impl DiskCopy {
    /// Reads the disk over `stream`. With a dirty bitmap, only the changes are copied.
    fn run(
        &self,
        repository: &Repository,
        stream: UnixStream,
        names: &ExportNames,
    ) -> Result<BackupFile> {
        let Self { disk, backup, base, .. } = self;
        let client = open_export(stream, disk, names)?;
        let target = repository.image_file(backup, &disk_file(disk));
        let backing = base.as_ref().map(|base| repository.backing_name(backup, base, disk));
        copy_disk(client, &target, backing, |offset| {
            let copied_bytes = (self.finished_bytes + offset).min(self.total_bytes);
            repository.channel.progress(copied_bytes, self.total_bytes);
            repository.note_progress_and_check_cancelled()
        })
    }
}

/// Opens the NBD export of a disk, and checks that it has the size in the spec.
fn open_export(stream: UnixStream, disk: &Disk, names: &ExportNames) -> Result<NbdClient> {
    let client =
        NbdClient::open(stream, &names.export, names.bitmap.as_deref()).map_err(read_error)?;
    if client.size != disk.chain.size.0 {
        fail!(Failed, "{} was resized outside of peerage: stop and start the VM", disk.name());
    }
    Ok(client)
}
