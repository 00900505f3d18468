//! Checks and makes a change to the snapshots of a VM.

use std::fs::File;

use peerage_guest::vm::snapshot::{Snapshot, SnapshotChange};
use peerage_guest::vm::{ByteSize, Consistency, VmDetails, VmErrorKind, VmId};
use peerage_vm::plan::PlanHost as _;
use peerage_vm::snapshot::{record_xml, request_xml, rolled_back_spec};
use peerage_vm::{Result, fail};

use crate::disk_metadata::{DiskEditor, SNAPSHOT_TIMEOUT};
use crate::freeze::while_frozen;
use crate::host::Host;
use crate::snapshots::intent::{self, Action};
use crate::snapshots::list::{SavedVm, list, read_record, read_records};
use crate::state::{FORMAT, LockMode, SNAPSHOT_INTENT};
use crate::state_files::StateFiles;
use crate::storage::{dependents, space};
use crate::vm::Vm;
use crate::vm_lock::lock_vm;
use crate::worker::{Worker, now_ms};

/// What the tables of a snapshot may take.
const OVERHEAD: ByteSize = ByteSize::mib(4);

/// Returns the VM as it is afterwards, or as it would be.
pub(crate) fn change(worker: &Worker, id: &VmId, change: &SnapshotChange) -> Result<VmDetails> {
    let (vm, lock) = lock_vm(worker, id, LockMode::Exclusive)?;
    if read_records(worker, id)?.iter().any(|(_, is_external)| *is_external) {
        fail!(
            Refused,
            "{} has an external snapshot, and mixing the two kinds can destroy a disk: delete it with virsh first",
            vm.spec.name
        );
    }
    let all = list(worker, &vm)?;
    let name = change.name();
    all.check(change)?;
    vm.check_own_disks()?;
    match change.clone() {
        SnapshotChange::Add { description, memory, .. } => {
            let name = name.to_owned();
            let parent = all.current;
            add(
                worker,
                &vm,
                &Snapshot { name, parent, description, memory, time_ms: now_ms(), problem: None },
            )?;
        }
        SnapshotChange::Rollback(_) => return roll_back(worker, &vm, name, lock),
        SnapshotChange::Remove(_) if worker.context.is_dry_run => {}
        SnapshotChange::Remove(_) => {
            intent::record(worker, id, Action::Delete, name)?;
            intent::finish(worker, id)?;
        }
    }
    Vm::load(worker, id)?.details(worker)
}

fn add(worker: &Worker, vm: &Vm, snapshot: &Snapshot) -> Result<()> {
    let spec = vm.used_spec()?;
    let id = &vm.spec.id;
    let name = &snapshot.name;
    let editor = DiskEditor::new(worker, id)?;
    // An undo would delete it.
    for disk in &vm.spec.disks {
        if editor.inspect(disk)?.snapshots.contains(name) {
            fail!(
                Exists,
                "{} already has a snapshot {name}, which libvirt does not know: choose another name",
                disk.name()
            );
        }
    }
    // QEMU chooses the disk that gets the memory.
    let memory =
        vm.live.iter().filter(|_| snapshot.memory).map(|it| it.platform.memory.0).sum::<u64>();
    for dir in spec.disks.iter().filter_map(|it| Some(&it.chain.volume.as_file()?.dir)) {
        space::require(
            dir.storage.as_ref().unwrap_or(&dir.root),
            space::free_bytes(dir)?,
            memory + OVERHEAD.0,
        )?;
    }
    if worker.context.is_dry_run {
        return Ok(());
    }
    intent::record(worker, id, Action::Delete, name)?;
    let take = || {
        editor.snapshot_closed(&spec.disks, name)?;
        if snapshot.memory {
            worker.channel.report("saving the memory; the VM is paused meanwhile");
            worker.libvirt.call_within(SNAPSHOT_TIMEOUT, async |it| {
                it.create_snapshot(id, &request_xml(snapshot)).await
            })?;
        } else {
            if vm.live.is_some()
                && while_frozen(worker, id, &spec.name, || editor.snapshot_open(&spec.disks, name))?
                    == Consistency::Frozen
            {
                worker.channel.report("the file systems were frozen");
            }
            let xml = record_xml(
                snapshot,
                &worker.libvirt.state(id)?.map(|it| it.xml).unwrap_or_default(),
            )?;
            worker.libvirt.call(async |it| it.record_snapshot(id, &xml).await)?;
        }
        let saved = SavedVm {
            format: FORMAT,
            files: StateFiles::read_firmware(&worker.state, &spec)?,
            spec: spec.clone(),
        };
        worker.state.write_json(
            id,
            &SavedVm::extension(&read_record(worker, id, name)?),
            &saved,
        )?;
        worker.state.remove_file(id, SNAPSHOT_INTENT)
    };
    take().map_err(|cause| match intent::finish(worker, id) {
        Ok(()) => cause,
        Err(why) => VmErrorKind::Interrupted.error(format_args!(
            "{cause}; undoing the operation has failed too, and will be retried: {why}"
        )),
    })
}

fn roll_back(worker: &Worker, vm: &Vm, name: &str, lock: File) -> Result<VmDetails> {
    let id = &vm.spec.id;
    vm.check_unchanged(false)?;
    let saved = SavedVm::read(worker, id, name)?.spec;
    let editor = DiskEditor::new(worker, id)?;
    let host = Host::new(worker)?;
    let spec = rolled_back_spec(&vm.spec, &saved)?;
    let limits = host.limits();
    let now = &vm.spec.platform;
    let then = &spec.platform;
    if then.memory > limits.memory.max(now.memory) || then.cores > limits.cores.max(now.cores) {
        fail!(
            Refused,
            "the snapshot has more memory or cores than this node allows: see [vms] in helper.toml"
        );
    }
    for disk in &saved.disks {
        let metadata = editor.inspect(disk)?;
        if let Some(bitmap) = metadata.foreign_bitmaps.first() {
            fail!(
                Refused,
                "{} has the dirty bitmap {bitmap:?} of another program, so QEMU cannot roll it back: remove that with `virsh checkpoint-delete` or `qemu-img bitmap`",
                disk.name()
            );
        }
        if !metadata.snapshots.iter().any(|it| it == name) {
            fail!(
                Refused,
                "{} no longer has the snapshot {name}, so nothing was rolled back",
                disk.name()
            );
        }
    }
    dependents::check_unused(
        worker,
        &Vec::from_iter(saved.disks.iter().map(|it| &it.chain.volume)),
        Some(id),
    )?;
    for nic in spec.nics.iter().filter(|it| !it.is_libvirt_network && !vm.spec.nics.contains(it)) {
        if let Err(why) = host.bridge(&nic.network) {
            return Err(why.kind.error(format_args!(
                "{why}; {} of the snapshot uses it, so make it available before the rollback",
                nic.name()
            )));
        }
    }
    if worker.context.is_dry_run {
        return Ok(spec.to_details());
    }
    for disk in vm.used_disks().filter(|it| saved.disk_at(&it.path()).is_none()) {
        worker.channel.warn(format_args!(
            "{} is not in the snapshot, so it is detached and keeps its data",
            disk.name()
        ));
    }
    intent::record(worker, id, Action::Rollback, name)?;
    intent::finish(worker, id)?;
    // The hook takes the lock at a start.
    drop(lock);
    let started = match read_record(worker, id, name)?.memory {
        true => worker
            .libvirt
            .call_within(SNAPSHOT_TIMEOUT, async |it| it.revert_to_snapshot(id, name).await),
        false if vm.live.is_some() => worker.libvirt.call(async |it| it.start(id).await),
        false => Ok(()),
    };
    started.or_else(|why| {
        fail!(Failed, "the disks of {} were rolled back, but it did not start: {why}", spec.name)
    })?;
    Vm::load(worker, id)?.details(worker)
}
