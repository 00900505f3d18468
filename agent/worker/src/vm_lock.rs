//! The first step of every operation that changes or copies a VM.

use std::fs::File;

use peerage_guest::vm::VmId;
use peerage_vm::{Result, fail};
use tracing::info;

use crate::records::staged_snapshots;
use crate::running::hotplug;
use crate::state::{
    HOTPLUG_INTENT, LOCK_TIMEOUT, LockMode, SNAPSHOT_INTENT, STAGED_SNAPSHOTS, migration_journal,
};
use crate::transaction::settle;
use crate::vm::Vm;
use crate::worker::Worker;
use crate::{export, lease, ownership, snapshots};

/// Locks a VM against starts and other operations, and first ends an interrupted operation.
/// Fails if another host owns the VM, or if this one lacks a lease that the VM needs.
pub(crate) fn lock_vm(worker: &Worker, id: &VmId, mode: LockMode) -> Result<(Vm, File)> {
    let (vm, lock) = lock_definition(worker, id, mode)?;
    ownership::check_may_use(worker, id, &vm.spec.disks)?;
    if !worker.context.is_dry_run {
        lease::require_for_change(&worker.state, &vm.spec)?;
    }
    Ok((vm, lock))
}

/// Like [`lock_vm`], but does not read the owner records, whose storage may be gone.
pub(crate) fn lock_definition(worker: &Worker, id: &VmId, mode: LockMode) -> Result<(Vm, File)> {
    if is_unfinished(worker, id, &Vm::load(worker, id)?)? && !worker.context.is_dry_run {
        let _lock = worker.state.lock(id, LockMode::Exclusive, LOCK_TIMEOUT)?;
        finish_interrupted(worker, id)?;
    }

    // Another worker may have run in between, so the VM is loaded and checked again under the lock.
    let lock = worker.state.lock(id, mode, LOCK_TIMEOUT)?;
    Ok((load_locked(worker, id)?, lock))
}

/// Loads a VM whose lock the caller holds. Fails if it has unfinished work.
pub(crate) fn load_locked(worker: &Worker, id: &VmId) -> Result<Vm> {
    let vm = Vm::load(worker, id)?;
    Vm::check_not_migrating(worker, id)?;
    if is_unfinished(worker, id, &vm)? && !worker.context.is_dry_run {
        fail!(
            Busy,
            "an operation on the VM was interrupted: the agent finishes or undoes it, see \
             `peerage doctor`"
        );
    }
    if !worker.context.is_dry_run {
        export::recover(worker, id, LOCK_TIMEOUT)?;
    }
    Ok(vm)
}

fn is_unfinished(worker: &Worker, id: &VmId, vm: &Vm) -> Result<bool> {
    Ok(vm.is_unsettled || has_intent(worker, id)?)
}

/// Returns whether work other than a transaction has begun on a VM, and has not ended.
pub(crate) fn has_intent(worker: &Worker, id: &VmId) -> Result<bool> {
    let state = &worker.state;
    Ok(state.has(id, SNAPSHOT_INTENT)?
        || state.has(id, HOTPLUG_INTENT)?
        || lacks_snapshots(worker, id)?)
}

/// Returns whether a migration that has ended has not given libvirt the VM's snapshots back.
fn lacks_snapshots(worker: &Worker, id: &VmId) -> Result<bool> {
    Ok(worker.state.has(id, STAGED_SNAPSHOTS)?
        && migration_journal::find_lock(&worker.state, id)?.is_none())
}

/// Finishes or undoes whatever was interrupted on a VM. The caller holds the VM's lock.
pub(crate) fn finish_interrupted(worker: &Worker, id: &VmId) -> Result<()> {
    info!(vm = %id, "finishing interrupted work");
    if let Some(spec) = worker.state.read_spec(id)? {
        lease::require_for_change(&worker.state, &spec)?;
    }
    settle(worker, id)?;
    if lacks_snapshots(worker, id)? {
        staged_snapshots::record_staged(worker, id)?;
    }
    snapshots::finish(worker, id)?;
    hotplug::finish(worker, id)
}
