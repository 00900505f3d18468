//! Backs a container up as one compressed tar stream. Each of its backups is a full one.

mod restore;

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::sync::mpsc::Receiver;

use peerage_guest::vm::{BackupName, BackupOrder, BackupRef, RestoreOptions, VmDetails, VmId};
use peerage_vm::Result;
use peerage_vm::backup::{
    BackupFile, Catalog, Manifest, ROOTFS_FILE, SavedContainer, SavedGuest, backup_name,
};
use peerage_vm::format::Stored as _;
use rustix::fs::OFlags;
use tracing::{info, warn};

use super::backend::{BackupContents, WriteBackup};
use super::origin::{describe_origin, wait_for_unused_time};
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
        Ok((
            Box::new(move |storage, catalog| back_up(&containers, record, order, storage, catalog)),
            lock,
        ))
    }

    fn restore(
        &self,
        worker: &Worker,
        id: &BackupRef,
        options: &RestoreOptions,
    ) -> Result<VmDetails> {
        restore::restore(worker, id, options)
    }

    fn restore_from_peer(
        &self,
        worker: &Worker,
        id: &BackupRef,
        options: &RestoreOptions,
        frames: Receiver<Vec<u8>>,
    ) -> Result<VmDetails> {
        restore::restore_from_peer(worker, id, options, frames)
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
    let time_ms = wait_for_unused_time(worker, storage)?;
    let name = backup_name(&worker.context.cluster, time_ms)?;
    info!(container = %order.vm, backup = %name, "backup begun");

    let mut origin = describe_origin(worker, order, time_ms, None);
    let written = containers.transact(&mut record, Work::prepare(), |record| {
        let root;
        (root, origin.consistency) = if order.freezes || spec.root.location.is_copy_on_write() {
            containers.open_consistent(record, used_bytes)?
        } else {
            containers.open_unpaused(record)?
        };
        let name = name.clone();
        storage.run(move |repository| write_rootfs(repository, &name, &root, used_bytes))
    });

    let committed = written.and_then(|file| {
        let manifest = Manifest {
            format: spec.lowest_format(),
            origin,
            run_ms: order.job.as_ref().map(|job| job.run_ms),
            sequence: Some(catalog.next_sequence()),
            bitmap: None,
            guest: SavedGuest::Container(SavedContainer { spec, used_bytes }.into()),
            excluded_disks: Default::default(),
            files: [(ROOTFS_FILE.to_owned(), file)].into(),
        };
        let name = name.clone();
        storage.run(move |repository| repository.commit(&name, &manifest))
    });
    if committed.is_err() {
        let name = name.clone();
        if let Err(error) = storage.clean_up(move |repository| repository.discard(&name)) {
            warn!(container = %order.vm, %error, "the next backup discards this incomplete one");
        }
    }
    committed.map(|()| name)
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

    let mut done = 0;
    let encoder = root.pack(encoder, &path, &mut |bytes| {
        done += bytes;
        repository.channel.progress(done, used_bytes.max(done));
        repository.note_progress_and_check_cancelled()
    })?;
    let output = encoder.finish().at(&path)?.into_inner().map_err(io::Error::from).at(&path)?;
    durable::sync_file(&file, &path)?;
    Ok(BackupFile { bytes: output.hasher.count(), blake3: output.hasher.finalize().to_string() })
}

/// Writes to the backup's file, and computes its checksum.
struct Output<'o> {
    repository: &'o Repository,
    file: &'o std::fs::File,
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
