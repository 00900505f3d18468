//! A container's replica under its lock: receives a round, merges its log, and unpacks or discards it.

use std::fs::File;
use std::io::{BufReader, BufWriter, ErrorKind, Read as _};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use peerage_guest::vm::{StorageBackend, StorageUse, VmId};
use peerage_vm::container::ContainerSpec;
use peerage_vm::format::NEWEST_FORMAT;
use peerage_vm::spec::FileRef;
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;
use serde_json::json;
use tracing::warn;

use super::blobs::Blobs;
use super::record::{ContainerPoint, ContainerReplicaRecord, Summary};
use super::wire::{Listed, MESSAGE_BYTES_MAX, Opening, Output, read};
use crate::channel::peer::{serve_steps, unexpected_message};
use crate::container::Root;
use crate::container::tree::ArchiveWriter;
use crate::container::tree::changes::{Change, ENTRY_BYTES, FILE_BYTES_MAX, data_size};
use crate::error::{AtPath as _, optional};
use crate::replica::sender::{BUFFER_BYTES, CheckedStream, stream_error};
use crate::replica::store::scratch_dir;
use crate::replica::target::choose_storage;
use crate::state::{LOCK_TIMEOUT, LockMode, REPLICA};
use crate::storage::files::{self, IfMissing};
use crate::storage::locations;
use crate::worker::{Worker, now_ms};

/// The directory of a storage that has the replicas of containers.
const SUBDIRECTORY: &str = "peerage-replicas";
const LOG: &str = "log";

/// The free space is checked after this many bytes.
const SPACE_CHECK_BYTES: u64 = 4 << 20;

pub(crate) struct ContainerReplica<'w> {
    worker: &'w Worker,
    id: VmId,
    /// It is empty if this host has no replica of the container yet.
    pub(crate) record: ContainerReplicaRecord,
    _lock: File,
}

/// Is the target of a round from the node `peer`.
pub(in crate::replica) fn receive_round(
    worker: &Worker,
    id: &VmId,
    peer: &str,
    frames: &Receiver<Vec<u8>>,
) -> Result<()> {
    serve_steps(
        &worker.channel,
        frames,
        |_| true,
        |opening: Opening, stream| {
            worker.policy.check_containers_allowed()?;
            if opening.format > NEWEST_FORMAT || opening.spec.id != *id {
                return Err(unexpected_message());
            }
            let mut replica = ContainerReplica::lock(worker, id, LOCK_TIMEOUT)?;
            replica.prepare(peer, &opening)?;
            replica.receive(stream.ok_or_else(unexpected_message)?, opening.spec)?;
            Ok(json!(()))
        },
    )
}

/// Merges the log that a dead or cancelled worker has left.
pub(in crate::replica) fn recover(worker: &Worker, id: &VmId) -> Result<()> {
    if ContainerReplicaRecord::read(&worker.state, id)?.is_some_and(|record| record.has_log) {
        ContainerReplica::lock(worker, id, Duration::ZERO)?.settle()?;
    }
    Ok(())
}

impl<'w> ContainerReplica<'w> {
    pub(crate) fn lock(worker: &'w Worker, id: &VmId, wait: Duration) -> Result<Self> {
        let _lock = worker.state.lock(format_args!("{id}.{REPLICA}"), LockMode::Exclusive, wait)?;
        let record = ContainerReplicaRecord::read(&worker.state, id)?.unwrap_or_default();
        Ok(Self { worker, id: id.clone(), record, _lock })
    }

    fn save(&self) -> Result<()> {
        self.worker.state.write_json(&self.id, REPLICA, &self.record)
    }

    /// Returns the directory of the blobs. It follows a storage that has moved.
    pub(super) fn dir(&self) -> Result<FileRef> {
        let storage = locations::find_any(self.worker, &self.record.storage)?;
        let parent = match storage.backend {
            StorageBackend::Zfs { .. } | StorageBackend::Lvm { .. } => scratch_dir(self.worker)?,
            _ => locations::root_dir(self.worker, storage)?,
        };
        Ok(parent.file(format!("{SUBDIRECTORY}/{}", self.id)))
    }

    /// Chooses the storage of a new replica, or of one that the user has moved.
    pub(super) fn prepare(&mut self, peer: &str, opening: &Opening) -> Result<()> {
        let Opening { spec, storage: chosen, .. } = opening;
        let before = self.record.clone();
        if before.storage.is_empty() || chosen.as_ref().is_some_and(|id| *id != before.storage) {
            let own = Some(spec.root.storage.as_str());
            let storage = choose_storage(
                self.worker,
                chosen.as_deref(),
                own,
                StorageUse::Containers,
                &spec.name,
            )?;
            self.discard()?;
            self.record.storage = storage.to_owned();
        }
        self.record.name = format!("{:.255}", spec.name);
        self.record.source = peer.to_owned();
        self.record.every_s = opening.every_s;
        if self.record == before { Ok(()) } else { self.save() }
    }

    /// Brings the blobs to the point in time, or gives that up if files are lost.
    pub(super) fn settle(&mut self) -> Result<Blobs> {
        let mut blobs = Blobs::open(&self.dir()?, IfMissing::Create)?;
        let mut is_whole = true;
        if self.record.has_log {
            // The writer of the record may have died before its sync.
            self.worker.state.sync()?;
            is_whole = merge(&mut blobs)?;
        }
        let before = self.record.clone();
        if let Some(point) = &before.point
            && !(is_whole && blobs.keys()?.len() as u64 == point.summary.file_count)
        {
            warn!(container = %self.id, "files of the replica are lost, so its next round starts over");
            self.record.point = None;
        }
        self.record.has_log = false;
        if self.record != before {
            self.save()?;
        }
        blobs.remove_file(LOG)?;
        Ok(blobs)
    }

    /// Receives and commits the changes of the container `spec`.
    pub(crate) fn receive(&mut self, stream: UnixStream, spec: ContainerSpec) -> Result<()> {
        let mut blobs = self.settle()?;
        // The source reads its files only after the first reply.
        let time_ms = now_ms();
        let staged = self.stage(&mut blobs, &stream);
        drop(stream);
        // The log may have filled its storage.
        let (summary, has_log) = staged.or_else(|why| blobs.remove_file(LOG).and(Err(why)))?;

        // This write is the commit point.
        self.record.point = Some(ContainerPoint { time_ms, spec, summary });
        self.record.has_log = has_log;
        self.save()?;
        self.settle().map(drop)
    }

    /// Makes the changes durable, and returns whether they are in a log. Those of a first copy need none.
    fn stage(&self, blobs: &mut Blobs, stream: &UnixStream) -> Result<(Summary, bool)> {
        let check = || self.worker.channel.check_cancelled();
        let stream = CheckedStream::new(stream, &check)?;
        let mut input = BufReader::with_capacity(BUFFER_BYTES, stream);
        let mark: String = read(input.by_ref().take(MESSAGE_BYTES_MAX)).map_err(stream_error)?;
        self.describe_files(blobs, &mark, Output::new(BufWriter::new(stream)))?;

        let storage = &self.record.storage;
        let mut log = None;
        if self.record.point.is_some() {
            log = Some(blobs.open_file(LOG, OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC)?);
        }
        let mut writer =
            log.as_ref().map(|log| Output::new(BufWriter::with_capacity(BUFFER_BYTES, log)));
        let mut has_changes = false;
        let mut bytes = 0;
        let mut checked_bytes = 0;
        loop {
            let change = read(input.by_ref().take(MESSAGE_BYTES_MAX)).map_err(stream_error)?;
            match change {
                Change::End => break,
                Change::Progress => continue,
                _ => has_changes = true,
            }
            bytes += needed_bytes(&change)?;
            if bytes > checked_bytes {
                blobs.require_space(storage, SPACE_CHECK_BYTES)?;
                checked_bytes = bytes + SPACE_CHECK_BYTES;
            }
            match &mut writer {
                Some(writer) => writer.send(&change).at(storage)?,
                None => blobs.apply(&change)?,
            }
        }
        let summary = read(input.take(MESSAGE_BYTES_MAX)).map_err(stream_error)?;

        let has_log = has_changes && log.is_some();
        if let Some(mut writer) = writer.filter(|_| has_log) {
            writer.send_now(&Change::End).at(storage)?;
            // The replica is unusable until the merge has finished.
            blobs.require_space(storage, bytes)?;
        }
        if has_log || log.is_none() {
            blobs.sync()?;
        }
        Ok((summary, has_log))
    }

    /// Says whether the replica is at `mark`, and otherwise what it has.
    fn describe_files(
        &self,
        blobs: &Blobs,
        mark: &str,
        mut output: Output<BufWriter<CheckedStream<'_>>>,
    ) -> Result<()> {
        let has_mark = self.record.point.as_ref().is_some_and(|point| point.summary.mark == mark);
        output.send_now(&has_mark).map_err(stream_error)?;
        if has_mark {
            return Ok(());
        }
        blobs.list(&mut |listed| {
            let sent = match listed {
                Listed::Progress => output.keep_alive(&listed),
                _ => output.send(&listed),
            };
            sent.map_err(stream_error)
        })?;
        output.send_now(&Listed::End).map_err(stream_error)
    }

    /// Writes the container's files into an empty root.
    pub(crate) fn unpack_into(&mut self, root: &Root) -> Result<()> {
        let blobs = self.settle()?;
        let Some(ContainerPoint { summary, .. }) = &self.record.point else {
            fail!(Failed, "{} is damaged", self.dir()?.path());
        };
        let channel = &self.worker.channel;
        let mut done = 0;
        root.fill(channel, |output| {
            let mut on_progress = |bytes| {
                done += bytes;
                channel.progress(done, summary.used_bytes.max(done));
                Ok(())
            };
            blobs.pack(
                summary.file_count,
                ArchiveWriter::new(output, "the replica", &mut on_progress),
            )
        })
    }

    pub(crate) fn discard(&mut self) -> Result<()> {
        if self.record.storage.is_empty() {
            return Ok(());
        }
        self.record.point = None;
        self.record.has_log = false;
        self.save()?;
        // Files on a storage that was removed are out of reach.
        if let Some(dir) = optional(self.dir())?
            && let Some(mut blobs) = optional(Blobs::open(&dir, IfMissing::Fail))?
        {
            blobs.clear()?;
            blobs.remove_file(LOG)?;
            files::remove_parent(&dir.dir.file(format!("{}/{LOG}", dir.file)));
        }
        self.record = ContainerReplicaRecord::default();
        self.worker.state.remove_file(&self.id, REPLICA)
    }
}

/// Returns the space that a change can take. Refuses one that the merge could not apply.
fn needed_bytes(change: &Change) -> Result<u64> {
    let (offset, bytes) = match change {
        Change::Data(offset, data) => (*offset, data.len() as u64),
        Change::Open(_, offset) | Change::Zeros(offset) => (*offset, 0),
        Change::Close(entry) => (data_size(entry), ENTRY_BYTES),
        Change::Remove(_) | Change::Progress | Change::End => (0, 0),
    };
    if offset > FILE_BYTES_MAX { Err(unexpected_message()) } else { Ok(bytes) }
}

/// Applies the log to the blobs. Returns `false` if the log is not whole.
fn merge(blobs: &mut Blobs) -> Result<bool> {
    let Some(log) = optional(blobs.open_file(LOG, OFlags::RDONLY))? else { return Ok(false) };
    let mut input = BufReader::with_capacity(BUFFER_BYTES, log);
    loop {
        match read(input.by_ref().take(MESSAGE_BYTES_MAX)) {
            Ok(Change::End) => return blobs.sync().map(|()| true),
            Err(error)
                if matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::InvalidData) =>
            {
                return Ok(false);
            }
            change => blobs.apply(&change.at("the log of the replica")?)?,
        }
    }
}
