//! Reads a whole NBD export. One thread reads while the caller's uses the data, with a fixed number of
//! buffers between them.
//!
//! The disk is handled in *clusters*, the fixed-size blocks of qcow2. The NBD server reports which
//! clusters are zero, and which are not in its dirty bitmap. Only the others are read.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use peerage_guest::vm::{VmError, VmErrorKind};
use peerage_vm::Result;
use peerage_vm::backup::CLUSTER_BYTES;

use super::reads::ReadBuffer;
use super::{ClusterState, NbdClient};

/// Two are being filled. The others let the reads go on while the caller syncs its target.
const BUFFERS: usize = 5;

/// How many clusters a buffer holds. They span two objects of RBD, which Ceph reads in parallel.
const BUFFER_CLUSTERS: usize = 128;
/// How many clusters one NBD request reads at most.
const READ_CLUSTERS: usize = 8;
/// How many clusters one NBD status request asks about.
const STATUS_CLUSTERS: usize = 8192;

static ZERO_CLUSTER: [u8; CLUSTER_BYTES] = [0; CLUSTER_BYTES];

/// Consecutive clusters of the disk, starting at the byte `offset`.
struct Batch {
    offset: u64,
    states: Vec<ClusterState>,
    /// The contents of only those clusters whose state is `Data`, back to back.
    buffer: ReadBuffer,
}

/// What a cluster of a batch turns out to contain.
#[derive(Clone, Copy, PartialEq)]
enum ClusterContent {
    /// The same as when the dirty bitmap began. The cluster is not in the buffer.
    Unchanged,
    /// Zeros, according to the server. The cluster is not in the buffer.
    ReportedZeros,
    /// Zeros that were read into the buffer.
    ReadZeros,
    /// Other data that was read into the buffer.
    Data,
}

/// Consecutive clusters of one kind. The last cluster of a disk is padded with zeros.
#[derive(Clone, Copy)]
pub(crate) enum Run<'a> {
    Unchanged,
    Zeros,
    Data(&'a [u8]),
}

/// Calls `visit` with each run of an export and its bytes on the disk, in their order.
pub(crate) fn for_each_run(
    client: NbdClient,
    mut visit: impl FnMut(Range<u64>, Run<'_>) -> Result<()>,
) -> Result<()> {
    // The buffers circulate: the reader sends them here in batches, and gets them back to refill.
    let (batch_sender, batches) = sync_channel(BUFFERS);
    let (buffer_sender, buffers) = sync_channel(BUFFERS);
    for _ in 0..BUFFERS {
        // This cannot fail, since the receiver is still here.
        let _ = buffer_sender.send(vec![0; BUFFER_CLUSTERS * CLUSTER_BYTES]);
    }
    let reader = thread::spawn(move || read_batches(client, &buffers, &batch_sender));

    for batch in batches {
        visit_batch(&batch, &mut visit)?;
        // This fails only if the reader has ended, and its result is checked below.
        let _ = buffer_sender.send(batch.buffer.bytes);
    }
    reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)).map_err(read_error)
}

fn visit_batch(
    batch: &Batch,
    visit: &mut impl FnMut(Range<u64>, Run<'_>) -> Result<()>,
) -> Result<()> {
    let mut offset = batch.offset;
    let mut buffer = batch.buffer.bytes.as_slice();
    for clusters in classify_clusters(batch).chunk_by(PartialEq::eq) {
        let length = clusters.len() * CLUSTER_BYTES;
        let run = match clusters[0] {
            ClusterContent::Unchanged => Run::Unchanged,
            ClusterContent::ReportedZeros | ClusterContent::ReadZeros => Run::Zeros,
            ClusterContent::Data => Run::Data(&buffer[..length]),
        };
        if matches!(clusters[0], ClusterContent::ReadZeros | ClusterContent::Data) {
            buffer = &buffer[length..];
        }
        visit(offset..offset + length as u64, run)?;
        offset += length as u64;
    }
    Ok(())
}

/// Returns what each cluster of a batch contains.
fn classify_clusters(batch: &Batch) -> Vec<ClusterContent> {
    let mut read_clusters = batch.buffer.bytes.chunks(CLUSTER_BYTES);
    let mut contents = Vec::with_capacity(batch.states.len());
    for state in &batch.states {
        let content = match state {
            ClusterState::Unchanged => ClusterContent::Unchanged,
            ClusterState::Zero => ClusterContent::ReportedZeros,
            ClusterState::Data => {
                let is_zero = read_clusters.next() == Some(ZERO_CLUSTER.as_slice());
                if is_zero { ClusterContent::ReadZeros } else { ClusterContent::Data }
            }
        };
        contents.push(content);
    }
    contents
}

/// Converts an error of the NBD connection to a message for the user.
pub(crate) fn read_error(error: io::Error) -> VmError {
    VmErrorKind::Failed.error(match error.kind() {
        ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe | ErrorKind::ConnectionReset => {
            "QEMU has ended the copy early, as it does when the VM is stopped: try again".to_owned()
        }
        _ => format!("a disk of the VM cannot be read: {error}"),
    })
}

/// Reads the whole export, and sends it in batches. Each batch waits for a free buffer.
fn read_batches(
    mut client: NbdClient,
    buffers: &Receiver<Vec<u8>>,
    batch_sender: &SyncSender<Batch>,
) -> io::Result<()> {
    let mut offset = 0;
    while offset < client.size {
        let queried_states = client.states(offset, STATUS_CLUSTERS)?;
        let mut previous = None;
        for states in split_into_batches(&queried_states) {
            let mut buffer = match buffers.try_recv() {
                Ok(buffer) => buffer,
                Err(_) => {
                    // The wait is long if the target hangs. QEMU blocks its VM in a drain until it has
                    // sent all replies, so none may be outstanding.
                    finish_batch(&mut client, previous.take(), None, batch_sender)?;
                    buffers.recv().map_err(io::Error::other)?
                }
            };

            // The disk can end within its last cluster, which is then padded with zeros.
            let ranges = data_ranges(offset, states, client.size);
            let length =
                ranges.iter().map(|range| (range.end - range.start) as usize).sum::<usize>();
            buffer[length..length.next_multiple_of(CLUSTER_BYTES)].fill(0);

            let mut buffer = client.start_read(&ranges, buffer)?;
            finish_batch(&mut client, previous, Some(&mut buffer), batch_sender)?;
            previous = Some(Batch { offset, states: states.to_vec(), buffer });
            offset += (states.len() * CLUSTER_BYTES) as u64;
        }
        finish_batch(&mut client, previous, None, batch_sender)?;
    }
    client.close();
    Ok(())
}

/// Receives the rest of a batch, and sends it. `next` is the buffer that was requested after it.
fn finish_batch(
    client: &mut NbdClient,
    batch: Option<Batch>,
    next: Option<&mut ReadBuffer>,
    batch_sender: &SyncSender<Batch>,
) -> io::Result<()> {
    let Some(mut batch) = batch else { return Ok(()) };
    client.finish_read(&mut batch.buffer, next)?;
    batch_sender.send(batch).map_err(io::Error::other)
}

/// Splits the clusters into batches whose data fits into one buffer. Only the clusters in the state
/// `Data` count, because the others are not read.
fn split_into_batches(states: &[ClusterState]) -> Vec<&[ClusterState]> {
    let mut data_clusters: usize = 0;
    let fills_buffer = |state: &ClusterState| {
        if *state != ClusterState::Data {
            return false;
        }
        data_clusters += 1;
        data_clusters.is_multiple_of(BUFFER_CLUSTERS)
    };
    states.split_inclusive(fills_buffer).collect()
}

/// Returns the byte ranges to read for the clusters from `offset`, each of at most `READ_CLUSTERS`.
fn data_ranges(mut offset: u64, states: &[ClusterState], disk_size: u64) -> Vec<Range<u64>> {
    let mut ranges = Vec::new();
    for run in states.chunk_by(PartialEq::eq) {
        for part in run.chunks(READ_CLUSTERS) {
            let end = offset + (part.len() * CLUSTER_BYTES) as u64;
            if part[0] == ClusterState::Data {
                ranges.push(offset..end.min(disk_size));
            }
            offset = end;
        }
    }
    ranges
}
