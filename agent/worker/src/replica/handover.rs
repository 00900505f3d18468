//! Passes volumes between a replica and its VM, in a migration or a takeover.
//!
//! For a while, the records of both have those volumes. A volume is deleted only once neither does.

use std::collections::BTreeMap;

use peerage_guest::vm::VmId;
use peerage_vm::Result;
use peerage_vm::spec::{Chain, Disk, VmSpec, Volume};

use super::record::{ReplicaDisk, ReplicaPoint, ReplicaRecord};
use super::store::{Replica, is_taken};
use super::tracking::{Marks, reverse_bitmap};
use crate::records::state_files::StateFiles;
use crate::state::migration_journal::Journal;
use crate::state::{LOCK_TIMEOUT, REPLICA};
use crate::storage::volumes;
use crate::worker::Worker;

impl ReplicaRecord {
    /// Returns the volumes that a migration can bring up to date, each with the mark that it has in common
    /// with the source's disk. The disks of `running` must keep their exact sizes.
    pub(crate) fn find_reusable(
        &self,
        spec: &VmSpec,
        running: Option<&VmSpec>,
        offered: &Marks,
    ) -> BTreeMap<u8, (Chain, String)> {
        let mut reusable = BTreeMap::new();
        for Disk { index, chain: Chain { size, .. }, .. } in &spec.disks {
            let is_open = running.is_some_and(|running| running.has_attached_disk(*index));
            if let Some(ReplicaDisk { chain, marks }) = self.disk(*index)
                && (chain.size == *size || (chain.size > *size && !is_open))
                && let Some(mark) =
                    offered.get(index).and_then(|offered| offered.intersection(marks).next())
            {
                reusable.insert(*index, (chain.clone(), mark.clone()));
            }
        }
        reusable
    }
}

/// Deletes the replica of a VM that has arrived, except for the volumes that the VM has taken.
pub(crate) fn end(worker: &Worker, id: &VmId) -> Result<()> {
    if worker.state.has(id, REPLICA)? {
        Replica::lock_for_migration(worker, id, LOCK_TIMEOUT)?.discard()?;
    }
    Ok(())
}

/// Finishes [`end`] if a crash has cut it short, before the VM's volumes pass on or are kept.
pub(crate) fn end_if_taken(worker: &Worker, id: &VmId) -> Result<()> {
    let is_due = !worker.context.is_dry_run && worker.state.has(id, REPLICA)?;
    if is_due && is_taken(worker, id, &ReplicaRecord::read(&worker.state, id)?.unwrap_or_default())?
    {
        Replica::open(worker, id, LOCK_TIMEOUT)?;
    }
    Ok(())
}

/// Returns whether the volume of a disk is one that a round could have created.
pub(crate) fn can_keep(worker: &Worker, id: &VmId, disk: &Disk) -> bool {
    let Chain { volume, format, bases, .. } = &disk.chain;
    let mut storages = worker.context.storages.iter();
    let is_local =
        storages.any(|storage| !storage.is_shared && Some(storage.id.as_str()) == volume.storage());
    let has_own_path = !matches!(volume, Volume::File(_)) || disk.is_in_directory_of(id);
    is_local && has_own_path && bases.is_empty() && *format == volume.capabilities().format
}

/// Makes a replica of the copy that a migration leaves on its source, if its journal says so.
pub(crate) fn keep(worker: &Worker, spec: &VmSpec, journal: &Journal) -> Result<()> {
    let Some(plan) = &journal.future_replica else { return Ok(()) };
    let mut replica = Replica::lock_for_migration(worker, &spec.id, LOCK_TIMEOUT)?;
    if replica.record != ReplicaRecord::default() {
        return Ok(());
    }

    let mut spec = spec.clone();
    let mut disks = BTreeMap::new();
    for disk in &mut spec.disks {
        if plan.disks.contains(&disk.index) && journal.copied.contains(&disk.index) {
            disk.chain.size = volumes::observed_size(worker, &disk.chain)?;
            // The target starts this bitmap if it can. Otherwise the next round compares the disks.
            let marks = [reverse_bitmap(&worker.context.node_id, &journal.state.id)].into();
            disks.insert(disk.index, ReplicaDisk { chain: disk.chain.clone(), marks });
        }
    }
    if disks.is_empty() {
        return Ok(());
    }

    let is_complete = disks.len() == spec.disks.len();
    let firmware = replica.write_firmware(StateFiles::read_firmware(worker, &spec)?)?;
    replica.record = ReplicaRecord {
        name: spec.name.clone(),
        source: journal.state.peer.clone(),
        every_s: plan.every_s,
        point: Some(ReplicaPoint {
            time_ms: plan.time_ms,
            was_running: journal.was_running,
            spec,
            disks,
            firmware,
        }),
        ..ReplicaRecord::default()
    };
    if !is_complete {
        replica.record.give_up_point();
    }
    replica.save()
}
