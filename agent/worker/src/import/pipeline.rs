//! Decodes an archive on one thread while another writes its clusters.
//!
//! The decoder's thread may open no file. A few batches pass back and forth between the two, so the
//! memory does not depend on the archive.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::{io, mem, thread};

use peerage_guest::vm::{ByteSize, VmErrorKind};
use peerage_vm::Result;
use peerage_vm::archive::ClusterSink;
use peerage_vm::backup::CLUSTER_BYTES;
use peerage_vm::spec::{Disk, VmSpec};

use super::firmware::StateVolumes;
use super::volume_writer::VolumeWriter;
use crate::operations::upload::check_limit;
use crate::operations::upload::unpack::{deny_all_files, is_all_zero};
use crate::records::state_files::{FILE_BYTES_MAX, Kind};
use crate::storage::volumes;
use crate::worker::Worker;

const BATCH_CLUSTERS: usize = 16;
const BATCHES: usize = 16;

/// Where the data of one of the source's devices goes.
#[derive(Debug, Clone, Copy)]
pub(super) enum Destination {
    /// To the disk at this position in the spec.
    Disk(usize),
    State(Kind),
}

struct Batch {
    data: Vec<u8>,
    /// The device and the number of each cluster in `data`.
    clusters: Vec<(usize, u64)>,
}

enum Message {
    Size { disk: usize, bytes: u64 },
    Data(Batch),
}

/// The decoder's end.
pub(super) struct BatchSink {
    batch: Batch,
    messages: SyncSender<Message>,
    spares: Receiver<Batch>,
}

/// Runs `decode`, and writes each device that has a destination. `destinations` is indexed by the
/// number of the device in the source.
pub(super) fn run(
    worker: &Worker,
    spec: &mut VmSpec,
    destinations: &[Option<Destination>],
    decode: impl FnOnce(&mut BatchSink) -> Result<()> + Send,
) -> Result<StateVolumes> {
    worker.channel.report("reading the archive");
    let (messages, received) = sync_channel(BATCHES);
    let (recycled, spares) = sync_channel(BATCHES);
    let mut sink = BatchSink { batch: Batch::new(), messages, spares };
    let mut output = Output { worker, spec, writers: BTreeMap::new(), state: StateVolumes::new() };

    thread::scope(|scope| {
        let decoder = scope.spawn(move || {
            deny_all_files().map_err(|error| VmErrorKind::Failed.error(error))?;
            decode(&mut sink)?;
            sink.flush().map_err(|error| VmErrorKind::Failed.error(error))
        });
        // A failed writer closes the channel, so its error is the cause of the decoder's.
        let written = output.write_all(destinations, received, recycled);
        written.and(decoder.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })?;

    for (index, writer) in output.writers {
        writer.finish(worker, &output.spec.disks[index])?;
    }
    // A disk that has only zeros had no writer, which would have noticed its loss.
    for disk in &output.spec.disks {
        volumes::open(worker, &disk.chain)?;
    }
    Ok(output.state)
}

impl Batch {
    fn new() -> Self {
        Self { data: vec![0; BATCH_CLUSTERS * CLUSTER_BYTES], clusters: Vec::new() }
    }
}

impl BatchSink {
    fn flush(&mut self) -> io::Result<()> {
        let mut next = self.spares.try_recv().unwrap_or_else(|_| Batch::new());
        next.clusters.clear();
        let full = mem::replace(&mut self.batch, next);
        self.send(Message::Data(full))
    }

    fn send(&self, message: Message) -> io::Result<()> {
        self.messages.send(message).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl ClusterSink for BatchSink {
    fn announce_size(&mut self, disk: usize, bytes: u64) -> io::Result<()> {
        self.send(Message::Size { disk, bytes })
    }

    fn buffer(&mut self, disk: usize, cluster: u64) -> io::Result<&mut [u8]> {
        // The last cluster is complete by now. If it has only zeros, its volume has them already.
        let Batch { data, clusters } = &mut self.batch;
        let last_cluster = data[..clusters.len() * CLUSTER_BYTES].rchunks(CLUSTER_BYTES).next();
        if last_cluster.is_some_and(is_all_zero) {
            clusters.pop();
        }
        if clusters.len() == BATCH_CLUSTERS {
            self.flush()?;
        }
        let start = self.batch.clusters.len() * CLUSTER_BYTES;
        self.batch.clusters.push((disk, cluster));
        Ok(&mut self.batch.data[start..][..CLUSTER_BYTES])
    }
}

/// The writer's end.
struct Output<'a> {
    worker: &'a Worker,
    spec: &'a mut VmSpec,
    writers: BTreeMap<usize, VolumeWriter>,
    state: StateVolumes,
}

impl Output<'_> {
    fn write_all(
        &mut self,
        destinations: &[Option<Destination>],
        messages: Receiver<Message>,
        recycled: SyncSender<Batch>,
    ) -> Result<()> {
        for message in messages {
            self.worker.channel.check_cancelled()?;
            let batch = match message {
                Message::Data(batch) => batch,
                Message::Size { disk, bytes } => {
                    grow(self.worker, &mut self.spec.disks[disk], ByteSize(bytes))?;
                    continue;
                }
            };

            self.write_batch(destinations, &batch)?;
            // The decoder has ended, or has enough spares.
            let _ = recycled.try_send(batch);
        }
        Ok(())
    }

    /// Writes each run of consecutive clusters of one device at once.
    fn write_batch(&mut self, destinations: &[Option<Destination>], batch: &Batch) -> Result<()> {
        let runs = batch.clusters.chunk_by(|&(device, number), &next| next == (device, number + 1));
        let mut rest = batch.data.as_slice();
        for run in runs {
            let (device, first) = run[0];
            let (data, later) = rest.split_at(run.len() * CLUSTER_BYTES);
            rest = later;
            if let Some(destination) = destinations[device] {
                self.write(destination, first * CLUSTER_BYTES as u64, data)?;
            }
        }
        Ok(())
    }

    fn write(&mut self, destination: Destination, offset: u64, data: &[u8]) -> Result<()> {
        match destination {
            Destination::Disk(index) => {
                let disk = &self.spec.disks[index];
                let writer = match self.writers.entry(index) {
                    Entry::Occupied(entry) => entry.into_mut(),
                    Entry::Vacant(entry) => entry.insert(VolumeWriter::open(self.worker, disk)?),
                };
                writer.write(self.worker, disk, offset, data)?;
            }
            Destination::State(kind) if offset < FILE_BYTES_MAX => {
                let volume = self.state.entry(kind).or_default();
                let range = offset as usize..offset as usize + data.len();
                volume.resize(volume.len().max(range.end), 0);
                volume[range].copy_from_slice(data);
            }
            Destination::State(_) => {}
        }
        Ok(())
    }
}

/// Grows a disk to the size of its image. Some exporters round the size in the descriptor down.
fn grow(worker: &Worker, disk: &mut Disk, size: ByteSize) -> Result<()> {
    if size > disk.chain.size {
        check_limit(disk.name(), size.0, worker.max_disk())?;
        worker.channel.warn(format_args!(
            "{} has {size}, which is more than the OVF descriptor says",
            disk.name()
        ));
        disk.chain.size = size;
        worker.driver(&disk.chain.volume).grow(worker.driver_context(), &disk.chain)?;
        disk.chain.size = volumes::observed_size(worker, &disk.chain)?;
    }
    Ok(())
}
