//! The source's part in a round of a container.
//!
//! It sends the changes in several passes while the container runs. A pass that finds none proves that the
//! replica is one point in time. If the files never rest for that long, the last pass reads a snapshot, or
//! pauses the container. What it finds during a pause is sent afterwards.

use std::fs;
use std::io::{self, BufReader, BufWriter};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use peerage_guest::vm::replica::ReplicaOrder;
use peerage_guest::vm::{VmError, VmErrorKind, VmId};
use peerage_vm::Result;
use peerage_vm::format::Stored as _;
use tracing::info;

use super::record::Summary;
use super::wire::{Listed, Opening, Output, read};
use crate::channel::peer::Peer;
use crate::container::record::Record;
use crate::container::tree::changes::{BLOCK_BYTES, Change, ENTRY_BYTES, Index, digest, encode};
use crate::container::view::Pause;
use crate::container::{Containers, Root};
use crate::error::{AtPath as _, OrLog as _};
use crate::replica::sender::{BUFFER_BYTES, CheckedStream, explain, stream_error};
use crate::state::{INDEX_PREFIX, StateDir};
use crate::vm::Vm;
use crate::worker::Worker;

/// How long a pass may take during a pause. The engine needs a moment more to pause and to resume.
const PAUSE_MAX: Duration = Duration::from_millis(1200);
/// Maximum size of the changes that are found during a pause, in bytes.
const BUFFERED_BYTES_MAX: u64 = 256 << 20;
/// Passes are repeated, up to this many, until one is short enough for a pause.
const PASSES_MAX: u32 = 4;

/// Runs a round. The caller holds the container's lock.
pub(in crate::replica) fn send_round(
    worker: &Worker,
    order: &ReplicaOrder,
    peer: &Peer,
) -> Result<()> {
    let id = &order.vm;
    let containers = Containers::new(worker)?;
    containers.load(id)?;
    Vm::check_not_migrating(worker, id)?;
    containers.settle(id)?;
    let mut record = containers.load(id)?;

    let opening = Opening {
        format: record.spec.lowest_format(),
        spec: record.spec.clone(),
        storage: order.storage.clone(),
        every_s: order.every_s,
    };
    let (stream, agent_end) = UnixStream::pair().at("a socket")?;
    peer.begin(&opening, Some(agent_end))?;
    let new_index = send_changes(&containers, &mut record, &order.peer, &stream)
        .map_err(|why| explain(peer, why, &stream))?;
    drop(stream);
    peer.wait::<()>(|| worker.channel.check_cancelled())?;

    if let Some(bytes) = new_index {
        // Without it, the next round compares all files.
        worker
            .state
            .write_file(id, &index_extension(&order.peer), &bytes)
            .or_log("cannot save the index of the replica");
    }
    Ok(())
}

/// Brings the replica on the node `peer` up to date. Returns the encoded index, if that has changed.
pub(crate) fn send_changes(
    containers: &Containers<'_>,
    record: &mut Record,
    peer: &str,
    stream: &UnixStream,
) -> Result<Option<Vec<u8>>> {
    let worker = containers.worker;
    let spec = record.spec.clone();
    let root = containers.open_own_root(&spec)?;
    let was_running = !containers.engine.require(&spec.instance_name())?.is_stopped();

    let check = || worker.channel.check_cancelled();
    let mut conversation =
        Conversation::begin(stream, &check, &read_index(&worker.state, &spec.id, peer))?;
    if !conversation.send_until_at_rest(&root)? {
        drop(root);
        if !spec.root.location.is_copy_on_write() && conversation.read_time > 2 * PAUSE_MAX {
            return Err(too_busy_error(&spec.name));
        }
        let mut buffered = Vec::new();
        containers.read_at_rest(record, |root, pause| {
            if pause == Pause::Yes {
                buffered = conversation.find_quickly(root, &spec.name)?;
            } else {
                conversation.send_pass(root)?;
            }
            Ok(())
        })?;
        buffered
            .iter()
            .try_for_each(|change| conversation.output.send(change))
            .map_err(stream_error)?;
    }
    conversation.end(was_running)
}

pub(in crate::replica) fn index_extension(peer: &str) -> String {
    format!("{INDEX_PREFIX}{:032x}", digest(peer.as_bytes()))
}

/// An index that cannot be read matches no mark.
fn read_index(state: &StateDir, id: &VmId, peer: &str) -> Vec<u8> {
    fs::read(state.path(id, &index_extension(peer))).unwrap_or_default()
}

fn too_busy_error(name: &str) -> VmError {
    VmErrorKind::Failed.error(format_args!(
        "{name} has too many files, or changes too large ones, to be read in a short pause: move it to a \
         storage of ZFS, Btrfs or LVM-thin, where it needs none"
    ))
}

fn mark_of(encoded_index: &[u8]) -> String {
    format!("{:032x}", digest(encoded_index))
}

pub(super) struct Conversation<'c> {
    check: &'c dyn Fn() -> Result<()>,
    input: BufReader<CheckedStream<'c>>,
    output: Output<BufWriter<CheckedStream<'c>>>,
    /// What the replica has after the changes so far.
    index: Index,
    first_mark: String,
    flushed_s: Option<i64>,
    /// How long the last pass took without its sending.
    read_time: Duration,
}

impl<'c> Conversation<'c> {
    pub(super) fn begin(
        stream: &'c UnixStream,
        check: &'c dyn Fn() -> Result<()>,
        encoded_index: &[u8],
    ) -> Result<Self> {
        let stream = CheckedStream::new(stream, check)?;
        let mut input = BufReader::new(stream);
        let mut output = Output::new(BufWriter::with_capacity(BUFFER_BYTES, stream));
        let stored: Option<Index> = rmp_serde::from_slice(encoded_index).ok();
        let first_mark = mark_of(if stored.is_some() { encoded_index } else { &[] });
        output.send_now(&first_mark).map_err(stream_error)?;

        let mut index = stored.unwrap_or_default();
        if !read::<bool>(&mut input).map_err(stream_error)? {
            index.clear();
            loop {
                match read(&mut input).map_err(stream_error)? {
                    Listed::File(key, file) => drop(index.insert(key, file)),
                    Listed::Progress => {}
                    Listed::End => break,
                }
            }
        }
        Ok(Self {
            check,
            input,
            output,
            index,
            first_mark,
            flushed_s: None,
            read_time: Duration::ZERO,
        })
    }

    /// Sends the changes of files that may be in use. Returns whether the last pass has found none.
    pub(super) fn send_until_at_rest(&mut self, root: &Root) -> Result<bool> {
        for number in 1..=PASSES_MAX {
            if number > 1 {
                self.flushed_s = Some(root.flush()?);
            }
            if !self.send_pass(root)? {
                return Ok(true);
            }
            if number > 1 && self.read_time < PAUSE_MAX / 2 {
                break;
            }
        }
        Ok(false)
    }

    fn send_pass(&mut self, root: &Root) -> Result<bool> {
        let started = Instant::now();
        let mut send_time = Duration::ZERO;
        let has_changes = root.find_changes(&mut self.index, &mut self.flushed_s, &mut |change| {
            (self.check)()?;
            let sending = Instant::now();
            let sent = match change {
                Change::Progress => self.output.keep_alive(&change),
                _ => self.output.send(&change),
            };
            send_time += sending.elapsed();
            sent.map_err(stream_error)
        });
        self.read_time = started.elapsed() - send_time;
        has_changes
    }

    /// Returns the changes of the paused container `name`, or fails before the pause is too long.
    fn find_quickly(&mut self, root: &Root, name: &str) -> Result<Vec<Change>> {
        let started = Instant::now();
        let mut changes = Vec::new();
        let mut bytes = 0;
        root.find_changes(&mut self.index, &mut self.flushed_s, &mut |change| {
            if started.elapsed() > PAUSE_MAX || bytes > BUFFERED_BYTES_MAX {
                return Err(too_busy_error(name));
            }
            match &change {
                Change::Progress => return Ok(()),
                Change::Data(_, data) => bytes += data.len() as u64,
                _ => {}
            }
            changes.push(change);
            Ok(())
        })?;
        info!(container = name, elapsed = ?started.elapsed(), "read the changes during a pause");
        Ok(changes)
    }

    /// Waits until the target has all changes. Returns the encoded index, if that has changed.
    pub(super) fn end(mut self, was_running: bool) -> Result<Option<Vec<u8>>> {
        let encoded = encode(&self.index)?;
        let sizes =
            self.index.values().map(|file| file.size.min(file.blocks.len() as u64 * BLOCK_BYTES));
        let summary = Summary {
            mark: mark_of(&encoded),
            file_count: self.index.len() as u64,
            used_bytes: sizes.map(|bytes| bytes.max(1).next_multiple_of(ENTRY_BYTES)).sum(),
            was_running,
        };
        self.output
            .send(&Change::End)
            .and_then(|()| self.output.send_now(&summary))
            .map_err(stream_error)?;
        io::copy(&mut self.input, &mut io::sink()).map_err(stream_error)?;
        Ok((summary.mark != self.first_mark).then_some(encoded))
    }
}
