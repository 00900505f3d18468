//! Finds the volumes of a recorded VM on this host's storages, and renames them.

use std::collections::BTreeMap;

use peerage_guest::vm::{ImageFormat, VmId};
use peerage_vm::ownership::OwnerRecord;
use peerage_vm::spec::{Disk, VmSpec, Volume};
use peerage_vm::{Result, fail};

use crate::operations::adopt::has_permit;
use crate::ownership::reading::{Location, Records, read_at};
use crate::storage::{dependents, direct_io, locations};
use crate::worker::Worker;

/// The volumes that were found, by the index of their disk.
pub(super) struct FoundDisks(BTreeMap<u8, FoundVolume>);

struct FoundVolume {
    current: Volume,
    renamed: Volume,
}

impl FoundDisks {
    /// Looks for each disk on the storage with the recorded ID, or on `record_storage` if this
    /// host has no storage of that ID.
    pub(super) fn find(
        worker: &Worker,
        spec: &VmSpec,
        record: &OwnerRecord,
        record_storage: &str,
    ) -> Result<Self> {
        let mut volumes = BTreeMap::new();
        for disk in &spec.disks {
            let Some(recorded_storage) = disk.chain.volume.storage() else { continue };
            let is_known = worker.context.storages.iter().any(|known| known.id == recorded_storage);
            let storage = if is_known { recorded_storage } else { record_storage };
            if let Some(found) = find_volume(worker, spec, disk, storage)?
                && !is_leftover(worker, &spec.id, record, &found.current)?
            {
                volumes.insert(disk.index, found);
            }
        }
        if volumes.is_empty() {
            fail!(Refused, "none of the VM's disks is on the storages of this node");
        }
        Ok(Self(volumes))
    }

    /// Reads the locations in the order of the disks, which is the same for two competing hosts.
    pub(super) fn read_records(&self, worker: &Worker, id: &VmId) -> Result<Records> {
        let mut records = Records::default();
        for FoundVolume { current, .. } in self.0.values() {
            let location = current.id().location;
            let is_read =
                records.locations.iter().any(|read| read.volume.id().location == location);
            if !is_read {
                records.locations.extend(Location::read(worker.drivers.as_ref(), id, current)?);
            }
        }
        Ok(records)
    }

    pub(super) fn renamed(&self) -> BTreeMap<u8, Volume> {
        self.0.iter().map(|(index, found)| (*index, found.renamed.clone())).collect()
    }

    /// Returns the disks of the planned spec, with the names that their volumes have now.
    pub(super) fn before_renaming(&self, planned: &VmSpec) -> Vec<Disk> {
        let mut disks = planned.disks.clone();
        for disk in &mut disks {
            disk.chain.volume = self.0[&disk.index].current.clone();
        }
        disks
    }

    /// Checks each image and its bases, and records what this host sees of them.
    pub(super) fn verify(&self, worker: &Worker, planned: &mut VmSpec) -> Result<()> {
        for (current, disk) in self.before_renaming(planned).iter().zip(&mut planned.disks) {
            let volume = &current.chain.volume;
            let driver = worker.driver(volume);
            driver.check_locks()?;
            disk.chain.size = driver.open(&current.chain)?[0].size;
            disk.is_direct = direct_io::is_safe(worker, &current.chain);
            if !planned.template {
                dependents::check_unused(worker, &[volume], Some(&planned.id))?;
            }
        }
        Ok(())
    }

    pub(super) fn rename(&self, worker: &Worker) -> Result<()> {
        for FoundVolume { current, renamed } in self.0.values() {
            // A volume that has its name from an earlier attempt may still need the sync.
            worker.driver(current).rename(&renamed.id().name)?;
            if current != renamed {
                let from = current.path();
                let to = renamed.id().name;
                worker.channel.report(format_args!("renamed the volume {from} to {to}"));
            }
        }
        Ok(())
    }
}

/// Returns whether `recorded` has one of the names that peerage gives the volume `usual`.
pub(super) fn has_usual_name(usual: &Volume, recorded: &Volume) -> bool {
    let Some(local) = on_storage_of(usual, recorded) else { return false };
    usual.alternatives().any(|volume| volume == local)
}

/// Returns the recorded volume as it would be on the storage of `usual`, unless it leaves that.
fn on_storage_of(usual: &Volume, recorded: &Volume) -> Option<Volume> {
    match (usual, recorded) {
        (Volume::File(local), Volume::File(remote)) => {
            let leaves_storage = remote.file.split('/').any(|name| matches!(name, "" | "." | ".."));
            if leaves_storage { None } else { Some(Volume::File(local.dir.file(&remote.file))) }
        }
        // Only peerage's names are accepted, since any other volume could be one of the host's own.
        (Volume::Logical(_), Volume::Logical(_))
        | (Volume::Zvol(_), Volume::Zvol(_))
        | (Volume::Rbd(_), Volume::Rbd(_)) => {
            usual.alternatives().find(|volume| volume.id().name == recorded.id().name)
        }
        (Volume::File(_) | Volume::Logical(_) | Volume::Zvol(_) | Volume::Rbd(_), _) => None,
    }
}

/// Looks for a disk's volume on `storage`. Its *usual* volume is the one that peerage would create.
fn find_volume(
    worker: &Worker,
    spec: &VmSpec,
    disk: &Disk,
    storage: &str,
) -> Result<Option<FoundVolume>> {
    let usual = locations::disk_volume(worker, storage, &spec.id, disk.index)?;
    let Some(recorded) = on_storage_of(&usual, &disk.chain.volume) else { return Ok(None) };
    let is_usual =
        has_usual_name(&usual, &recorded) && disk.chain.format == usual.capabilities().format;
    if !is_usual && !has_permit(worker, &spec.id) {
        fail!(
            NotAllowed,
            "peerage did not create {}, so the record could name any file: run `peerage guest \
             recover` as root on {}",
            disk.name(),
            worker.context.node
        );
    }

    let renamed = new_name(spec, disk, &usual, &recorded);
    let has_old_name = worker.driver(&recorded).exists()?;
    let has_new_name = renamed != recorded && worker.driver(&renamed).exists()?;
    let current = match (has_old_name, has_new_name) {
        (true, false) => recorded,
        // An earlier takeover was interrupted.
        (false, true) => renamed.clone(),
        (false, false) => return Ok(None),
        (true, true) => {
            fail!(Exists, "{} exists, but is not a disk of this VM: move it away", renamed.path())
        }
    };
    Ok(Some(FoundVolume { current, renamed }))
}

/// Returns the volume under the name that the takeover gives it.
fn new_name(spec: &VmSpec, disk: &Disk, usual: &Volume, recorded: &Volume) -> Volume {
    // A template cannot start, and its linked clones refer to its volumes by name.
    if spec.template {
        return recorded.clone();
    }
    let next = usual.in_name_series(spec.next_name_series());
    match recorded {
        Volume::File(file) if !has_usual_name(usual, recorded) => {
            let name = next.id().name;
            let stem = name.trim_end_matches(".qcow2");
            let extension = if disk.chain.format == ImageFormat::Qcow2 { "qcow2" } else { "raw" };
            Volume::File(file.sibling(&format!("{}-{stem}.{extension}", spec.id)))
        }
        Volume::File(_) | Volume::Logical(_) | Volume::Zvol(_) | Volume::Rbd(_) => next,
    }
}

/// Returns whether a volume is from an earlier stay of the VM, as on this host's local storage with
/// the same ID as the dead host's.
fn is_leftover(worker: &Worker, id: &VmId, latest: &OwnerRecord, volume: &Volume) -> Result<bool> {
    let storages = &worker.context.storages;
    if storages.iter().any(|known| known.is_shared && Some(&*known.id) == volume.storage()) {
        return Ok(false);
    }
    let Some(record) = read_at(worker, id, volume)? else { return Ok(true) };
    // An interrupted takeover has replaced the owner in only some locations.
    let is_unfinished = latest.is_takeover && latest.supersedes_copy && record.spec == latest.spec;
    Ok(record.owner != latest.owner && !is_unfinished)
}
