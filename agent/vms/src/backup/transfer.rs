//! Writes the files of a new backup. `create` calls this while QEMU exports the disks over NBD.

use std::collections::BTreeMap;
use std::os::unix::net::UnixStream;

use peerage_guest::vm::BackupName;
use peerage_vm::backup::{BackupFile, Manifest, disk_file};
use peerage_vm::spec::Disk;
use peerage_vm::{Result, fail};

use super::copy::{copy_disk, read_error};
use super::nbd::NbdClient;
use super::storage_thread::StorageThread;
use crate::backup_export::Export;
use crate::state_files::StateFiles;
use crate::worker::Worker;

/// Marks the backup as incomplete, and writes its firmware files and its disks. Returns the lengths
/// and checksums, by file name.
pub(super) fn copy_files(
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
