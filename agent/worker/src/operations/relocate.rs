//! Makes a stopped VM follow its storage to a new directory, to which root has copied or moved the
//! files. No file is copied or deleted here.
//!
//! # What a crash leaves
//!
//! 1. The domain is defined with the new paths. From here on the VM can only write to the new files.
//!    Other operations refuse it, because its disks differ from its spec.
//! 2. The records of its snapshots get the new paths, one by one.
//! 3. A transaction stores the new spec.
//!
//! Until step 3 the VM is reported as being at the old path, and the same request completes the
//! move. A rollback would lose what the guest has written since step 1, so there is none.

use peerage_guest::vm::{RelocationStep, VmDetails, VmId};
use peerage_vm::plan::Plan;
use peerage_vm::relocation::{FileRole, Relocation};
use peerage_vm::spec::{Disk, StorageDir, VmSpec};
use peerage_vm::{Result, fail};
use tracing::info;

use crate::host::Host;
use crate::lease::checks::check_spec;
use crate::ownership::check_may_delete;
use crate::records::snapshot_records::{SavedVm, libvirt_snapshots};
use crate::state::LockMode;
use crate::storage::{copies, dependents, direct_io, locations, volumes};
use crate::transaction::{Transaction, define};
use crate::vm::ExternalEdits;
use crate::vm_lock::lock_vm;
use crate::worker::Worker;

/// Carries out `step` for the directory that the storage has in the worker's context.
pub(crate) fn relocate(
    worker: &Worker,
    id: &VmId,
    storage_id: &str,
    step: RelocationStep,
) -> Result<VmDetails> {
    let (mut vm, _lock) = lock_vm(worker, id, LockMode::Exclusive)?;
    let storage = locations::find_any(worker, storage_id)?;
    let dir = locations::root_dir(worker, storage)?;
    let mut relocation = Relocation::new(&vm.spec, &dir);
    check_spec(&worker.state, Some(&vm.spec), &relocation.spec, None)?;
    if vm.live.is_some() {
        fail!(Refused, "the VM is running: stop it before you copy its disks");
    }

    // If the domain already has a new path, an earlier request was interrupted after step 1.
    let sources = vm.defined.as_ref().map(|domain| domain.sources.clone()).unwrap_or_default();
    let continues_earlier_move =
        relocation.files.iter().any(|file| sources.contains(&file.new.path()));
    if continues_earlier_move {
        vm.spec = relocation.spec.clone();
    }
    vm.check_unchanged(ExternalEdits::Refuse)?;

    // A share is mounted at its new path only once the setting has changed.
    if storage.is_share() && step != RelocationStep::Switch {
        return Ok(relocation.spec.to_details());
    }
    for file in &relocation.files {
        let is_switched = file.role == FileRole::Disk && sources.contains(&file.new.path());
        if !is_switched {
            copies::check_current(worker, file, step)?;
        }
    }
    for disk in &mut relocation.spec.disks {
        if disk.chain.volume.storage() == Some(storage_id) {
            check_disk(worker, &vm.spec, disk)?;
            disk.is_direct &= direct_io::is_safe(worker, &disk.chain);
        }
    }

    if step == RelocationStep::Switch && !worker.context.is_dry_run {
        switch(worker, &relocation, &dir)?;
    }
    Ok(relocation.spec.to_details())
}

/// Checks that the VM can start from a disk at its new path, and that no other VM has that file.
fn check_disk(worker: &Worker, spec: &VmSpec, disk: &Disk) -> Result<()> {
    let volume = &disk.chain.volume;
    let path = volume.path();
    if volumes::observed_size(worker, &disk.chain)? < disk.chain.size {
        fail!(Refused, "{path} is smaller than the VM's disk: copy the current file there");
    }
    let driver = worker.driver(volume);
    driver.check_locks()?;
    // The linked clones of a template keep its disks open.
    if !spec.template && driver.is_in_use()? {
        fail!(Refused, "{path} is open in another process, perhaps on another host: stop that");
    }
    dependents::check_other_records(&worker.state, &[volume], Some(&spec.id))?;
    check_may_delete(worker, &spec.id, disk)
}

fn switch(worker: &Worker, relocation: &Relocation, dir: &StorageDir) -> Result<()> {
    let spec = &relocation.spec;
    let qemu_user = Host::new(worker)?.capabilities.qemu_user;
    worker.channel.check_cancelled()?;
    info!(vm = %spec.id, path = dir.root, "switching to the new path of the storage");
    define(worker, spec)?;
    relocate_snapshots(worker, relocation, dir)?;

    // A transaction deletes the volumes that only one of its two specs has. The new files may be
    // the only ones, and the old paths may lead to the same files, so it gets the new spec twice.
    let plan = Plan { spec: spec.clone(), fills: Vec::new(), warnings: Vec::new() };
    Transaction::begin(worker, Some(spec), plan, qemu_user)?.run(|_| Ok(()))?;
    Ok(())
}

/// Rewrites the hardware that is saved with each snapshot, to which a rollback returns.
fn relocate_snapshots(worker: &Worker, relocation: &Relocation, dir: &StorageDir) -> Result<()> {
    let id = &relocation.spec.id;
    let current = worker.hypervisor.current_snapshot(id)?;
    for entry in libvirt_snapshots(worker, id)? {
        let extension = SavedVm::extension(&entry.snapshot);
        let mut saved: Option<SavedVm> = worker.state.read_json(id, &extension)?;
        let mut xml =
            relocation.rewrite_xml(&worker.hypervisor.snapshot_xml(id, &entry.snapshot.name)?);
        if let Some(saved) = &mut saved {
            // The snapshot may have another CD.
            let of_snapshot = Relocation::new(&saved.spec, dir);
            xml = of_snapshot.rewrite_xml(&xml);
            saved.spec = of_snapshot.spec;
            for disk in &mut saved.spec.disks {
                let moved = relocation.spec.disk_on(&disk.volume_id());
                disk.is_direct &= moved.is_none_or(|moved| moved.is_direct);
            }
        }

        worker.hypervisor.record_snapshot(id, &xml)?;
        // Recording a snapshot has made it the current one.
        if let Some(name) = &current {
            worker.hypervisor.record_snapshot(id, &worker.hypervisor.snapshot_xml(id, name)?)?;
        }
        if let Some(saved) = &saved {
            worker.state.write_json(id, &extension, saved)?;
        }
    }
    Ok(())
}
