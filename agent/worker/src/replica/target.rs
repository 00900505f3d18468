//! The target's part in a round: the steps that the source has it carry out. It trusts none of them.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::Receiver;

use peerage_guest::vm::{StorageUse, VmId};
use peerage_vm::format::NEWEST_FORMAT;
use peerage_vm::plan::Fill;
use peerage_vm::spec::{Chain, DISKS_MAX, Disk, FileRef, VmSpec, Volume};
use peerage_vm::storage::Allocation;
use peerage_vm::{Result, fail};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::record::{PendingLog, ReplicaDisk, ReplicaPoint};
use super::sink::{Route, Sink, SinkDisk};
use super::store::{Replica, volumes_of_vm};
use super::tracking::Marks;
use crate::channel::peer::{serve_steps, unexpected_message};
use crate::host::Host;
use crate::records::state_files::StateFiles;
use crate::state::LOCK_TIMEOUT;
use crate::storage::{locations, space, volumes};
use crate::worker::{Worker, now_ms};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Step {
    /// Begins the round. Returns [`Contents`].
    Open(Box<Opening>),
    /// Creates the volumes that are missing. It has the bytes that each needs, by the index of its disk.
    Create(BTreeMap<u8, u64>),
    /// Receives frames from the data connection.
    Transfer,
    /// Makes what was received the replica's point in time. A repetition only replaces the marks.
    Commit(Commit),
}

#[derive(Serialize, Deserialize)]
pub(super) struct Opening {
    /// The lowest format that can express the spec.
    pub(super) format: u32,
    pub(super) spec: VmSpec,
    pub(super) storage: Option<String>,
    pub(super) every_s: u32,
}

/// What the replica has.
#[derive(Serialize, Deserialize)]
pub(super) struct Contents {
    /// The marks of each disk that has a volume. A partial one has none.
    pub(super) marks: Marks,
    /// The digest of the firmware state.
    pub(super) firmware: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Commit {
    pub(super) marks: Marks,
    /// The firmware state, if it has changed.
    pub(super) firmware: Option<StateFiles>,
    pub(super) was_running: bool,
}

pub(super) struct Round<'w> {
    replica: Replica<'w>,
    spec: VmSpec,
    storage: Option<String>,
    /// The source captures the VM only after this time.
    time_ms: u64,
    /// The indexes of the disks that need a new volume.
    missing: BTreeSet<u8>,
    /// The bytes that the log has for each disk, if there is a log.
    staged: Option<BTreeMap<u8, u64>>,
}

/// Carries out the steps of one round, until the worker of the node `peer` ends.
pub(super) fn receive(
    worker: &Worker,
    id: &VmId,
    peer: &str,
    frames: &Receiver<Vec<u8>>,
) -> Result<()> {
    let mut current: Option<Round<'_>> = None;
    serve_steps(
        &worker.channel,
        frames,
        |step| matches!(step, Step::Transfer),
        |step, data| {
            // A step that fails ends the round, so that no commit follows an incomplete transfer.
            let (round, reply) = match (step, current.take(), data) {
                (Step::Open(opening), None, _) => {
                    let round = Round::open(worker, id, peer, *opening)?;
                    let contents = json!(round.contents());
                    (round, contents)
                }
                (Step::Create(needed), Some(round), _) => (round.create(&needed)?, json!(())),
                (Step::Transfer, Some(round), Some(stream)) => {
                    (round.transfer(&stream)?, json!(()))
                }
                (Step::Commit(commit), Some(round), _) => (round.commit(commit)?, json!(())),
                _ => return Err(unexpected_message()),
            };
            current = Some(round);
            Ok(reply)
        },
    )
}

impl<'w> Round<'w> {
    pub(super) fn open(
        worker: &'w Worker,
        id: &VmId,
        peer: &str,
        opening: Opening,
    ) -> Result<Self> {
        let Opening { format, spec, storage, every_s } = opening;
        let indexes: BTreeSet<u8> = spec.disks.iter().map(|disk| disk.index).collect();
        let has_valid_disks =
            indexes.len() == spec.disks.len() && indexes.iter().all(|index| *index < DISKS_MAX);
        if format > NEWEST_FORMAT || spec.id != *id || !has_valid_disks {
            return Err(unexpected_message());
        }
        let limit = worker.max_disk();
        if let Some(Disk { chain: Chain { size, .. }, index, .. }) =
            spec.disks.iter().find(|disk| disk.chain.size > limit)
        {
            fail!(Refused, "disk{index} has {size}, and the target allows disks of {limit}");
        }

        let mut replica = Replica::open(worker, id, LOCK_TIMEOUT)?;
        replica.record.name = format!("{:.255}", spec.name);
        replica.record.source = peer.to_owned();
        replica.record.every_s = every_s;
        let mut round =
            Self { replica, spec, storage, time_ms: 0, missing: BTreeSet::new(), staged: None };
        round.find_volumes()?;
        round.time_ms = now_ms();
        Ok(round)
    }

    /// Finds the disks that no volume can take, and gives up the partial volumes that fit no disk.
    fn find_volumes(&mut self) -> Result<()> {
        let worker = self.replica.worker;
        let record = &mut self.replica.record;
        let mut is_lost = false;
        for chain in
            record.point.iter().flat_map(|point| point.disks.values()).map(|disk| &disk.chain)
        {
            // The user may have chosen another storage because this one is gone.
            if is_on(worker, chain, self.storage.as_deref()) {
                // A recovery needs the storage, even if the volume can still be reached without it.
                locations::find(worker, chain.volume.storage_label(), StorageUse::Disks)?;
                is_lost |= !worker.driver(&chain.volume).exists()?;
            }
        }
        if is_lost {
            record.give_up_point();
        }

        let mut unused = std::mem::take(&mut record.partial);
        for disk in &self.spec.disks {
            let size = disk.chain.size;
            let old_size = record.point.as_ref().and_then(|point| point.disk_size(disk.index));
            if let Some(chain) = unused.get(&disk.index)
                && is_on(worker, chain, self.storage.as_deref())
                && chain.size.0
                    == size.0.next_multiple_of(worker.driver(&chain.volume).granularity()?)
                && worker.driver(&chain.volume).exists()?
            {
                record.partial.extend(unused.remove_entry(&disk.index));
            } else if old_size.is_none_or(|old_size| old_size > size)
                || record
                    .disk(disk.index)
                    .is_none_or(|stored| !is_on(worker, &stored.chain, self.storage.as_deref()))
            {
                self.missing.insert(disk.index);
            }
        }

        if is_lost || !unused.is_empty() {
            record.garbage.extend(unused.into_values().map(|chain| chain.volume));
            self.replica.save()?;
            self.replica.settle()?;
        }
        Ok(())
    }

    pub(super) fn contents(&self) -> Contents {
        let record = &self.replica.record;
        let mut marks = Marks::new();
        for index in self
            .spec
            .disks
            .iter()
            .map(|disk| disk.index)
            .filter(|index| !self.missing.contains(index))
        {
            let complete = record.disk(index).filter(|_| !record.partial.contains_key(&index));
            marks.insert(index, complete.map(|disk| disk.marks.clone()).unwrap_or_default());
        }
        Contents { marks, firmware: record.point.as_ref().map(|point| point.firmware.clone()) }
    }

    pub(super) fn create(mut self, needed: &BTreeMap<u8, u64>) -> Result<Self> {
        let worker = self.replica.worker;
        let mut new_disks = Vec::new();
        let mut needs = Vec::new();
        for disk in self.spec.disks.iter().filter(|disk| self.missing.contains(&disk.index)) {
            let volume = self.new_volume(disk)?;
            let size = disk.chain.size;
            let is_thick = volume.capabilities().allocation == Allocation::Thick;
            let bytes = needed
                .get(&disk.index)
                .filter(|_| !is_thick)
                .map_or(size.0, |bytes| size.0.min(*bytes));
            needs.push((volume.clone(), bytes));
            let chain =
                Chain { format: volume.capabilities().format, volume, size, bases: Vec::new() };
            new_disks.push(Disk { chain, ..disk.clone() });
        }
        require_space(worker, needs)?;

        let qemu_user = Host::new(worker)?.capabilities.qemu_user;
        for mut disk in new_disks {
            // It may be half created, or have the data of deleted volumes, until the second write.
            self.replica.record.garbage.push(disk.chain.volume.clone());
            self.replica.save()?;
            volumes::create(worker, &mut disk, &Fill::Empty, qemu_user)?;
            self.replica.record.garbage.pop();
            self.replica.record.partial.insert(disk.index, disk.chain);
            self.replica.save()?;
        }
        self.missing.clear();
        self.time_ms = now_ms();
        Ok(self)
    }

    /// Returns an unused volume for a disk. The VM's diverged copy can have the usual name.
    fn new_volume(&self, disk: &Disk) -> Result<Volume> {
        let worker = self.replica.worker;
        let storage = choose_storage(
            worker,
            self.storage.as_deref(),
            disk.chain.volume.storage(),
            StorageUse::Disks,
            &disk.name(),
        )?;
        let usual = locations::disk_volume(worker, storage, &self.spec.id, disk.index)?;
        let record = &self.replica.record;
        let mut taken = volumes_of_vm(worker, &self.spec.id)?;
        taken.extend(
            record.chains().map(|chain| &chain.volume).chain(&record.garbage).map(Volume::id),
        );

        for volume in usual.alternatives().filter(|volume| !taken.contains(&volume.id())) {
            if !worker.driver(&volume).exists()? {
                return Ok(volume);
            }
        }
        fail!(
            Exists,
            "{} and all its other names are taken: delete the volumes that no VM uses",
            usual.path()
        )
    }

    pub(super) fn transfer(mut self, stream: &UnixStream) -> Result<Self> {
        let Replica { worker, record, .. } = &self.replica;
        let mut disks = BTreeMap::new();
        for Disk { index, chain: Chain { size, .. }, .. } in &self.spec.disks {
            let (chain, route) = match (record.partial.get(index), record.disk(*index)) {
                (Some(chain), _) => (chain, Route::Volume),
                (None, Some(disk)) if self.missing.is_empty() && self.staged.is_none() => {
                    (&disk.chain, Route::Log)
                }
                _ => return Err(unexpected_message()),
            };
            disks.insert(*index, SinkDisk { chain: chain.clone(), size: size.0, route });
        }

        let mut sink = Sink::new(worker, disks, self.replica.log_file()?);
        match sink.receive(stream) {
            Ok(has_log) => self.staged = has_log.then(|| std::mem::take(&mut sink.logged_bytes)),
            Err(why) => {
                drop(sink);
                // The log may have filled its storage.
                self.replica.settle()?;
                return Err(why);
            }
        }
        Ok(self)
    }

    pub(super) fn commit(
        mut self,
        Commit { mut marks, firmware, was_running }: Commit,
    ) -> Result<Self> {
        let staged = self.staged.take();
        if let Err(why) = self.require_space_to_merge(staged.as_ref().unwrap_or(&BTreeMap::new())) {
            self.replica.settle()?;
            return Err(why);
        }

        let replica = &mut self.replica;
        let file = replica.log_file()?;
        let firmware = match (firmware, &replica.record.point) {
            _ if !self.missing.is_empty() => return Err(unexpected_message()),
            (Some(files), _) => replica.write_firmware(files)?,
            (None, Some(point)) => point.firmware.clone(),
            (None, None) => return Err(unexpected_message()),
        };

        let record = &mut replica.record;
        let mut old_disks = record.point.take().map(|point| point.disks).unwrap_or_default();
        let mut disks = BTreeMap::new();
        for index in self.spec.disks.iter().map(|disk| disk.index) {
            let chain =
                record.partial.remove(&index).or_else(|| Some(old_disks.remove(&index)?.chain));
            let marks = marks.remove(&index).unwrap_or_default();
            disks
                .insert(index, ReplicaDisk { chain: chain.ok_or_else(unexpected_message)?, marks });
        }
        record.garbage.extend(old_disks.into_values().map(|disk| disk.chain.volume));
        record.log = staged.map(|_| PendingLog { file, undo_boot: None });
        record.point = Some(ReplicaPoint {
            time_ms: self.time_ms,
            was_running,
            spec: self.spec.clone(),
            disks,
            firmware,
        });

        // This write is the commit point.
        replica.save()?;
        replica.settle()?;
        Ok(self)
    }

    /// Checks that a merge could finish, since the replica is unusable until it has.
    fn require_space_to_merge(&self, staged: &BTreeMap<u8, u64>) -> Result<()> {
        let record = &self.replica.record;
        let mut needs = Vec::new();
        for disk in self.spec.disks.iter().filter(|disk| !record.partial.contains_key(&disk.index))
        {
            let Some(ReplicaDisk { chain, .. }) = record.disk(disk.index) else { continue };
            let bytes = match chain.volume.capabilities().allocation {
                Allocation::Thick => disk.chain.size.0.saturating_sub(chain.size.0),
                Allocation::Sparse | Allocation::Thin => {
                    staged.get(&disk.index).copied().unwrap_or(0)
                }
            };
            needs.extend((bytes > 0).then(|| (chain.volume.clone(), bytes)));
        }
        require_space(self.replica.worker, needs)
    }
}

/// Returns whether a volume may stay: it is on the chosen storage, and that has not moved.
fn is_on(worker: &Worker, chain: &Chain, chosen: Option<&str>) -> bool {
    if let Volume::File(FileRef { dir, .. }) = &chain.volume
        && let Ok(storage) = locations::find_any(worker, chain.volume.storage_label())
        && locations::root_dir(worker, storage).is_ok_and(|current| current.root != dir.root)
    {
        return false;
    }
    chosen.is_none() || chain.volume.storage() == chosen
}

/// Checks that the bytes for all volumes fit on their storages.
fn require_space(worker: &Worker, needs: Vec<(Volume, u64)>) -> Result<()> {
    let mut totals = BTreeMap::<String, u64>::new();
    for (volume, bytes) in needs {
        let total = totals.entry(volume.storage_label().to_owned()).or_default();
        *total = total.saturating_add(bytes);
        space::require(volume.storage_label(), worker.driver(&volume).free_bytes()?, *total)?;
    }
    Ok(())
}

/// Returns the storage that the user has chosen, or else the one with the ID of the guest's own, or else
/// the only one. On a shared storage, a replica would be lost together with its VM.
pub(super) fn choose_storage<'w>(
    worker: &'w Worker,
    chosen: Option<&str>,
    own: Option<&str>,
    purpose: StorageUse,
    name: &str,
) -> Result<&'w str> {
    if let Some(id) = chosen {
        locations::find(worker, id, purpose)?;
    }
    let storages = worker.context.storages.iter().filter(|storage| !storage.is_shared);
    let mut local: Vec<&str> = storages.map(|storage| storage.id.as_str()).collect();
    local.retain(|id| locations::find(worker, id, purpose).is_ok());

    let wanted = chosen.or(own);
    match (local.iter().find(|id| Some(**id) == wanted), &local[..]) {
        (Some(id), _) => Ok(id),
        (None, [only]) if chosen.is_none() => Ok(only),
        _ => fail!(
            Refused,
            "{node} needs a local storage for the replica of {name}: choose one with --storage",
            node = worker.context.node
        ),
    }
}
