//! The one interface to the engines that run managed guests: libvirt for VMs, and Incus or LXD for
//! containers. Requests, recoveries, backups and the handover of a migration are written above it.

mod container;
mod vm;

use std::sync::mpsc::Receiver;

use peerage_guest::vm::snapshot::{SnapshotChange, SnapshotList};
use peerage_guest::vm::{
    CloneOptions, Departure, MigrationChecks, RelocationStep, VmChanges, VmDetails, VmHost, VmId,
    VmName, VmOptions,
};
use peerage_inventory::Kind;
use peerage_vm::Result;

use crate::backup::BackupContents;
use crate::migration::HandoverActions;
use crate::new_guest::Disks;
use crate::worker::Worker;

/// No method has a default, so a rule cannot be given to one kind of guest unnoticed.
pub(crate) trait GuestBackend {
    /// Returns what this host offers to such guests.
    fn describe_host(&self, worker: &Worker) -> Result<VmHost>;

    fn details(&self, worker: &Worker, id: &VmId) -> Result<VmDetails>;

    fn create(&self, worker: &Worker, name: &VmName, options: &VmOptions) -> Result<VmDetails>;

    fn change(&self, worker: &Worker, id: &VmId, changes: &VmChanges) -> Result<VmDetails>;

    fn clone_guest(
        &self,
        worker: &Worker,
        id: &VmId,
        name: &VmName,
        options: &CloneOptions,
    ) -> Result<VmDetails>;

    /// Takes a step in following a storage to its new path.
    fn relocate(
        &self,
        worker: &Worker,
        id: &VmId,
        storage: &str,
        step: RelocationStep,
    ) -> Result<VmDetails>;

    /// Removes a stopped guest. `confirmation` must be its name.
    fn remove(
        &self,
        worker: &Worker,
        id: &VmId,
        confirmation: &str,
        disks: Disks,
    ) -> Result<VmDetails>;

    fn list_snapshots(&self, worker: &Worker, id: &VmId) -> Result<SnapshotList>;

    fn change_snapshots(
        &self,
        worker: &Worker,
        id: &VmId,
        change: &SnapshotChange,
    ) -> Result<VmDetails>;

    /// Is the source of a migration.
    fn send(
        &self,
        worker: &Worker,
        departure: &Departure,
        frames: Receiver<Vec<u8>>,
    ) -> Result<MigrationChecks>;

    /// Finishes or undoes the work of a worker that has died.
    fn recover(&self, worker: &Worker, id: &VmId) -> Result<()>;

    /// Returns whether a removal has reached its commit.
    fn is_removed(&self, worker: &Worker, id: &VmId) -> Result<bool>;

    /// Makes the engine answer, before the guests of a host that has booted are recovered.
    fn wake(&self, worker: &Worker) -> Result<()>;

    fn backups(&self) -> &'static dyn BackupContents;

    fn handover(&self) -> &'static dyn HandoverActions;
}

pub(crate) fn backend_for(kind: Kind) -> &'static dyn GuestBackend {
    match kind {
        Kind::Vm => &vm::VmBackend,
        Kind::Container => &container::ContainerBackend,
    }
}
