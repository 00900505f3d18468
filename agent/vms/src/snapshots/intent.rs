//! The write-ahead record of a change to a VM's snapshots, and the steps that finish it. Each step
//! can be repeated, so a recovery runs them all again.

use std::collections::BTreeSet;

use peerage_guest::vm::VmId;
use peerage_vm::format::{FIRST_FORMAT, Stored};
use peerage_vm::snapshot::rolled_back_spec;
use peerage_vm::{Result, fail};
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use super::list::{SavedVm, read_records};
use crate::disk_metadata::DiskEditor;
use crate::error::interrupted;
use crate::state::{Record, SAVED_PREFIX, SNAPSHOT_INTENT, StateDir};
use crate::transaction::settle;
use crate::vm::Vm;
use crate::worker::Worker;

/// What must become of a snapshot. A snapshot that is being taken has the intent `Delete` until it
/// is complete.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Action {
    Delete,
    Rollback,
}

#[derive(Serialize, Deserialize)]
struct Intent {
    action: Action,
    name: String,
}

impl Stored for Intent {
    fn lowest_format(&self) -> u32 {
        FIRST_FORMAT
    }
}

/// Stores an intent for [`finish`]. The caller holds the VM's lock.
pub(crate) fn record(worker: &Worker, id: &VmId, action: Action, name: &str) -> Result<()> {
    let intent = Intent { action, name: name.to_owned() };
    worker.state.write_json(id, SNAPSHOT_INTENT, &intent).map_err(interrupted)
}

/// Returns whether the VM's disks may be from different points in time.
pub(crate) fn is_rolling_back(state: &StateDir, id: &VmId) -> Result<bool> {
    let intent = state.read_json::<Intent>(id, SNAPSHOT_INTENT)?;
    Ok(intent.is_some_and(|intent| intent.action == Action::Rollback))
}

/// Carries out the VM's intent, if it has one. The caller holds the VM's lock.
pub(crate) fn finish(worker: &Worker, id: &VmId) -> Result<()> {
    let Some(Intent { action, name }) = worker.state.read_json(id, SNAPSHOT_INTENT)? else {
        return Ok(());
    };
    if let Err(why) = carry_out(worker, id, action, &name) {
        warn!(vm = %id, snapshot = name, error = %why, "cannot finish the snapshot intent");
        let path = worker.state.path(id, SNAPSHOT_INTENT);
        fail!(
            Interrupted,
            "the work on the snapshot {name} is not complete, and is retried until root deletes \
             {path}: {why}"
        );
    }
    worker.state.remove_file(id, SNAPSHOT_INTENT).map_err(interrupted)?;
    info!(vm = %id, snapshot = name, "snapshot intent finished");
    Ok(())
}

fn carry_out(worker: &Worker, id: &VmId, action: Action, name: &str) -> Result<()> {
    let vm = Vm::load(worker, id)?;
    // The intent's writer may have failed to sync it, and no disk may change before it is durable.
    worker.state.sync()?;
    match action {
        Action::Delete => delete(worker, &vm, name),
        Action::Rollback => roll_back(worker, &vm, name),
    }
}

/// Deletes whatever exists of a snapshot: libvirt's record, the data in the disks, and its
/// [`SavedVm`].
fn delete(worker: &Worker, vm: &Vm, name: &str) -> Result<()> {
    let id = &vm.spec.id;
    info!(vm = %id, snapshot = name, "deleting the snapshot");
    // libvirt goes on saving the memory for a worker that has died.
    if vm.live.is_some() && worker.hypervisor.job_statistics(id)?.is_some() {
        fail!(Busy, "libvirt is still working on the VM");
    }

    let records = read_records(worker, id)?;
    if records.iter().any(|(snapshot, _)| snapshot.name == name) {
        worker.hypervisor.forget_snapshot(id, name)?;
    }
    let editor = DiskEditor::new(worker, id)?;
    for disk in &vm.spec.disks {
        editor.delete_snapshot(disk, name)?;
    }

    // A saved file is named after libvirt's record, which may be gone. So this removes every saved
    // file that belongs to none of the remaining snapshots.
    let mut kept_extensions = BTreeSet::new();
    for (snapshot, _) in &records {
        if snapshot.name != name {
            kept_extensions.insert(SavedVm::extension(snapshot));
        }
    }
    worker.state.remove_files(id, |extension| {
        extension.starts_with(SAVED_PREFIX) && !kept_extensions.contains(extension)
    })
}

/// Leaves the VM stopped, with the disks, the firmware state and the hardware of the snapshot.
fn roll_back(worker: &Worker, vm: &Vm, name: &str) -> Result<()> {
    let id = &vm.spec.id;
    info!(vm = %id, snapshot = name, "rolling back to the snapshot");
    let saved = SavedVm::read(worker, id, name)?;
    let spec = rolled_back_spec(&vm.spec, &saved.spec)?;
    if vm.live.is_some() {
        // libvirtd 11.3 dies if a console that was open during a revert gets input. So take the
        // console from its user, and close it by disconnecting. This is only a precaution, whose
        // failure must not block the rollback.
        if let Err(error) = worker.hypervisor.take_console(id) {
            warn!(vm = %id, %error, "cannot take the console");
        }
        worker.hypervisor.disconnect();
        worker.hypervisor.destroy(id)?;
    }

    let editor = DiskEditor::new(worker, id)?;
    for disk in &saved.spec.disks {
        editor.apply_snapshot(disk, name)?;
    }
    saved.files.replace_firmware(worker, &spec)?;
    info!(vm = %id, snapshot = name, "disks and firmware rolled back");

    // Commit the snapshot's hardware as a transaction, for which `settle` defines the domain.
    if let Some(record) = worker.state.read(id)? {
        let committed = Record::committed(record.qemu_user, Some(vm.spec.clone()), spec);
        worker.state.write(id, &committed)?;
    }
    settle(worker, id)?;

    let xml = worker.hypervisor.snapshot_xml(id, name)?;
    // Recording the snapshot again only moves the VM's place in the tree of snapshots. A failure
    // must not keep the VM from starting.
    if let Err(why) = worker.hypervisor.record_snapshot(id, &xml) {
        worker.channel.warn_of_error(id, &why);
    }
    Ok(())
}
