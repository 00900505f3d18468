//! Starts a protected VM that should run: after a takeover, a crash, or the boot of its host.

use std::time::Duration;

use peerage_guest::vm::failover::WantedState;
use peerage_guest::vm::{VmDetails, VmId};
use peerage_vm::{Result, fail};

use crate::lease::marks::{Flag, Marks};
use crate::lease::{self, Lease};
use crate::state::{LOCK_TIMEOUT, LockMode};
use crate::vm::Vm;
use crate::vm_lock::lock_vm;
use crate::worker::Worker;

/// Starts a VM, unless it runs or was stopped on purpose meanwhile.
pub(super) fn start(worker: &Worker, id: &VmId) -> Result<VmDetails> {
    // libvirt answers only after the hook of a stop has run, so the record is read after this.
    let (vm, lock) = lock_vm(worker, id, LockMode::Exclusive)?;
    if vm.live.is_some() || !should_run(worker, &vm)? {
        return vm.details(worker);
    }

    // The hook needs the VM's lock.
    drop(lock);
    if let Err(why) = worker.hypervisor.start(id) {
        let vm = Vm::load(worker, id)?;
        let is_busy = worker.state.lock(id, LockMode::Exclusive, Duration::ZERO).is_err();
        if vm.live.is_none() {
            // Count the failure, unless another operation has the VM's lock.
            if !is_busy && let Some(lease) = Lease::of_vm(&worker.state, &vm.spec, LOCK_TIMEOUT)? {
                lease::record_end(&lease, &vm.spec)?;
            }
            fail!(Failed, "{} did not start: {why}", vm.spec.name);
        }
    }
    Vm::load(worker, id)?.details(worker)
}

/// Records a stop that has found a VM off, so that libvirt's hook has not run.
pub(super) fn keep_off(worker: &Worker, id: &VmId) -> Result<VmDetails> {
    let vm = Vm::load(worker, id)?;
    // A start that is under way records itself after this, under the same lock.
    if let Some(lease) = Lease::of_vm(&worker.state, &vm.spec, LOCK_TIMEOUT)?
        && worker.system.qemu_pid_of(id).is_none()
    {
        Marks::create()?.set(id, Flag::Stopped)?;
        lease::record_end(&lease, &vm.spec)?;
    }
    vm.details(worker)
}

fn should_run(worker: &Worker, vm: &Vm) -> Result<bool> {
    let Some(lease) = Lease::of_vm(&worker.state, &vm.spec, LOCK_TIMEOUT)? else {
        return Ok(false);
    };
    let marks = Marks::create()?;
    if marks.is_shutting_down() || marks.has(&vm.spec.id, Flag::Stopped)? {
        return Ok(false);
    }
    Ok(lease.own_record()?.is_some_and(|record| record.wanted == WantedState::Running))
}
