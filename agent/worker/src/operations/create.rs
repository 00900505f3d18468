//! Creates VMs. Every kind of new VM has a plan, which [`build`] carries out in a transaction.

use peerage_guest::vm::{VmDetails, VmId, VmName, VmOptions};
use peerage_helper::vms::RECORD_EXTENSION;
use peerage_vm::plan::{Plan, plan_creation};
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail, fail_at};

use super::names::check_name_is_free;
use crate::host::Host;
use crate::new_guest::{FinalState, check_vm_limit, lock_names};
use crate::state::{LOCK_TIMEOUT, LockMode};
use crate::storage::space;
use crate::system::memory::free_memory;
use crate::system::{secure_boot, selinux};
use crate::transaction::{Transaction, VolumeFiller};
use crate::vm::plan_details;
use crate::worker::Worker;

pub(crate) fn create(worker: &Worker, name: &VmName, options: &VmOptions) -> Result<VmDetails> {
    let host = Host::new(worker)?;
    let mut plan = plan_creation(&host, name, options)?;
    plan.warnings.extend(secure_boot::certificate_warning(worker.system.root(), &plan.spec));
    let final_state = FinalState::started_if(options.start);
    build(worker, &host, plan, |_| Ok(()), final_state)
}

/// Checks the plan of a new VM and, unless this is a dry run, creates the VM and starts it if
/// asked. `last_step` is the caller's own work, which runs once the disks exist and before the
/// creation is committed.
pub(crate) fn build(
    worker: &Worker,
    host: &Host<'_>,
    plan: Plan,
    last_step: impl FnOnce(&VmSpec) -> Result<()>,
    final_state: FinalState,
) -> Result<VmDetails> {
    build_and_fill(worker, host, plan, None, last_step, final_state)
}

/// Like [`build`], for a VM whose empty volumes `filler` writes.
pub(crate) fn build_and_fill<'w>(
    worker: &'w Worker,
    host: &Host<'_>,
    mut plan: Plan,
    filler: Option<VolumeFiller<'w>>,
    last_step: impl FnOnce(&VmSpec) -> Result<()>,
    final_state: FinalState,
) -> Result<VmDetails> {
    let id = plan.spec.id.clone();
    let name = plan.spec.name.clone();
    let domains = worker.hypervisor.list()?;
    check_room(worker, &name, &domains)?;
    space::check_plan(worker, &mut plan, None)?;
    plan.warnings.extend(selinux::boolean_warnings(worker.system.as_ref(), &plan.spec));
    if plan.spec.platform.memory > free_memory() {
        plan.warnings.push(format!(
            "the node has only {} of free memory, which is less than the VM can use",
            free_memory()
        ));
    }
    if worker.context.is_dry_run {
        return Ok(VmDetails { store_secrets: true, ..plan_details(&plan, None)? });
    }
    worker.channel.warn_all(&plan.warnings);

    let spec = reserve_name_and_create(worker, host, plan, &domains, filler, last_step)?;
    worker.channel.report(format_args!("defined the VM {name} with the UUID {id}"));
    let should_start = final_state == FinalState::Running;
    if should_start && let Err(why) = worker.hypervisor.start(&id) {
        fail!(Failed, "{name} was created, but it did not start: {why}");
    }
    Ok(VmDetails { running: should_start, ..spec.to_details() })
}

/// Creates the VM under its lock. The lock is released on return, because a locked VM cannot start.
fn reserve_name_and_create<'w>(
    worker: &'w Worker,
    host: &Host<'_>,
    plan: Plan,
    domains: &[(VmId, String)],
    filler: Option<VolumeFiller<'w>>,
    last_step: impl FnOnce(&VmSpec) -> Result<()>,
) -> Result<VmSpec> {
    // Another creation may have taken the name since the first check. This lock keeps other
    // creations out until `Transaction::begin` has written the VM's record, which reserves the
    // name.
    let names_lock = lock_names(worker)?;
    check_room(worker, &plan.spec.name, domains)?;
    let _vm_lock = worker.state.lock(&plan.spec.id, LockMode::Exclusive, LOCK_TIMEOUT)?;
    check_uuid_is_free(worker, &plan.spec.id, domains)?;
    let mut transaction = Transaction::begin(worker, None, plan, host.capabilities.qemu_user)?;
    transaction.filler = filler;
    drop(names_lock);
    transaction.run(|spec| last_step(spec))
}

/// Checks that this node can take one more VM with this name. `domains` has the UUID and the name
/// of each of libvirt's domains.
pub(crate) fn check_room(worker: &Worker, name: &str, domains: &[(VmId, String)]) -> Result<()> {
    check_name_is_free(worker, name, None, domains)?;
    check_vm_limit(worker, worker.state.list(RECORD_EXTENSION)?.len())
}

/// Checks a UUID that an import has brought. Undoing the creation would delete a VM that has it.
pub(crate) fn check_uuid_is_free(
    worker: &Worker,
    id: &VmId,
    domains: &[(VmId, String)],
) -> Result<()> {
    if worker.state.has(id, RECORD_EXTENSION)? || domains.iter().any(|(other, _)| other == id) {
        fail_at!(
            "new_uuid",
            Exists,
            "another VM has the UUID {id}: remove that VM, or add --new-uuid"
        );
    }
    Ok(())
}
