//! Deletes a snapshot, or rolls back to one, in a way that survives a crash.
//!
//! An operation first writes an *intent* with [`begin`]: a file in the state directory that names
//! the snapshot and the action. [`finish`] carries the intent out, and removes the file. Each step
//! can be repeated, so a recovery simply calls [`finish`] again.
//!
//! A snapshot has three parts: the data in each disk, libvirt's record of it, and a [`SavedVm`]
//! file with the VM's hardware description (its *spec*) and its firmware state.

use std::collections::BTreeSet;

use peerage_engines::RunState;
use peerage_guest::vm::VmId;
use peerage_vm::snapshot::rolled_back_spec;
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};
use tracing::{info, warn};

use super::later::check_none_added;
use crate::error::interrupted;
use crate::ownership::{check_may_use, rbd_clients};
use crate::records::snapshot_records::{
    Action, Intent, LibvirtSnapshot, SavedVm, libvirt_snapshots,
};
use crate::state::{Record, SAVED_PREFIX, SNAPSHOT_INTENT};
use crate::storage::disk_metadata::DiskEditor;
use crate::transaction::settle;
use crate::vm::Vm;
use crate::worker::Worker;

/// Stores an intent for [`finish`]. The caller holds the VM's lock.
pub(crate) fn begin(worker: &Worker, id: &VmId, intent: &Intent) -> Result<()> {
    worker.state.write_json(id, SNAPSHOT_INTENT, intent).map_err(interrupted)
}

/// Carries out the VM's intent, if it has one. The caller holds the VM's lock.
pub(crate) fn finish(worker: &Worker, id: &VmId) -> Result<()> {
    let Some(intent) = worker.state.read_json::<Intent>(id, SNAPSHOT_INTENT)? else {
        return Ok(());
    };
    let name = &intent.name;
    if let Err(why) = carry_out(worker, id, &intent) {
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

fn carry_out(worker: &Worker, id: &VmId, intent: &Intent) -> Result<()> {
    let vm = Vm::load(worker, id)?;
    check_may_use(worker, id, &vm.spec.disks)?;
    if intent.must_resume {
        resume(worker, id)?;
    }
    // The intent's writer may have failed to sync it, and no disk may change before it is durable.
    worker.state.sync()?;
    match intent.action {
        Action::Delete => delete(worker, &vm, &intent.name),
        Action::Rollback => roll_back(worker, &vm, intent),
    }
}

/// Resumes a guest that was paused for a snapshot, and notes that in the intent, so that a retry does
/// not undo a user's pause.
pub(crate) fn resume(worker: &Worker, id: &VmId) -> Result<()> {
    // After its restart, libvirt may no longer know why a guest is paused.
    let state = worker.hypervisor.run_state(id)?;
    if matches!(state, RunState::PausedByUser | RunState::PausedByMigration) {
        worker.hypervisor.migration().resume(id)?;
    }
    match worker.state.read_json::<Intent>(id, SNAPSHOT_INTENT)? {
        Some(intent) => begin(worker, id, &Intent { must_resume: false, ..intent }),
        None => Ok(()),
    }
}

/// Deletes those of a snapshot's three parts that exist.
fn delete(worker: &Worker, vm: &Vm, name: &str) -> Result<()> {
    let id = &vm.spec.id;
    info!(vm = %id, snapshot = name, "deleting the snapshot");
    // If a worker has died while taking this snapshot, libvirt may still be saving the memory.
    if vm.live.is_some() && worker.hypervisor.job_statistics(id)?.is_some() {
        fail!(Busy, "libvirt is still working on the VM");
    }

    let entries = libvirt_snapshots(worker, id)?;
    if entries.iter().any(|entry| entry.snapshot.name == name) {
        worker.hypervisor.forget_snapshot(id, name)?;
    }
    let editor = DiskEditor::new(worker, id)?;
    for disk in &vm.spec.disks {
        editor.delete_snapshot(disk, name)?;
    }

    remove_saved_vm(worker, id, name, &entries)
}

/// Removes the [`SavedVm`] file of the snapshot `name`. `entries` are the snapshots in libvirt.
///
/// The file's name includes the snapshot's time, which libvirt has forgotten if this is a retry.
/// So this removes every such file that belongs to none of the other snapshots.
fn remove_saved_vm(
    worker: &Worker,
    id: &VmId,
    name: &str,
    entries: &[LibvirtSnapshot],
) -> Result<()> {
    let mut kept_extensions = BTreeSet::new();
    for LibvirtSnapshot { snapshot, .. } in entries {
        if snapshot.name != name {
            kept_extensions.insert(SavedVm::extension(snapshot));
        }
    }
    worker.state.remove_files(id, |extension| {
        extension.starts_with(SAVED_PREFIX) && !kept_extensions.contains(extension)
    })
}

/// Leaves the VM stopped, with the disks, the firmware state and the hardware of the snapshot.
fn roll_back(worker: &Worker, vm: &Vm, intent: &Intent) -> Result<()> {
    let id = &vm.spec.id;
    let name = intent.name.as_str();
    info!(vm = %id, snapshot = name, "rolling back to the snapshot");
    let saved = SavedVm::read(worker, id, name)?;
    let mut new_spec = rolled_back_spec(&vm.spec, &saved.spec)?;
    new_spec.platform.renew_generation_id(rand::random());
    if vm.live.is_some() {
        power_off(worker, id)?;
    }
    rbd_clients::release_killed(worker, id, &Vec::from_iter(&saved.spec.disks))?;
    for later in &intent.discard {
        delete(worker, &Vm::load(worker, id)?, later)?;
    }

    let editor = DiskEditor::new(worker, id)?;
    for disk in &saved.spec.disks {
        // The storage's rollback destroys the snapshots of other programs.
        check_none_added(worker, disk, name, &intent.foreign)?;
        editor.apply_snapshot(disk, name)?;
    }
    saved.files.replace_firmware(worker, &new_spec)?;
    info!(vm = %id, snapshot = name, "disks and firmware rolled back");

    replace_spec(worker, &vm.spec, new_spec)?;
    mark_as_current(worker, id, name)
}

/// Defines a VM again after libvirt has resumed a snapshot's memory, which also brings back the
/// definition of that time, with its notes. The caller holds the VM's lock.
pub(crate) fn restore_definition(worker: &Worker, vm: &Vm) -> Result<()> {
    let Some(stored) = worker.state.read_spec(&vm.spec.id)? else { return Ok(()) };
    // libvirt has made up a generation ID, and the guest must not see another at its next start.
    let mut new = stored.clone();
    let generation_id = &mut new.platform.settings.generation_id;
    if let Some(live) = &vm.live
        && live.platform.settings.generation_id.is_some()
        && generation_id.is_some()
    {
        generation_id.clone_from(&live.platform.settings.generation_id);
    }
    replace_spec(worker, &stored, new)
}

/// Closes the VM's serial console, and stops the VM without a shutdown.
fn power_off(worker: &Worker, id: &VmId) -> Result<()> {
    // libvirtd 11.3 crashes if a console that was open during a revert gets input. Taking the
    // console over ends its user's session, and disconnecting from libvirt then ends ours. This is
    // only a precaution, whose failure must not block the rollback.
    if let Err(error) = worker.hypervisor.take_console(id) {
        warn!(vm = %id, %error, "cannot take the console");
    }
    worker.hypervisor.disconnect();
    worker.hypervisor.destroy(id)
}

/// Stores `new` as the VM's spec, and updates libvirt's definition to match.
///
/// The disks are already rolled back, so there is no way back to `old`. The transaction is
/// therefore written as committed, and [`settle`] completes it.
fn replace_spec(worker: &Worker, old: &VmSpec, new: VmSpec) -> Result<()> {
    let id = &old.id;
    // The VM's record always exists here. It is read only to carry `qemu_user` over.
    if let Some(Record { qemu_user, .. }) = worker.state.read(id)? {
        worker.state.write(id, &Record::committed(qemu_user, Some(old.clone()), new))?;
    }
    settle(worker, id)
}

/// Makes a snapshot libvirt's current one, which becomes the parent of the next snapshot.
fn mark_as_current(worker: &Worker, id: &VmId, name: &str) -> Result<()> {
    // `record_snapshot` also makes its snapshot current, so it is given the unchanged XML.
    let xml = worker.hypervisor.snapshot_xml(id, name)?;
    // A failure is only a warning. An error would leave the intent in place, which would keep the
    // VM from starting.
    if let Err(why) = worker.hypervisor.record_snapshot(id, &xml) {
        worker.channel.warn_of_error(id, &why);
    }
    Ok(())
}
