//! Checks and makes a change to the snapshots of a VM.
//!
//! [`crate::snapshots`] describes the steps, and what a crash at each of them leaves. An
//! *intent* is a file that records, for a recovery, which snapshot to delete or to roll back to.
//! `intent::begin` only writes that file, and `intent::finish` does the deletion or the rollback.

use std::fs::File;

use peerage_engines::RunState;
use peerage_guest::vm::snapshot::{Snapshot, SnapshotChange};
use peerage_guest::vm::{ByteSize, Consistency, VmDetails, VmId};
use peerage_vm::plan::PlanHost as _;
use peerage_vm::snapshot::{
    parse_snapshot, record_xml, request_xml, rolled_back_spec, running_hardware,
};
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};
use tracing::{info, warn};

use crate::error::{interrupted, undo_failed};
use crate::host::Host;
use crate::lease::checks::check_spec;
use crate::ownership::{publish, publish_or_warn, rbd_clients};
use crate::records::snapshot_records::{Action, Intent, SavedVm, libvirt_snapshots, read_snapshot};
use crate::records::state_files::StateFiles;
use crate::running::freeze::while_frozen;
use crate::snapshots::list::list;
use crate::snapshots::{intent, later};
use crate::state::{LockMode, SNAPSHOT_INTENT};
use crate::storage::disk_metadata::DiskEditor;
use crate::storage::{dependents, snapshots, space};
use crate::vm::{ExternalEdits, Vm};
use crate::vm_lock::lock_vm;
use crate::worker::{Worker, now_ms};

/// The space that the qcow2 tables of a snapshot may take.
const OVERHEAD: ByteSize = ByteSize::mib(4);

/// Takes, removes or rolls back to a snapshot. Returns the VM as it is afterwards. A dry run only
/// makes the checks.
pub(crate) fn change(worker: &Worker, id: &VmId, change: &SnapshotChange) -> Result<VmDetails> {
    let (vm, lock) = lock_vm(worker, id, LockMode::Exclusive)?;
    if libvirt_snapshots(worker, id)?.iter().any(|entry| entry.is_external) {
        fail!(
            Refused,
            "{} has an external snapshot, and mixing the two kinds can destroy a disk: delete it \
             with virsh first",
            vm.spec.name
        );
    }
    let snapshots = list(worker, &vm)?;
    let name = change.name();
    snapshots.check(change)?;
    vm.check_own_disks()?;

    match change.clone() {
        SnapshotChange::Add { description, memory, .. } => {
            let snapshot = Snapshot {
                name: name.to_owned(),
                parent: snapshots.current,
                description,
                memory,
                time_ms: now_ms(),
                problem: None,
            };
            add(worker, &vm, &snapshot)?;
        }
        SnapshotChange::Rollback(_) => return roll_back(worker, &vm, name, &[], lock),
        SnapshotChange::DestructiveRollback(_, discard) => {
            return roll_back(worker, &vm, name, &discard, lock);
        }
        SnapshotChange::Remove(_) => remove(worker, &vm.spec, name)?,
    }
    Vm::load(worker, id)?.details(worker)
}

fn remove(worker: &Worker, spec: &VmSpec, name: &str) -> Result<()> {
    let id = &spec.id;
    for disk in &spec.disks {
        let on_disk = snapshots::list(worker, disk)?;
        snapshots::check_deletable(disk, on_disk.iter().filter(|other| other.name == name))?;
    }
    if worker.context.is_dry_run {
        return Ok(());
    }
    intent::begin(worker, id, &Intent::new(Action::Delete, name))?;
    // A full storage must not keep a snapshot from being removed.
    publish_or_warn(worker, spec);
    intent::finish(worker, id)?;
    publish_or_warn(worker, spec);
    Ok(())
}

fn add(worker: &Worker, vm: &Vm, snapshot: &Snapshot) -> Result<()> {
    let runs_with_devices = vm.live.as_ref().is_some_and(|live| !live.devices.is_empty());
    if snapshot.memory && (runs_with_devices || !vm.spec.devices.is_empty()) {
        fail!(
            Refused,
            "{} has a device of its host, whose state cannot be saved: take the snapshot without \
             the memory",
            vm.spec.name
        );
    }
    let mut spec = vm.used_spec(worker)?;
    if snapshot.memory
        && let Some(live) = &vm.live
    {
        // A rollback resumes the running hardware, even with a port whose removal is pending.
        spec.platform.settings.spice_port = live.platform.settings.spice_port;
    }
    let id = &vm.spec.id;
    let name = &snapshot.name;
    let editor = DiskEditor::new(worker, id)?;
    check_name_is_free(&editor, &vm.spec, name)?;
    check_space(worker, vm, &spec, snapshot)?;
    if worker.context.is_dry_run {
        return Ok(());
    }

    // The deletion is recorded in advance, so that a crash leaves no partial snapshot behind.
    // `take_and_commit` withdraws this intent once the snapshot is complete.
    intent::begin(worker, id, &Intent::new(Action::Delete, name))?;
    if let Err(cause) = take_and_commit(worker, vm, &spec, &editor, snapshot) {
        warn!(vm = %id, snapshot = name, error = %cause, "snapshot failed");
        let deletion = intent::finish(worker, id);
        publish_or_warn(worker, &vm.spec);
        deletion.map_err(|why| undo_failed(&cause, &why))?;
        return Err(cause);
    }
    Ok(())
}

/// Checks that no disk has a snapshot of this name, which undoing a failed attempt would delete.
fn check_name_is_free(editor: &DiskEditor<'_>, spec: &VmSpec, name: &str) -> Result<()> {
    for disk in &spec.disks {
        if editor.snapshot_names(disk)?.iter().any(|snapshot| snapshot == name) {
            fail!(
                Exists,
                "{} already has a snapshot {name}, which libvirt does not know: choose another \
                 name",
                disk.name()
            );
        }
    }
    Ok(())
}

/// Checks the free space. QEMU chooses the disk that gets the memory, so every disk's storage needs
/// room for the memory.
fn check_space(worker: &Worker, vm: &Vm, spec: &VmSpec, snapshot: &Snapshot) -> Result<()> {
    let memory_bytes = match &vm.live {
        Some(live) if snapshot.memory => live.platform.memory.0,
        _ => 0,
    };
    for disk in &spec.disks {
        let volume = &disk.chain.volume;
        let free = worker.driver(volume).free_bytes()?;
        space::require(volume.storage_label(), free, memory_bytes + OVERHEAD.0)?;
    }
    Ok(())
}

/// Takes a snapshot of the disks in `spec`, and commits it by removing the intent.
fn take_and_commit(
    worker: &Worker,
    vm: &Vm,
    spec: &VmSpec,
    editor: &DiskEditor<'_>,
    snapshot: &Snapshot,
) -> Result<()> {
    let id = &vm.spec.id;
    let name = &snapshot.name;
    info!(vm = %id, snapshot = name, "taking the snapshot");
    // The owner record has the intent too, for a host that takes the VM over.
    publish(worker, &vm.spec)?;
    // The disks that QEMU does not have open come first. With memory, libvirt then does the rest.
    // Without it, peerage takes the snapshot of the open disks, and only registers it with libvirt.
    editor.snapshot_closed(&spec.disks, name)?;
    if snapshot.memory {
        worker.channel.report("saving the memory; the VM is paused meanwhile");
        worker.hypervisor.create_snapshot(id, &request_xml(snapshot))?;
    } else {
        if vm.live.is_some() {
            snapshot_open_disks(worker, spec, editor, name)?;
        }
        let definition = worker.hypervisor.state(id)?.map(|state| state.xml).unwrap_or_default();
        let xml = record_xml(snapshot, &definition)?;
        worker.hypervisor.record_snapshot(id, &xml)?;
    }

    info!(vm = %id, snapshot = name, "snapshot recorded in the disks and in libvirt");

    save_spec_and_firmware(worker, spec, name)?;
    worker.state.remove_file(id, SNAPSHOT_INTENT)?;
    if let Err(error) = publish(worker, &vm.spec) {
        // A takeover would still delete the snapshot.
        intent::begin(worker, id, &Intent::new(Action::Delete, name))?;
        return Err(error);
    }
    info!(vm = %id, snapshot = name, "snapshot committed");
    Ok(())
}

/// Stores the parts of a snapshot that are not in the disks.
fn save_spec_and_firmware(worker: &Worker, spec: &VmSpec, name: &str) -> Result<()> {
    let id = &spec.id;
    let files = StateFiles::read_firmware(worker, spec)?;
    let xml = worker.hypervisor.snapshot_xml(id, name)?;
    let saved = SavedVm { files, spec: spec.clone(), running: running_hardware(&xml, spec)? };
    let (listed, _is_external) = parse_snapshot(&xml)?;
    worker.state.write_json(id, &SavedVm::extension(&listed), &saved)
}

/// Takes a snapshot of the disks that QEMU has open, with the guest frozen if that is possible.
fn snapshot_open_disks(
    worker: &Worker,
    spec: &VmSpec,
    editor: &DiskEditor<'_>,
    name: &str,
) -> Result<()> {
    let consistency = while_frozen(worker, &spec.id, editor.domain_name(), || {
        snapshot_at_one_instant(worker, spec, editor, name)
    })?;
    if consistency == Consistency::Frozen {
        worker.channel.report("the file systems were frozen");
    }
    Ok(())
}

/// Takes a snapshot of the open disks, and pauses the guest if that takes several steps.
fn snapshot_at_one_instant(
    worker: &Worker,
    spec: &VmSpec,
    editor: &DiskEditor<'_>,
    name: &str,
) -> Result<()> {
    let id = &spec.id;
    if !editor.needs_pause(&spec.disks) || worker.hypervisor.run_state(id)? != RunState::Running {
        return editor.snapshot_open(&spec.disks, name);
    }

    intent::begin(worker, id, &Intent { must_resume: true, ..Intent::new(Action::Delete, name) })?;
    let paused = worker.hypervisor.live_changes().pause(id);
    let taken = paused.and_then(|()| editor.snapshot_open(&spec.disks, name));
    // The guest must run again before it can be thawed, whatever has failed.
    let resumed = intent::resume(worker, id);
    taken.and(resumed)
}

/// Rolls a VM back. Starts it afterwards if it was running, or if the snapshot has its memory.
/// `confirmed` has the later snapshots that the user is willing to lose.
fn roll_back(
    worker: &Worker,
    vm: &Vm,
    name: &str,
    confirmed: &[String],
    lock: File,
) -> Result<VmDetails> {
    let id = &vm.spec.id;
    vm.check_unchanged(ExternalEdits::Refuse)?;
    let snapshot_spec = SavedVm::read(worker, id, name)?.spec;
    let editor = DiskEditor::new(worker, id)?;
    let host = Host::new(worker)?;
    let new_spec = rolled_back_spec(&vm.spec, &snapshot_spec)?;

    // A recorded rollback cannot be undone, so everything is checked first.
    check_limits(&host, &vm.spec, &new_spec)?;
    check_spec(&worker.state, Some(&vm.spec), &new_spec, None)?;
    check_spice_port(worker, &vm.spec, &snapshot_spec, name)?;
    check_disks(&editor, &snapshot_spec, name)?;
    for disk in snapshot_spec.disks.iter().filter(|disk| !editor.is_open(disk)) {
        rbd_clients::release_killed(worker, id, &[disk])?;
        rbd_clients::check_unwatched(disk)?;
    }
    let destroyed = later::check_confirmed(worker, &snapshot_spec.disks, name, confirmed)?;
    let volumes: Vec<_> = snapshot_spec.disks.iter().map(|disk| &disk.chain.volume).collect();
    dependents::check_unused(worker, &volumes, Some(id))?;
    check_bridges(&host, &vm.spec, &new_spec)?;
    if worker.context.is_dry_run {
        return Ok(new_spec.to_details());
    }

    warn_of_omissions(worker, vm, &snapshot_spec, &new_spec);
    begin_rollback(worker, &vm.spec, name, destroyed)?;
    intent::finish(worker, id)?;
    publish_or_warn(worker, &new_spec);

    // libvirt runs peerage's hook at a start, and the hook fails unless it gets the VM's lock.
    drop(lock);
    let mut snapshot = read_snapshot(worker, id, name)?;
    // cloud-init applies the current login only at a boot.
    if snapshot.memory && new_spec.revokes_login_of(&snapshot_spec) {
        snapshot.memory = false;
        worker.channel.warn(
            "the snapshot's memory is not loaded, because it admits a key or a password that was \
             revoked since",
        );
    }
    if let Err(why) = start_after_rollback(worker, vm, name, &snapshot) {
        fail!(
            Failed,
            "the disks of {} were rolled back, but it did not start: {why}",
            new_spec.name
        );
    }
    if snapshot.memory {
        let (resumed, _lock) = lock_vm(worker, id, LockMode::Exclusive)?;
        intent::restore_definition(worker, &resumed)?;
    }
    Vm::load(worker, id)?.details(worker)
}

/// Checks that the snapshot's memory, which libvirt resumes with the definition of that time, opens
/// no other SPICE port.
fn check_spice_port(worker: &Worker, current: &VmSpec, saved: &VmSpec, name: &str) -> Result<()> {
    let old_port = saved.platform.settings.spice_port;
    let opens_port = old_port.is_some() && old_port != current.platform.settings.spice_port;
    if opens_port && read_snapshot(worker, &current.id, name)?.memory {
        fail!(
            Refused,
            "the snapshot {name} would open a SPICE port that the VM no longer has: as root, add \
             that port with `virsh edit`, and run `peerage guest adopt`"
        );
    }
    Ok(())
}

/// Warns of the disks and the devices that the VM loses in a rollback.
fn warn_of_omissions(worker: &Worker, vm: &Vm, saved: &VmSpec, rolled_back: &VmSpec) {
    for disk in vm.used_disks().filter(|disk| saved.disk_on(&disk.volume_id()).is_none()) {
        worker.channel.warn(format_args!(
            "{} is not in the snapshot, so it is detached and keeps its data",
            disk.name()
        ));
    }
    for device in vm.spec.devices.iter().chain(&saved.devices) {
        if rolled_back.device(&device.name).is_none() {
            worker.channel.warn(format_args!(
                "the VM is rolled back without the device {0}: add it with `peerage guest set \
                 --add-device {0}`",
                device.name
            ));
        }
    }
}

/// Records the intent of a rollback that destroys the later snapshots in `destroyed`.
fn begin_rollback(
    worker: &Worker,
    spec: &VmSpec,
    name: &str,
    destroyed: Vec<String>,
) -> Result<()> {
    let id = &spec.id;
    for later in &destroyed {
        worker.channel.report(format_args!("the later snapshot {later} is destroyed"));
    }
    let registered = libvirt_snapshots(worker, id)?;
    // `discard` gets the snapshots that libvirt knows, and `foreign` the others.
    let (discard, foreign) = destroyed
        .into_iter()
        .partition(|later| registered.iter().any(|entry| entry.snapshot.name == *later));
    intent::begin(worker, id, &Intent { discard, foreign, ..Intent::new(Action::Rollback, name) })?;

    // The owner record shows a takeover whether the disks may be from different times.
    if let Err(error) = publish(worker, spec) {
        warn!(vm = %id, snapshot = name, %error, "withdrawing the rollback");
        worker.state.remove_file(id, SNAPSHOT_INTENT).map_err(interrupted)?;
        publish_or_warn(worker, spec);
        return Err(error);
    }
    Ok(())
}

/// Resumes the VM from the snapshot's memory, or else boots it if it was running before.
fn start_after_rollback(worker: &Worker, vm: &Vm, name: &str, snapshot: &Snapshot) -> Result<()> {
    let was_running = vm.live.is_some();
    if snapshot.memory {
        worker.hypervisor.revert_to_snapshot(&vm.spec.id, name)
    } else if was_running {
        worker.hypervisor.start(&vm.spec.id)
    } else {
        Ok(())
    }
}

/// Checks the memory and the cores against the node's limits. The VM may keep what it has now.
fn check_limits(host: &Host<'_>, current: &VmSpec, rolled_back: &VmSpec) -> Result<()> {
    let limits = host.limits();
    let max_memory = limits.memory.max(current.platform.memory);
    let max_cores = limits.cores.max(current.platform.cores);
    if rolled_back.platform.memory > max_memory || rolled_back.platform.cores > max_cores {
        fail!(
            Refused,
            "the snapshot has more memory or cores than this node allows: see [vms] in helper.toml"
        );
    }
    Ok(())
}

/// Checks that each disk of `saved` can be rolled back to the snapshot `name`.
fn check_disks(editor: &DiskEditor<'_>, saved: &VmSpec, name: &str) -> Result<()> {
    for disk in &saved.disks {
        let is_in_image = !disk.capabilities().snapshots.is_by_storage();
        if is_in_image && let Some(bitmap) = editor.inspect(disk)?.foreign_bitmaps.first() {
            fail!(
                Refused,
                "{} has the dirty bitmap {bitmap:?} of another program, so QEMU cannot roll it \
                 back: remove that with `virsh checkpoint-delete` or `qemu-img bitmap`",
                disk.name()
            );
        }
        if !editor.snapshot_names(disk)?.iter().any(|snapshot| snapshot == name) {
            fail!(
                Refused,
                "{} no longer has the snapshot {name}, so nothing was rolled back",
                disk.name()
            );
        }
    }
    Ok(())
}

/// Checks the bridges of the network cards that the rollback adds or changes.
fn check_bridges(host: &Host<'_>, current: &VmSpec, rolled_back: &VmSpec) -> Result<()> {
    for nic in &rolled_back.nics {
        if nic.is_libvirt_network || current.nics.contains(nic) {
            continue;
        }
        if let Err(why) = host.bridge(&nic.network) {
            return Err(why.kind.error(format_args!(
                "{why}; {} of the snapshot uses it: add it again with `peerage network add`, roll \
                 back, and then give the card another network with `peerage guest set`",
                nic.name()
            )));
        }
    }
    Ok(())
}
