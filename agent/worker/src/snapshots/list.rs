//! The snapshots that a VM has, and which kinds it can get.

use std::collections::BTreeMap;

use peerage_guest::vm::Firmware;
use peerage_guest::vm::snapshot::{SNAPSHOTS_MAX, Snapshot, SnapshotList};
use peerage_vm::storage::SnapshotMethod;
use peerage_vm::{Result, fail};

use super::later;
use crate::records::snapshot_records::{FOREIGN, LibvirtSnapshot, SavedVm, libvirt_snapshots};
use crate::vm::{ExternalEdits, Vm};
use crate::worker::Worker;

/// Like [`list`], and asks the storages which snapshots a rollback would destroy.
pub(crate) fn list_for_user(worker: &Worker, vm: &Vm) -> Result<SnapshotList> {
    let mut list = list(worker, vm)?;
    match later::find(worker, &vm.spec.disks, &list.snapshots) {
        Ok(later) => list.destroyed_by_rollback = later,
        // A rollback asks again, and destroys nothing that the user has not confirmed.
        Err(why) => list.unavailable = Some(why.message),
    }
    Ok(list)
}

/// Returns a VM's snapshots, with the reasons why it cannot get another one.
pub(crate) fn list(worker: &Worker, vm: &Vm) -> Result<SnapshotList> {
    let id = &vm.spec.id;
    let mut snapshots = Vec::new();
    for LibvirtSnapshot { snapshot, .. } in libvirt_snapshots(worker, id)? {
        let is_ours = worker.state.has(id, &SavedVm::extension(&snapshot))?;
        let problem = if is_ours { None } else { Some(FOREIGN.to_owned()) };
        snapshots.push(Snapshot { problem, ..snapshot });
    }
    Ok(SnapshotList {
        current: worker.hypervisor.current_snapshot(id)?,
        unavailable: check_can_take_snapshot(vm, snapshots.len()).err().map(|error| error.message),
        memory_unavailable: memory_obstacle(vm),
        snapshots,
        destroyed_by_rollback: BTreeMap::new(),
    })
}

/// Returns why a snapshot cannot include the VM's memory, or `None` if it can.
fn memory_obstacle(vm: &Vm) -> Option<String> {
    let name = &vm.spec.name;
    if vm.live.is_none() {
        return Some(format!("{name} is stopped, so it has no memory to save"));
    }
    if vm.spec.platform.firmware != Firmware::Bios {
        return Some(format!(
            "{name} has UEFI firmware, whose variables libvirt cannot save with the memory: take \
             the snapshot without memory"
        ));
    }
    let disk = vm.used_disks().find(|disk| disk.capabilities().snapshots.is_by_storage())?;
    Some(format!(
        "libvirt saves the memory only if all disks are qcow2 files, and {disk} is not: take the \
         snapshot without memory",
        disk = disk.name()
    ))
}

/// Checks that a VM with `count` snapshots can get another one.
fn check_can_take_snapshot(vm: &Vm, count: usize) -> Result<()> {
    let name = &vm.spec.name;
    vm.check_unchanged(ExternalEdits::Refuse)?;
    if vm.spec.template {
        fail!(
            Refused,
            "{name} is a template, whose disks cannot change: change a clone, or convert it to a \
             VM first"
        );
    }
    if let Some(disk) =
        vm.used_disks().find(|disk| disk.capabilities().snapshots == SnapshotMethod::None)
    {
        fail!(
            Refused,
            "{} is not a qcow2 file, and its storage takes no snapshots: move it to another storage, \
             or make a backup instead",
            disk.name()
        );
    }
    if vm.used_disks().next().is_none() {
        fail!(Refused, "{name} has no disk that could hold a snapshot");
    }
    if count >= SNAPSHOTS_MAX {
        fail!(
            Refused,
            "{name} has reached the limit of {SNAPSHOTS_MAX} snapshots: remove one first"
        );
    }
    Ok(())
}
