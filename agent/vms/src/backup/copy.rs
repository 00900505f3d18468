//! Copies an NBD export to a qcow2 file. One thread reads while another hashes and writes, with a
//! fixed number of buffers between them.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use peerage_guest::vm::{VmError, VmErrorKind};
use peerage_vm::Result;
use peerage_vm::backup::{BackupFile, CLUSTER_BYTES, Qcow2Builder};
use peerage_vm::spec::FileRef;
use rustix::fs::{Advice, OFlags, fadvise};

use super::checksum::TailHasher;
use super::nbd::{ClusterState, NbdClient};
use crate::error::AtPath as _;
use crate::storage::{files, space};

const BUFFERS: usize = 3;

/// The clusters in a buffer, in one read, and in one query of their states.
const BUFFER_CLUSTERS: usize = 64;
const READ_CLUSTERS: usize = 8;
const STATUS_CLUSTERS: usize = 8192;

/// How much is written between two looks at the free space, and between two syncs. The latter bounds
/// the time in which a slow storage shows no progress.
const SPACE_BYTES: u64 = 32 << 20;
const SYNC_BYTES: u64 = 128 << 20;

/// A part of the disk: the states of its clusters, and the contents of those with data.
struct Batch {
    offset: u64,
    states: Vec<ClusterState>,
    buffer: Vec<u8>,
}

/// Writes `target`, and calls `on_progress` with the offset that is reached.
pub(super) fn copy_disk(
    client: NbdClient,
    target: &FileRef,
    backing: Option<String>,
    mut on_progress: impl FnMut(u64) -> Result<()>,
) -> Result<BackupFile> {
    let mut image = Qcow2Builder::new(client.size, backing);
    let mut output = Output::create(target)?;
    let (filled, batches) = sync_channel(BUFFERS);
    let (emptied, buffers) = sync_channel(BUFFERS);
    (0..BUFFERS).for_each(|_| _ = emptied.send(vec![0; BUFFER_CLUSTERS * CLUSTER_BYTES]));
    let reader = thread::spawn(move || read_batches(client, &buffers, &filled));
    let append = &mut |bytes: &[u8]| output.append(bytes);
    let zeros = vec![0; CLUSTER_BYTES];
    for Batch { mut offset, states, buffer } in batches {
        let mut contents = buffer.chunks(CLUSTER_BYTES);
        let kinds = Vec::from_iter(
            states
                .into_iter()
                .map(|it| (it, it == ClusterState::Data && contents.next() != Some(&zeros))),
        );
        let mut rest = &buffer[..];
        for run in kinds.chunk_by(PartialEq::eq) {
            let length = run.len() * CLUSTER_BYTES;
            match run[0] {
                (ClusterState::Unchanged, _) => {}
                (_, true) => image.add_data(offset, &rest[..length], append)?,
                (_, false) => image.add_zeros(offset, length as u64, append)?,
            }
            rest = &rest[if run[0].0 == ClusterState::Data { length } else { 0 }..];
            offset += length as u64;
        }
        on_progress(offset)?;
        let _ = emptied.send(buffer);
    }
    reader.join().unwrap_or_else(|it| std::panic::resume_unwind(it)).map_err(read_error)?;
    let header = image.finish(append)?;
    output.finish(&header)
}

pub(super) fn read_error(error: io::Error) -> VmError {
    VmErrorKind::Failed.error(match error.kind() {
        ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe | ErrorKind::ConnectionReset => {
            "QEMU has ended the backup early, as it does when the VM is stopped: make the backup again".to_owned()
        }
        _ => format!("a disk of the VM cannot be read: {error}"),
    })
}

fn read_batches(
    mut client: NbdClient,
    buffers: &Receiver<Vec<u8>>,
    filled: &SyncSender<Batch>,
) -> io::Result<()> {
    let mut offset = 0;
    while offset < client.size {
        let all = client.states(offset, STATUS_CLUSTERS)?;
        let mut count = 0;
        let fills_buffer = |state: &ClusterState| {
            count += usize::from(*state == ClusterState::Data);
            *state == ClusterState::Data && count.is_multiple_of(BUFFER_CLUSTERS)
        };
        for states in all.split_inclusive(fills_buffer) {
            let mut buffer = buffers.recv().map_err(io::Error::other)?;
            let ranges = data_ranges(offset, states, client.size);
            client.read(&ranges, &mut buffer)?;
            // The disk can end within its last cluster.
            let length = ranges.iter().map(|it| (it.end - it.start) as usize).sum::<usize>();
            buffer[length..length.next_multiple_of(CLUSTER_BYTES)].fill(0);
            filled
                .send(Batch { offset, states: states.to_vec(), buffer })
                .map_err(io::Error::other)?;
            offset += (states.len() * CLUSTER_BYTES) as u64;
        }
    }
    client.close();
    Ok(())
}

fn data_ranges(mut offset: u64, states: &[ClusterState], size: u64) -> Vec<Range<u64>> {
    let runs = states.chunk_by(PartialEq::eq).flat_map(|run| run.chunks(READ_CLUSTERS));
    let ranges = runs.filter_map(|run| {
        let start = offset;
        offset += (run.len() * CLUSTER_BYTES) as u64;
        (run[0] == ClusterState::Data).then_some(start..offset.min(size))
    });
    ranges.collect()
}

/// The file that is written. It leaves the storage's reserve free, since VMs may have disks there.
struct Output<'a> {
    target: &'a FileRef,
    path: String,
    file: File,
    hasher: TailHasher,
    length: u64,
    /// The length up to which there is space, and that which is synced.
    reserved: u64,
    synced: u64,
}

impl<'a> Output<'a> {
    fn create(target: &'a FileRef) -> Result<Self> {
        let file = files::open(target, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
        Ok(Self {
            target,
            path: target.path(),
            file,
            hasher: TailHasher::new(),
            length: CLUSTER_BYTES as u64,
            reserved: 0,
            synced: 0,
        })
    }

    fn append(&mut self, bytes: &[u8]) -> Result<()> {
        let end = self.length + bytes.len() as u64;
        if end > self.reserved {
            self.reserved = self.length + space::free_bytes(&self.target.dir)?.min(SPACE_BYTES);
            // This starts the writeback, and keeps the backup from filling the page cache.
            let _ = fadvise(&self.file, 0, None, Advice::DontNeed);
        }
        if end > self.reserved {
            return Err(ErrorKind::StorageFull).at(&self.path);
        }
        self.hasher.update(bytes);
        self.file.write_all_at(bytes, self.length).at(&self.path)?;
        self.length = end;
        if end - self.synced >= SYNC_BYTES {
            self.file.sync_data().at(&self.path)?;
            self.synced = end;
        }
        Ok(())
    }

    fn finish(self, header: &[u8]) -> Result<BackupFile> {
        self.file.write_all_at(header, 0).and_then(|()| self.file.sync_all()).at(&self.path)?;
        Ok(BackupFile { bytes: self.length, blake3: self.hasher.finish(header) })
    }
}
