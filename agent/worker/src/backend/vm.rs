//! VMs, which libvirt runs.

use std::sync::mpsc::Receiver;
use std::time::Duration;

use peerage_guest::vm::snapshot::{SnapshotChange, SnapshotList};
use peerage_guest::vm::{
    CloneOptions, Departure, MigrationChecks, RelocationStep, VmChanges, VmDetails, VmHost, VmId,
    VmName, VmOptions,
};
use peerage_vm::Result;

use super::GuestBackend;
use crate::backup::{BackupContents, VmBackups};
use crate::host::Host;
use crate::migration::{self, HandoverActions, VmHandover};
use crate::new_guest::Disks;
use crate::operations::{change, clone, create, relocate, remove, snapshot, upload};
use crate::state::LockMode;
use crate::vm::Vm;
use crate::vm_lock::{finish_interrupted, has_intent};
use crate::worker::Worker;
use crate::{replica, snapshots};

pub(super) struct VmBackend;

impl GuestBackend for VmBackend {
    fn describe_host(&self, worker: &Worker) -> Result<VmHost> {
        Host::new(worker)?.describe()
    }

    fn details(&self, worker: &Worker, id: &VmId) -> Result<VmDetails> {
        Vm::load(worker, id)?.details(worker)
    }

    fn create(&self, worker: &Worker, name: &VmName, options: &VmOptions) -> Result<VmDetails> {
        create::create(worker, name, options)
    }

    fn change(&self, worker: &Worker, id: &VmId, changes: &VmChanges) -> Result<VmDetails> {
        change::change(worker, id, changes)
    }

    fn clone_guest(
        &self,
        worker: &Worker,
        id: &VmId,
        name: &VmName,
        options: &CloneOptions,
    ) -> Result<VmDetails> {
        clone::clone(worker, id, name, options)
    }

    fn relocate(
        &self,
        worker: &Worker,
        id: &VmId,
        storage: &str,
        step: RelocationStep,
    ) -> Result<VmDetails> {
        relocate::relocate(worker, id, storage, step)
    }

    fn remove(
        &self,
        worker: &Worker,
        id: &VmId,
        confirmation: &str,
        disks: Disks,
    ) -> Result<VmDetails> {
        replica::end_if_taken(worker, id)?;
        remove::remove(worker, id, confirmation, disks)
    }

    fn list_snapshots(&self, worker: &Worker, id: &VmId) -> Result<SnapshotList> {
        snapshots::list_for_user(worker, &Vm::load(worker, id)?)
    }

    fn change_snapshots(
        &self,
        worker: &Worker,
        id: &VmId,
        change: &SnapshotChange,
    ) -> Result<VmDetails> {
        snapshot::change(worker, id, change)
    }

    fn send(
        &self,
        worker: &Worker,
        departure: &Departure,
        frames: Receiver<Vec<u8>>,
    ) -> Result<MigrationChecks> {
        migration::send(worker, departure, frames)
    }

    fn recover(&self, worker: &Worker, id: &VmId) -> Result<()> {
        // Taking the lock without need could keep a VM from starting at boot.
        if let Some(record) = worker.state.read(id)?
            && !record.has_transaction()
            && !has_intent(worker, id)?
        {
            return Ok(());
        }

        let _lock = worker.state.lock(id, LockMode::Exclusive, Duration::ZERO)?;
        match worker.state.read(id)? {
            Some(_) => finish_interrupted(worker, id),
            // The ID belongs to an upload, or to a stray lock file.
            None => upload::clean_up(worker, id),
        }
    }

    fn is_removed(&self, worker: &Worker, id: &VmId) -> Result<bool> {
        Ok(worker.state.read_spec(id)?.is_none())
    }

    fn wake(&self, _: &Worker) -> Result<()> {
        // libvirt starts with its host.
        Ok(())
    }

    fn backups(&self) -> &'static dyn BackupContents {
        &VmBackups
    }

    fn handover(&self) -> &'static dyn HandoverActions {
        &VmHandover
    }
}
