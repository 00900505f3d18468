//! System containers, which Incus or LXD runs.

use std::sync::mpsc::Receiver;

use peerage_guest::vm::snapshot::{SnapshotChange, SnapshotList};
use peerage_guest::vm::{
    CloneOptions, Departure, MigrationChecks, RelocationStep, VmChanges, VmDetails, VmHost, VmId,
    VmName, VmOptions,
};
use peerage_vm::{Result, fail};

use super::GuestBackend;
use crate::backup::{BackupContents, ContainerBackups};
use crate::container::record::Record;
use crate::container::{self, Containers};
use crate::migration::{self, ContainerHandover, HandoverActions};
use crate::new_guest::Disks;
use crate::worker::Worker;

pub(super) struct ContainerBackend;

impl GuestBackend for ContainerBackend {
    fn describe_host(&self, worker: &Worker) -> Result<VmHost> {
        Containers::new(worker)?.describe_host()
    }

    fn details(&self, worker: &Worker, id: &VmId) -> Result<VmDetails> {
        let containers = Containers::new(worker)?;
        containers.details(&containers.load(id)?)
    }

    fn create(&self, worker: &Worker, name: &VmName, options: &VmOptions) -> Result<VmDetails> {
        Containers::new(worker)?.create(name, options)
    }

    fn change(&self, worker: &Worker, id: &VmId, changes: &VmChanges) -> Result<VmDetails> {
        Containers::new(worker)?.change(id, changes)
    }

    fn clone_guest(
        &self,
        worker: &Worker,
        id: &VmId,
        name: &VmName,
        options: &CloneOptions,
    ) -> Result<VmDetails> {
        Containers::new(worker)?.clone_container(id, name, options)
    }

    fn relocate(
        &self,
        worker: &Worker,
        id: &VmId,
        _: &str,
        _: RelocationStep,
    ) -> Result<VmDetails> {
        fail!(
            Refused,
            "the container {} cannot follow its storage to a new path: first move it to another \
             storage, with `peerage guest set --move-disk disk0=STORAGE`",
            Containers::new(worker)?.load(id)?.spec.name
        )
    }

    fn remove(
        &self,
        worker: &Worker,
        id: &VmId,
        confirmation: &str,
        disks: Disks,
    ) -> Result<VmDetails> {
        Containers::new(worker)?.remove(id, confirmation, disks)
    }

    fn list_snapshots(&self, worker: &Worker, id: &VmId) -> Result<SnapshotList> {
        let containers = Containers::new(worker)?;
        containers.list_snapshots(&containers.load(id)?)
    }

    fn change_snapshots(
        &self,
        worker: &Worker,
        id: &VmId,
        change: &SnapshotChange,
    ) -> Result<VmDetails> {
        Containers::new(worker)?.change_snapshots(id, change)
    }

    fn send(
        &self,
        worker: &Worker,
        departure: &Departure,
        frames: Receiver<Vec<u8>>,
    ) -> Result<MigrationChecks> {
        migration::send_container(worker, departure, frames)
    }

    fn recover(&self, worker: &Worker, id: &VmId) -> Result<()> {
        container::recover(worker, id)
    }

    fn is_removed(&self, worker: &Worker, id: &VmId) -> Result<bool> {
        Ok(Record::read(&worker.state, id)?.is_none_or(|record| !record.exists()))
    }

    fn wake(&self, worker: &Worker) -> Result<()> {
        container::wake_engine(worker)
    }

    fn backups(&self) -> &'static dyn BackupContents {
        &ContainerBackups
    }

    fn handover(&self) -> &'static dyn HandoverActions {
        &ContainerHandover
    }
}
