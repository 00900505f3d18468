//! Backs a container up as one compressed tar stream. Each of its backups is a full one.

mod restore;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::sync::mpsc;
use std::sync::mpsc::Receiver;
use std::time::Duration;
use std::{io, thread};

use peerage_guest::vm::{BackupRef, RestoreOptions, VmDetails, VmId};
use peerage_vm::backup::{BackupFile, Catalog, ROOTFS_FILE, SavedContainer, SavedGuest};
use peerage_vm::{Result, fail};
use serde::de::IgnoredAny;

use super::backend::{BackupContents, BackupSource, WriteBackup};
use super::draft::Draft;
use super::steps::Step;
use crate::channel::Channel;
use crate::container::record::{Record, Work};
use crate::container::{Containers, Root};
use crate::error::AtPath as _;
use crate::state::LockMode;
use crate::worker::Worker;

/// The level of Zstandard that vzdump uses.
const COMPRESSION_LEVEL: i32 = 3;
/// How long the packer may take to end after its reader has.
const PACKER_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct ContainerBackups;

impl BackupContents for ContainerBackups {
    fn check(&self, worker: &Worker, id: &VmId) -> Result<()> {
        Containers::new(worker)?.lock(id, LockMode::Exclusive).map(drop)
    }

    fn lock<'a>(&self, worker: &'a Worker, id: &VmId) -> Result<(WriteBackup<'a>, File)> {
        let containers = Containers::new(worker)?;
        let (record, lock) = containers.lock(id, LockMode::Exclusive)?;
        let write: WriteBackup<'a> =
            Box::new(move |draft, catalog| back_up(&containers, record, draft, catalog));
        Ok((write, lock))
    }

    /// A container has no guest agent. Its init has booted if it keeps running.
    fn has_booted(&self, worker: &Worker, id: &VmId) -> Result<bool> {
        let containers = Containers::new(worker)?;
        let name = containers.load(id)?.spec.instance_name();
        Ok(!containers.engine.require(&name)?.is_stopped())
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
    draft: &Draft<'_>,
    catalog: &Catalog,
) -> Result<()> {
    let Draft { worker, order, .. } = *draft;
    let spec = record.spec.clone();
    for mount in &spec.mounts {
        worker.channel.warn(format_args!(
            "the backup leaves out {}, which is the host's directory {}",
            mount.path, mount.source
        ));
    }
    let used_bytes = containers.used_bytes(&spec)?;
    let needs_consistent_view = order.freezes || spec.root.location.is_copy_on_write();

    let guest = SavedGuest::Container(SavedContainer { spec, used_bytes }.into());
    let mut manifest = draft.manifest(catalog, guest);

    // The end of the transaction thaws the container, or deletes its temporary copy.
    let written = containers.transact(&mut record, Work::prepare(), |record| {
        let (root, consistency) = if needs_consistent_view {
            containers.open_consistent(record, used_bytes)?
        } else {
            containers.open_unpaused(record)?
        };
        let file = write_rootfs(draft, root, used_bytes)?;
        manifest.origin.consistency = consistency;
        manifest.files.insert(ROOTFS_FILE.to_owned(), file);
        Ok(manifest)
    });
    draft.commit_or_discard(written)
}

/// Packs the files on a thread of their own, while the destination stores the archive.
fn write_rootfs(draft: &Draft<'_>, root: Root, used_bytes: u64) -> Result<BackupFile> {
    let Draft { worker, destination, name, .. } = draft;
    let begin = Step::Begin { name: name.clone(), files: BTreeMap::new() };
    destination.run::<IgnoredAny>(begin)?;

    let (output, archive) = UnixStream::pair().at("a socket")?;
    let (sender, packed) = mpsc::channel();
    let channel = worker.channel.clone();
    // The send fails only if the packer was given up as hung.
    thread::spawn(move || drop(sender.send(pack(root, output, &channel, used_bytes))));
    let stored = destination.run_while(|| Ok(()), Step::CopyRootfs(name.clone()), Some(archive));
    let packed = packed.recv_timeout(PACKER_TIMEOUT);

    // The destination takes any end of its input for the end of the archive.
    let stored: BackupFile = stored?;
    match packed {
        Ok(Ok(bytes)) if bytes == stored.bytes => Ok(stored),
        Ok(Err(why)) => Err(why),
        _ => fail!(Failed, "the archive of the container was cut off on its way to the storage"),
    }
}

/// Writes the compressed archive, and returns its length. `root` is closed before the result is sent.
fn pack(root: Root, output: UnixStream, channel: &Channel, used_bytes: u64) -> Result<u64> {
    let output = CountingWriter { output, bytes: 0 };
    let mut encoder = zstd::Encoder::new(output, COMPRESSION_LEVEL).at(ROOTFS_FILE)?;
    encoder.include_checksum(true).at(ROOTFS_FILE)?;
    let mut packed_bytes = 0;
    let encoder = root.pack(encoder, ROOTFS_FILE, &mut |bytes| {
        packed_bytes += bytes;
        channel.progress(packed_bytes, used_bytes.max(packed_bytes));
        channel.check_cancelled()
    })?;
    Ok(encoder.finish().at(ROOTFS_FILE)?.bytes)
}

struct CountingWriter {
    output: UnixStream,
    bytes: u64,
}

impl Write for CountingWriter {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let length = self.output.write(data)?;
        self.bytes += length as u64;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
