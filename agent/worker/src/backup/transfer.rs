//! Copies a VM's disks and firmware files to a new backup, and commits or discards that backup.
//!
//! `vm` calls this on the VM's node, under the VM's lock. The *export* is QEMU's NBD view of
//! the disks at one point in time. The closures for `storage` run on the storage thread.
//!
//! While the export lasts, QEMU saves the data that the guest overwrites in *scratch space*. The
//! copy gives up before that space runs out, because the VM would then be paused.

use std::collections::BTreeMap;
use std::os::unix::net::UnixStream;

use peerage_guest::vm::{BackupName, Consistency};
use peerage_vm::backup::{BackupFile, Manifest, disk_file};
use peerage_vm::spec::{Disk, VmSpec};
use peerage_vm::{Result, fail};
use tracing::info;

use super::copy::{copy_disk, read_error};
use super::draft::Draft;
use super::nbd::NbdClient;
use super::repository::Repository;
use crate::export::{Export, ExportNames, Freeze};
use crate::records::state_files::StateFiles;
use crate::vm::Vm;

/// The copy of a VM to a new backup.
pub(super) struct Transfer<'a> {
    pub(super) draft: &'a Draft<'a>,
    pub(super) vm: &'a Vm,
    /// The VM with only the disks that go into the backup.
    pub(super) spec: &'a VmSpec,
}

impl Transfer<'_> {
    /// Copies and commits the backup, or discards it if either step fails. If only the end of the
    /// export fails, the backup is still committed, and that error is returned.
    pub(super) fn copy_and_commit(&self, export: Export<'_>, manifest: Manifest) -> Result<()> {
        // The export must be ended even if the copy fails, so errors are handled only afterwards.
        let copied = self.begin_export_and_copy(&export, manifest);
        let export_ended = export.end();

        match (self.draft.commit_or_discard(copied), export_ended) {
            (Err(cause), Err(why)) => Err(why.kind.error(format_args!("{cause}; {why}"))),
            (committed, export_ended) => committed.and(export_ended),
        }
    }

    /// Returns `manifest` with its consistency and its list of files filled in.
    fn begin_export_and_copy(
        &self,
        export: &Export<'_>,
        mut manifest: Manifest,
    ) -> Result<Manifest> {
        let Draft { worker, order, name, .. } = self.draft;
        // Freezing the guest's file systems makes them consistent at the start of the export.
        let freeze = if order.freezes { Freeze::IfPossible } else { Freeze::Never };
        let consistency = export.begin(manifest.bitmap.as_deref(), freeze)?;
        // A VM with a saved memory state has not flushed its caches.
        manifest.origin.consistency =
            if self.vm.is_saved { Consistency::Crash } else { consistency };
        // libvirt may restart during a long copy, so do not keep its connection open.
        worker.hypervisor.disconnect();

        info!(vm = %order.vm, backup = %name, "copying the exported disks");
        manifest.files = self.create_with_firmware(export)?;

        let disks = &self.spec.disks;
        let total_bytes: u64 = disks.iter().map(|disk| disk.chain.size.0).sum();
        let mut finished_bytes = 0;
        for disk in disks {
            worker.channel.report(format_args!("backing up {} ({})", disk.name(), disk.chain.size));
            let disk_copy = DiskCopy {
                disk: disk.clone(),
                backup: name.clone(),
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
    fn create_with_firmware(&self, export: &Export<'_>) -> Result<BTreeMap<String, BackupFile>> {
        let firmware = StateFiles::read_firmware(self.draft.worker, self.spec)?.into_named();
        let backup = self.draft.name.clone();
        self.draft.storage.run_while(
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
            self.draft.storage.run_while(
                || export.check_scratch_space(),
                move |repository| disk_copy.run(repository, stream, &names),
            )
        })
    }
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
