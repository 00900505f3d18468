//! A replica under its lock: merges its log, deletes its garbage, and discards it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, ErrorKind};
use std::time::Duration;

use peerage_guest::vm::VmId;
use peerage_vm::format::{OWNERS_FORMAT, Stored};
use peerage_vm::spec::{Chain, FileRef, StorageDir, Volume};
use peerage_vm::storage::VolumeId;
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use super::frames::{DATA_BYTES_MAX, Frame};
use super::record::{PendingLog, ReplicaPoint, ReplicaRecord};
use super::sink::{Route, Sink, SinkDisk};
use crate::error::{AtPath as _, OrLog as _, optional};
use crate::records::state_files::StateFiles;
use crate::state::migration_journal::find_lock;
use crate::state::{LockMode, REPLICA};
use crate::storage::{files, locations, volumes};
use crate::worker::Worker;

/// The start of the extension of the file with a replica's firmware state. Its digest follows.
const FIRMWARE: &str = "replica-firmware-";

#[derive(Serialize, Deserialize)]
struct ReplicaFirmware {
    files: StateFiles,
}

impl Stored for ReplicaFirmware {
    fn lowest_format(&self) -> u32 {
        OWNERS_FORMAT
    }
}

pub(crate) struct Replica<'w> {
    pub(super) worker: &'w Worker,
    pub(super) id: VmId,
    /// It is empty if this host has no replica of the VM yet.
    pub(crate) record: ReplicaRecord,
    _lock: File,
}

impl<'w> Replica<'w> {
    /// Locks a replica. Fails while a migration shares its volumes with the VM.
    pub(crate) fn lock(worker: &'w Worker, id: &VmId, wait: Duration) -> Result<Self> {
        let replica = Self::lock_for_migration(worker, id, wait)?;
        if find_lock(&worker.state, id)?.is_some() {
            fail!(Busy, "the VM is being migrated: see `peerage guest migration list`");
        }
        Ok(replica)
    }

    pub(super) fn lock_for_migration(
        worker: &'w Worker,
        id: &VmId,
        wait: Duration,
    ) -> Result<Self> {
        let _lock = worker.state.lock(format_args!("{id}.{REPLICA}"), LockMode::Exclusive, wait)?;
        let record = ReplicaRecord::read(&worker.state, id)?.unwrap_or_default();
        Ok(Self { worker, id: id.clone(), record, _lock })
    }

    /// Locks a replica, and brings its volumes to its point in time.
    pub(crate) fn open(worker: &'w Worker, id: &VmId, wait: Duration) -> Result<Self> {
        let mut replica = Self::lock(worker, id, wait)?;
        if is_taken(worker, id, &replica.record)? {
            replica.discard()?;
        }
        replica.settle()?;
        Ok(replica)
    }

    pub(super) fn save(&self) -> Result<()> {
        self.worker.state.write_json(&self.id, REPLICA, &self.record)
    }

    /// Merges the log, and deletes what the record no longer needs.
    pub(super) fn settle(&mut self) -> Result<()> {
        let before = self.record.clone();
        if before.log.is_some() || !before.garbage.is_empty() {
            // The writer of the record may have died before its sync, and a power cut would undo the commit.
            self.worker.state.sync()?;
        }
        self.grow_volumes()?;
        if let Some(log) = &before.log {
            if !self.merge(log)? {
                warn!(vm = %self.id, "the log of the replica is lost, so its next round starts over");
                self.record.give_up_point();
            }
            self.record.log = None;
        }
        if self.record != before {
            self.save()?;
        }

        let kept = self.record.point.as_ref().map(|point| firmware_extension(&point.firmware));
        self.remove_files(kept.as_deref())?;
        if !self.record.garbage.is_empty() {
            // A volume on a storage that is gone must not stop the rounds.
            self.delete_garbage().or_log("cannot delete an old volume of the replica");
            self.save()?;
        }
        Ok(())
    }

    /// Gives each volume the size of its disk. The new space reads as zeros.
    fn grow_volumes(&mut self) -> Result<()> {
        let worker = self.worker;
        let Some(ReplicaPoint { spec, disks, .. }) = &mut self.record.point else { return Ok(()) };
        for disk in &spec.disks {
            let size = disk.chain.size;
            let stored = disks.get_mut(&disk.index).map(|stored| &mut stored.chain);
            let Some(chain) = stored.filter(|chain| chain.size < size) else { continue };

            let driver = worker.driver(&chain.volume);
            if volumes::observed_size(worker, chain)? < size {
                driver.grow(worker.driver_context(), &Chain { size, ..chain.clone() })?;
            } else {
                driver.zero_new_space(worker.driver_context(), chain.size)?;
            }
            drop(driver);
            chain.size = volumes::observed_size(worker, chain)?;
        }
        Ok(())
    }

    /// Writes a log to the volumes. Returns `false` if the log is not whole.
    fn merge(&self, log: &PendingLog) -> Result<bool> {
        let is_undo = log.undo_boot.is_some();
        if log.is_of_earlier_boot() {
            return Ok(false);
        }
        // An undo log has each block before that is overwritten, so it can end anywhere.
        let Some(file) = optional(files::open(&log.file, OFlags::RDONLY))? else {
            return Ok(is_undo);
        };
        let path = log.file.path();
        let total = file.metadata().at(&path)?.len();

        let mut sink = Sink::new(self.worker, self.sink_disks(Route::Volume), log.file.clone());
        let mut input = BufReader::new(file);
        let mut buffer = vec![0; DATA_BYTES_MAX];
        let mut merged = 0;
        let is_whole = loop {
            let frame = match Frame::read_from(&mut input, &mut buffer) {
                Ok(Frame::End) => break true,
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => break is_undo,
                Err(error) if error.kind() == ErrorKind::InvalidData => break false,
                frame => frame.at(&path)?,
            };
            sink.write(&frame)?;
            if let Frame::Data { data, .. } = frame {
                merged += data.len() as u64;
                self.worker.channel.progress(merged, total);
            }
        };
        sink.close_volumes()?;
        Ok(is_whole)
    }

    /// Returns the disks of the point in time.
    pub(super) fn sink_disks(&self, route: Route) -> BTreeMap<u8, SinkDisk> {
        let disks = self.record.point.iter().flat_map(|point| &point.disks);
        disks
            .map(|(index, disk)| {
                (*index, SinkDisk { chain: disk.chain.clone(), size: disk.chain.size.0, route })
            })
            .collect()
    }

    fn delete_garbage(&mut self) -> Result<()> {
        let of_vm = volumes_of_vm(self.worker, &self.id)?;
        while let Some(volume) = self.record.garbage.last() {
            if !of_vm.contains(&volume.id()) {
                info!(vm = %self.id, volume = volume.path(), "deleting a volume of the replica");
                let driver = self.worker.driver(volume);
                driver.remove()?;
                driver.remove_empty_parent();
            }
            self.record.garbage.pop();
        }
        Ok(())
    }

    /// Removes the log, wherever it may be, and all firmware files but `kept`.
    fn remove_files(&self, kept: Option<&str>) -> Result<()> {
        let volumes = self.record.chains().map(|chain| &chain.volume).chain(&self.record.garbage);
        for log in volumes.filter_map(log_beside).chain(self.scratch_log().ok()) {
            files::unlink(&log).or_log("cannot remove the log of the replica");
        }
        self.worker.state.remove_files(&self.id, |extension| {
            extension.starts_with(FIRMWARE) && Some(extension) != kept
        })
    }

    /// Returns where a new log goes: beside a volume that is a file, or else into the scratch space.
    pub(super) fn log_file(&self) -> Result<FileRef> {
        match self.record.chains().find_map(|chain| log_beside(&chain.volume)) {
            Some(file) => Ok(file),
            None => self.scratch_log(),
        }
    }

    fn scratch_log(&self) -> Result<FileRef> {
        Ok(scratch_dir(self.worker)?.file(format!("{}.replica-log", self.id)))
    }

    /// Deletes the replica, except for the volumes that the VM has taken.
    pub(crate) fn discard(&mut self) -> Result<()> {
        let before = self.record.clone();
        self.record.give_up_point();
        self.record.log = None;
        let partial = std::mem::take(&mut self.record.partial);
        self.record.garbage.extend(partial.into_values().map(|chain| chain.volume));
        if self.record != before {
            self.save()?;
        }
        // As in `settle`, an earlier write may not be durable.
        self.worker.state.sync()?;

        self.remove_files(None)?;
        self.delete_garbage()?;
        self.record = ReplicaRecord::default();
        self.worker.state.remove_file(&self.id, REPLICA)
    }

    pub(super) fn write_firmware(&self, files: StateFiles) -> Result<String> {
        let digest = firmware_digest(&files);
        self.worker.state.write_json(
            &self.id,
            &firmware_extension(&digest),
            &ReplicaFirmware { files },
        )?;
        Ok(digest)
    }
}

impl ReplicaPoint {
    /// Reads its UEFI variables and TPM state.
    pub(crate) fn read_firmware(&self, worker: &Worker, id: &VmId) -> Result<StateFiles> {
        match worker.state.read_json(id, &firmware_extension(&self.firmware))? {
            Some(ReplicaFirmware { files }) => Ok(files),
            None => fail!(Busy, "the replica has just changed: try again"),
        }
    }
}

/// Returns the volumes of this host's VM with a replica's UUID.
pub(super) fn volumes_of_vm(worker: &Worker, id: &VmId) -> Result<Vec<VolumeId>> {
    let record = worker.state.read(id)?;
    let specs = record.iter().flat_map(|record| record.specs());
    Ok(specs.flat_map(|spec| &spec.disks).map(|disk| disk.volume_id()).collect())
}

/// Returns whether the volumes of a replica have become those of its VM.
pub(super) fn is_taken(worker: &Worker, id: &VmId, record: &ReplicaRecord) -> Result<bool> {
    let of_vm = volumes_of_vm(worker, id)?;
    Ok(record.chains().any(|chain| of_vm.contains(&chain.volume.id())))
}

/// Finishes the work on a replica that a dead or cancelled worker has left.
pub(super) fn recover(worker: &Worker, id: &VmId) -> Result<()> {
    if let Some(record) = ReplicaRecord::read(&worker.state, id)?
        && (record.log.is_some() || is_taken(worker, id, &record)?)
    {
        Replica::open(worker, id, Duration::ZERO)?;
    }
    Ok(())
}

/// Returns the directory for the files of replicas on storages that are no directories.
pub(super) fn scratch_dir(worker: &Worker) -> Result<StorageDir> {
    let scratch = worker.policy.backups.scratch.as_ref().unwrap_or(&worker.state.0);
    let root = locations::resolve_parent(&scratch.to_string_lossy())?;
    Ok(StorageDir { storage: None, root, mount_point: None })
}

fn log_beside(volume: &Volume) -> Option<FileRef> {
    let Volume::File(file) = volume else { return None };
    Some(file.dir.file(format!("{}/replica.log", file.split().0)))
}

pub(super) fn firmware_digest(files: &StateFiles) -> String {
    format!(
        "{:.32}",
        blake3::hash(serde_json::json!(files).to_string().as_bytes()).to_hex().as_str()
    )
}

fn firmware_extension(digest: &str) -> String {
    format!("{FIRMWARE}{digest}")
}
