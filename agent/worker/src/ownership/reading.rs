//! Reads the owner records of a VM, and checks that this host is the owner.

use std::collections::BTreeMap;

use peerage_guest::vm::{VmError, VmErrorKind, VmId};
use peerage_vm::ownership::{HostIdentity, LatestRecord, OwnerRecord, Ownership};
use peerage_vm::spec::{Disk, VmSpec, Volume};
use peerage_vm::storage::VolumeLocation;
use peerage_vm::{Result, fail};
use tracing::warn;

use super::local::{LocalIdentity, LocalOwnership, OVERRIDE};
use super::parts;
use crate::state::StateDir;
use crate::storage_driver::{PartName, RecordStore, StorageDrivers};
use crate::worker::Worker;

/// What one location has of a VM.
pub(crate) struct Location {
    /// Any volume in the location.
    pub(crate) volume: Volume,
    pub(crate) store: Box<dyn RecordStore>,
    /// The parts, by generation.
    pub(crate) parts: Vec<PartName>,
    pub(crate) copy: Option<OwnerRecord>,
    pub(crate) latest: Option<LatestRecord>,
}

impl Location {
    /// Returns the generation and the revision, which order the locations by the age of their
    /// records. A spec copy of release 0.3 has no generation (it reads as 0), but is newer
    /// than the last one in its location.
    fn rank(&self) -> (u64, u64) {
        let version = self.latest.as_ref().map(|latest| latest.contents().version());
        match (version, self.parts.last()) {
            (Some((0, _)), Some(last)) => (last.generation, u64::MAX),
            _ => version.unwrap_or_default(),
        }
    }

    /// Reads the location of a volume. Returns `None` if no other host can reach it.
    pub(crate) fn read(
        drivers: &dyn StorageDrivers,
        id: &VmId,
        volume: &Volume,
    ) -> Result<Option<Self>> {
        let driver = drivers.driver(volume);
        let Some(store) = driver.owner_records(id) else { return Ok(None) };

        // A writer replaces the copy before it clears `supersedes_copy`, so the copy is read last.
        let mut names = store.names()?;
        names.sort();
        let mut record = None;
        if let Some(name) = names.iter().rfind(|name| name.part == parts::RECORD)
            && let Some(bytes) = store.read(name)?
        {
            match serde_json::from_slice::<OwnerRecord>(&bytes) {
                Ok(read) => record = Some(OwnerRecord { generation: name.generation, ..read }),
                Err(error) => warn!(vm = %id, %error, "ignoring a damaged owner record"),
            }
        }
        let copy_json = driver.read_spec_copy(id)?;
        let copy: Option<OwnerRecord> =
            copy_json.and_then(|value| serde_json::from_value(value).ok());

        let latest = LatestRecord::choose(record, copy.clone());
        Ok(Some(Self { volume: volume.clone(), store, parts: names, copy, latest }))
    }
}

/// The locations of a VM.
#[derive(Default)]
pub(crate) struct Records {
    pub(crate) locations: Vec<Location>,
    /// Why a location is missing from the list.
    pub(crate) error: Option<VmError>,
}

impl Records {
    /// Reads the locations of these disks, as far as they are available.
    pub(crate) fn read<'d>(
        drivers: &dyn StorageDrivers,
        id: &VmId,
        disks: impl IntoIterator<Item = &'d Disk>,
    ) -> Self {
        let mut records = Self::default();
        for volume in volumes_by_location(disks).into_values() {
            match Location::read(drivers, id, volume) {
                Ok(location) => records.locations.extend(location),
                Err(error) => records.error = Some(error),
            }
        }
        records
    }

    /// Fails unless every location was read.
    pub(crate) fn complete(self) -> Result<Self> {
        match self.error {
            Some(error) => Err(error),
            None => Ok(self),
        }
    }

    pub(crate) fn latest(&self) -> Option<&LatestRecord> {
        let with_record = self.locations.iter().filter(|location| location.latest.is_some());
        with_record.max_by_key(|location| location.rank())?.latest.as_ref()
    }

    /// Returns the highest generation that any host has begun.
    pub(crate) fn highest_generation(&self) -> u64 {
        let names = self.locations.iter().flat_map(|location| &location.parts);
        names.map(|name| name.generation).max().unwrap_or(0)
    }

    pub(crate) fn owner_name(&self) -> String {
        self.latest().map(|latest| latest.contents().owner_name()).unwrap_or_default()
    }

    /// Returns whether this host owns the VM.
    pub(crate) fn ownership(&self, worker: &Worker, id: &VmId) -> Result<Ownership> {
        self.judge(&worker.state, &LocalIdentity::of_worker(worker)?.current, id)
    }

    fn judge(&self, state: &StateDir, host: &HostIdentity, id: &VmId) -> Result<Ownership> {
        let Some(latest) = self.latest() else { return Ok(Ownership::Owned) };
        Ok(latest.judge(host, LocalOwnership::read(state, id)?.generation))
    }

    /// Checks that this host may start the VM. It needs no worker.
    pub(crate) fn check_may_start(&self, state: &StateDir, id: &VmId) -> Result<()> {
        match self.judge(state, &LocalIdentity::read(state)?.current, id)? {
            Ownership::Owned | Ownership::Unconfirmed => Ok(()),
            _ if state.has(id, OVERRIDE)? => Ok(()),
            Ownership::Disputed | Ownership::Lost => Err(self.not_owner_error(state, id)),
        }
    }

    pub(super) fn not_owner_error(&self, state: &StateDir, id: &VmId) -> VmError {
        let node = self.owner_name();
        let path = state.path(id, OVERRIDE);
        VmErrorKind::Refused.error(format_args!(
            "the record beside the VM's disks names {node} as its owner: remove it here with \
             `peerage guest remove --keep-disks`, or, if no other host has it, run `touch {path}` \
             as root"
        ))
    }
}

/// Returns the record that counts in the location of a volume.
pub(crate) fn read_at(worker: &Worker, id: &VmId, volume: &Volume) -> Result<Option<OwnerRecord>> {
    if let Some(location) = Location::read(worker.drivers.as_ref(), id, volume)? {
        return Ok(location.latest.map(|latest| latest.contents().clone()));
    }
    let Some(copy) = worker.driver(volume).read_spec_copy(id)? else { return Ok(None) };
    // A location without records has no secrets either.
    Ok(serde_json::from_value(copy).ok().map(|copy| OwnerRecord { secrets: None, ..copy }))
}

/// Refuses to work on disks that another host is seen to own. An unavailable storage is no reason,
/// because the work may be the removal of a disk on it.
pub(crate) fn check_may_use<'d>(
    worker: &Worker,
    id: &VmId,
    disks: impl IntoIterator<Item = &'d Disk>,
) -> Result<()> {
    let records = Records::read(worker.drivers.as_ref(), id, disks);
    if let Some(error) = &records.error {
        warn!(vm = %id, %error, "cannot read an owner record");
    }
    match records.ownership(worker, id)? {
        Ownership::Owned | Ownership::Unconfirmed => Ok(()),
        Ownership::Disputed | Ownership::Lost => Err(records.not_owner_error(&worker.state, id)),
    }
}

/// Checks that no other host got a disk after this one. Fails if that cannot be read.
pub(crate) fn check_not_lost(worker: &Worker, id: &VmId, disk: &Disk) -> Result<()> {
    let records = Records::read(worker.drivers.as_ref(), id, [disk]).complete()?;
    if records.ownership(worker, id)? == Ownership::Lost {
        return Err(records.not_owner_error(&worker.state, id));
    }
    Ok(())
}

/// Checks that nothing names another host as the owner of a disk.
pub(crate) fn check_may_delete(worker: &Worker, id: &VmId, disk: &Disk) -> Result<()> {
    let records = Records::read(worker.drivers.as_ref(), id, [disk]).complete()?;
    if records.ownership(worker, id)? != Ownership::Owned {
        fail!(
            Refused,
            "the node {node} has adopted this VM and its disks: remove it here with --keep-disks",
            node = format!("\"{}\"", records.owner_name())
        );
    }
    Ok(())
}

/// Returns whether all disks that have owner records are RBD images, and the VM has any.
pub(super) fn has_only_rbd_records(worker: &Worker, spec: &VmSpec) -> bool {
    let mut volumes: Vec<&Volume> = spec.disks.iter().map(|disk| &disk.chain.volume).collect();
    volumes.retain(|volume| worker.driver(volume).owner_records(&spec.id).is_some());
    !volumes.is_empty() && volumes.iter().all(|volume| matches!(volume, Volume::Rbd(_)))
}

/// Returns one volume for each location of these disks.
pub(super) fn volumes_by_location<'d>(
    disks: impl IntoIterator<Item = &'d Disk>,
) -> BTreeMap<VolumeLocation, &'d Volume> {
    disks.into_iter().map(|disk| (disk.volume_id().location, &disk.chain.volume)).collect()
}
