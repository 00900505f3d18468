//! Backs a container up as one compressed tar stream. Each of its backups is a full one.

mod restore;

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::sync::mpsc::Receiver;

use peerage_guest::vm::{BackupName, BackupOrder, BackupRef, RestoreOptions, VmDetails, VmId};
use peerage_vm::Result;
use peerage_vm::backup::{BackupFile, Catalog, ROOTFS_FILE, SavedContainer, SavedGuest};
use rustix::fs::OFlags;

use super::backend::{BackupContents, BackupSource, WriteBackup};
use super::draft::Draft;
use super::repository::Repository;
use super::storage_thread::StorageThread;
use crate::container::record::{Record, Work};
use crate::container::{Containers, Root};
use crate::error::AtPath as _;
use crate::state::{LockMode, durable};
use crate::storage::{files, space};
use crate::worker::Worker;

/// The level of Zstandard that vzdump uses.
const COMPRESSION_LEVEL: i32 = 3;
const BUFFER_BYTES: usize = 1 << 20;

pub(crate) struct ContainerBackups;

impl BackupContents for ContainerBackups {
    fn check(&self, worker: &Worker, id: &VmId) -> Result<()> {
        Containers::new(worker)?.lock(id, LockMode::Exclusive).map(drop)
    }

    fn lock<'a>(
        &self,
        worker: &'a Worker,
        order: &'a BackupOrder,
    ) -> Result<(WriteBackup<'a>, File)> {
        let containers = Containers::new(worker)?;
        let (record, lock) = containers.lock(&order.vm, LockMode::Exclusive)?;
        let write: WriteBackup<'a> =
            Box::new(move |storage, catalog| back_up(&containers, record, order, storage, catalog));
        Ok((write, lock))
    }

    fn restore(
        &self,
        worker: &Worker,
        id: &BackupRef,
        options: &RestoreOptions,
        source: BackupSource,
    ) -> Result<VmDetails> {
        restore::restore(worker, id, options, source)
    }

    fn send(&self, worker: &Worker, id: &BackupRef, frames: &Receiver<Vec<u8>>) -> Result<()> {
        restore::send(worker, id, frames)
    }
}

/// Makes and commits a backup. The caller holds the container's lock.
fn back_up(
    containers: &Containers<'_>,
    mut record: Record,
    order: &BackupOrder,
    storage: &StorageThread,
    catalog: &Catalog,
) -> Result<BackupName> {
    let worker = containers.worker;
    let spec = record.spec.clone();
    for mount in &spec.mounts {
        worker.channel.warn(format_args!(
            "the backup leaves out {}, which is the host's directory {}",
            mount.path, mount.source
        ));
    }
    let used_bytes = containers.used_bytes(&spec)?;
    let needs_consistent_view = order.freezes || spec.root.location.is_copy_on_write();
    let draft = Draft::begin(worker, order, storage)?;
    let guest = SavedGuest::Container(SavedContainer { spec, used_bytes }.into());
    let mut manifest = draft.manifest(catalog, guest);

    // The end of the transaction thaws the container, or deletes its temporary copy.
    let written = containers.transact(&mut record, Work::prepare(), |record| {
        let (root, consistency) = if needs_consistent_view {
            containers.open_consistent(record, used_bytes)?
        } else {
            containers.open_unpaused(record)?
        };
        let name = draft.name.clone();
        let file =
            storage.run(move |repository| write_rootfs(repository, &name, &root, used_bytes))?;
        manifest.origin.consistency = consistency;
        manifest.files.insert(ROOTFS_FILE.to_owned(), file);
        Ok(manifest)
    });
    draft.commit_or_discard(written)?;
    Ok(draft.name)
}

fn write_rootfs(
    repository: &Repository,
    name: &BackupName,
    root: &Root,
    used_bytes: u64,
) -> Result<BackupFile> {
    repository.begin(name)?;
    let location = repository.file(name, ROOTFS_FILE);
    let path = location.path();
    let file = files::open(&location, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
    let output = Output { repository, file: &file, hasher: blake3::Hasher::new() };
    let output = BufWriter::with_capacity(BUFFER_BYTES, output);
    let mut encoder = zstd::Encoder::new(output, COMPRESSION_LEVEL).at(&path)?;
    encoder.include_checksum(true).at(&path)?;

    let mut packed_bytes = 0;
    let encoder = root.pack(encoder, &path, &mut |bytes| {
        packed_bytes += bytes;
        repository.channel.progress(packed_bytes, used_bytes.max(packed_bytes));
        repository.note_progress_and_check_cancelled()
    })?;
    let output = encoder.finish().at(&path)?.into_inner().map_err(io::Error::from).at(&path)?;
    durable::sync_file(&file, &path)?;
    Ok(BackupFile { bytes: output.hasher.count(), blake3: output.hasher.finalize().to_string() })
}

/// Writes to the backup's file, and computes its checksum.
struct Output<'o> {
    repository: &'o Repository,
    file: &'o File,
    hasher: blake3::Hasher,
}

impl Write for Output<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        // Guests can be on the same storage, and would stop if it were full.
        if space::free_bytes_around(self.file, self.repository.vm.as_str())
            .is_ok_and(|free| free < data.len() as u64)
        {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let length = self.file.write(data)?;
        self.hasher.update(&data[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
