//! Removes a VM with its own disks.
//!
//! A VM's *record* is the file that holds its *spec*, peerage's description of it. A removal takes
//! effect when it marks the record as removed. [`settle`] then deletes the VM, and a recovery calls
//! it again after a crash.

use std::collections::BTreeSet;

use peerage_guest::vm::{VmDetails, VmId};
use peerage_vm::spec::{Disk, StorageDir, VmSpec, Volume};
use peerage_vm::{Result, fail};
use tracing::info;

use crate::error::interrupted;
use crate::lease;
use crate::new_guest::Disks;
use crate::ownership::{self, rbd_clients};
use crate::state::{LockMode, Record, SEED, TOMBSTONE};
use crate::storage::{dependents, snapshots};
use crate::transaction::settle;
use crate::vm::Vm;
use crate::vm_lock::lock_definition;
use crate::worker::Worker;

/// Removes a stopped VM. `confirmation` must be the VM's name.
pub(crate) fn remove(
    worker: &Worker,
    id: &VmId,
    confirmation: &str,
    disks: Disks,
) -> Result<VmDetails> {
    let (vm, _lock) = lock_definition(worker, id, LockMode::Exclusive)?;
    check_removable(&vm, confirmation)?;

    // Everything in this spec will be deleted, so disks that are to be kept are taken out of it.
    let mut to_delete = vm.spec.clone();
    match disks {
        Disks::Keep => to_delete.disks.clear(),
        Disks::Delete => vm.check_own_disks()?,
    }
    let deleted: Vec<&Disk> = to_delete.disks.iter().collect();
    check_deletable(worker, id, &deleted)?;
    if to_delete.cloud_init.is_some() {
        check_seed_unused(worker, id)?;
    }
    if worker.context.is_dry_run {
        return Ok(to_delete.to_details());
    }

    worker.channel.check_cancelled()?;
    match lease::withdraw(&worker.state, &vm.spec) {
        // The storage may be gone, or the VM another host's. The supervisor sees the tombstone.
        Err(why) if disks == Disks::Keep => worker.channel.warn_of_error(id, &why),
        result => result?,
    }
    commit_and_delete(worker, id, &to_delete)?;
    if disks == Disks::Keep {
        report_kept_volumes(worker, &vm);
    }
    Ok(to_delete.to_details())
}

fn check_removable(vm: &Vm, confirmation: &str) -> Result<()> {
    let name = &vm.spec.name;
    if confirmation != name {
        fail!(Invalid, "the VM is named {name}, not {confirmation:?}, so it was not removed");
    }
    if vm.spec.protection {
        fail!(Refused, "{name} is protected: turn its protection off first");
    }
    if vm.live.is_some() {
        fail!(Refused, "{name} is running: stop it before you remove it");
    }
    Ok(())
}

fn commit_and_delete(worker: &Worker, id: &VmId, to_delete: &VmSpec) -> Result<()> {
    let name = &to_delete.name;
    // A recovery reports each VM with a tombstone to the agent as removed. It ignores the
    // tombstone while the record has a spec, so a crash between these two writes is harmless.
    worker.state.write_file(id, TOMBSTONE, &[])?;
    worker.state.write(id, &Record::removed(to_delete.clone())).map_err(interrupted)?;
    info!(vm = %id, "removal committed");
    if let Err(why) = settle(worker, id) {
        fail!(Interrupted, "the removal of {name} is not complete, and will be retried: {why}");
    }
    Ok(())
}

/// Checks that no other VM uses this VM's cloud-init disk. A copy made with virt-clone would.
fn check_seed_unused(worker: &Worker, id: &VmId) -> Result<()> {
    let root = worker.state.0.display().to_string();
    let dir = StorageDir { storage: None, root, mount_point: None };
    let seed = Volume::File(dir.file(format!("{id}.{SEED}")));
    dependents::check_other_vms(worker, &[&seed], Some(id))
}

fn report_kept_volumes(worker: &Worker, vm: &Vm) {
    let mut paths: BTreeSet<String> = vm.spec.disks.iter().map(Disk::path).collect();
    // After an external snapshot, the newest data is in a file that only the domain names.
    if let Some(domain) = &vm.defined {
        let others = domain.disks.iter().map(|drive| drive.path.clone());
        paths.extend(others.filter(|path| vm.spec.disk_with_source(path).is_none()));
    }
    for path in paths {
        worker.channel.report(format_args!("the volume {path} is kept"));
    }
}

/// Checks that these disks exist, that nothing else uses them, and that no other host has adopted
/// them. This runs before the commit, so that a refusal leaves the VM intact.
pub(crate) fn check_deletable(worker: &Worker, id: &VmId, disks: &[&Disk]) -> Result<()> {
    for disk in disks {
        let volume = &disk.chain.volume;
        let driver = worker.driver(volume);
        // A file that is missing may only be on a file system that is not mounted.
        if let Err(why) = driver.activate() {
            fail!(Refused, "{why}; to go on without deleting this disk, use --keep-disks");
        }
        dependents::check_unused(worker, &[volume], Some(id))?;
        snapshots::check_volume_deletable(worker, disk)?;
        rbd_clients::release_killed(worker, id, &[disk])?;
        if driver.is_in_use()? {
            fail!(
                Refused,
                "{} is open in another process, perhaps on another host: stop that, or use \
                 --keep-disks",
                volume.path()
            );
        }
        ownership::check_may_delete(worker, id, disk)?;
    }
    Ok(())
}
