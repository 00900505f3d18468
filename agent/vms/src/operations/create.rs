//! Creates and clones VMs.

use std::fs;
use std::time::Duration;

use peerage_guest::vm::{CloneOptions, VmDetails, VmId, VmName, VmOptions};
use peerage_helper::vms::RECORD_EXTENSION;
use peerage_vm::plan::{Plan, plan_clone, plan_creation};
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};

use crate::error::{AtPath as _, optional};
use crate::host::{Host, free_memory};
use crate::state::{LOCK_TIMEOUT, LockMode};
use crate::storage::{chain, space};
use crate::transaction::Transaction;
use crate::vm::plan_details;
use crate::vm_lock::lock_vm;
use crate::worker::Worker;

/// The default of `max_vms`.
const VMS_MAX: usize = 1000;

/// How long a creation waits while others reserve their names, which takes each one sync.
pub(crate) const NAMES_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) fn create(worker: &Worker, name: &VmName, options: &VmOptions) -> Result<VmDetails> {
    let host = Host::new(worker)?;
    build(worker, &host, plan_creation(&host, name, options)?, |_| Ok(()), options.start)
}

pub(crate) fn clone(
    worker: &Worker,
    id: &VmId,
    name: &VmName,
    options: &CloneOptions,
) -> Result<VmDetails> {
    let (mut source, _lock) = lock_vm(worker, id, LockMode::Shared)?;
    if source.live.is_some() {
        fail!(
            Refused,
            "{} is running, so a copy of its disks would be inconsistent: stop it first",
            source.spec.name
        );
    }
    source.check_unchanged(false)?;
    for disk in source.spec.disks.iter_mut().filter(|it| !it.is_detached) {
        disk.chain.size = chain::observed_size(&disk.chain)?;
    }
    let host = Host::new(worker)?;
    build(
        worker,
        &host,
        plan_clone(&host, &source.spec, name, options)?,
        |spec| copy_nvram(&source.spec, spec),
        options.start,
    )
}

/// Carries out the plan of a new VM. `last_step` runs just before the commit.
pub(crate) fn build(
    worker: &Worker,
    host: &Host<'_>,
    mut plan: Plan,
    last_step: impl FnOnce(&VmSpec) -> Result<()>,
    starts: bool,
) -> Result<VmDetails> {
    let id = plan.spec.id.clone();
    let name = plan.spec.name.clone();
    let domains = worker.libvirt.call(async |it| it.list().await)?;
    check_room(worker, &name, &domains)?;
    space::check_plan(worker, &mut plan, None)?;
    if plan.spec.platform.memory > free_memory() {
        plan.warnings.push(format!(
            "the node has only {} of free memory, which is less than the VM can use",
            free_memory()
        ));
    }
    if worker.context.is_dry_run {
        return plan_details(&plan, None);
    }
    plan.warnings.iter().for_each(|warning| worker.channel.warn(warning));
    let names = worker.state.lock("names", LockMode::Exclusive, NAMES_TIMEOUT)?;
    check_room(worker, &name, &domains)?;
    let lock = worker.state.lock(&id, LockMode::Exclusive, LOCK_TIMEOUT)?;
    let transaction = Transaction::begin(worker, None, plan, host.capabilities.qemu_user)?;
    drop(names);
    let spec = transaction.run(|spec| last_step(spec))?;
    drop(lock);
    worker.channel.report(format_args!("defined the VM {name} with the UUID {id}"));
    if starts && let Err(why) = worker.libvirt.call(async |it| it.start(&id).await) {
        fail!(Failed, "{name} was created, but it did not start: {why}");
    }
    Ok(VmDetails { running: starts, ..spec.to_details() })
}

/// Checks that the name is free, also among the VMs that are being created, and the number of VMs.
pub(crate) fn check_room(worker: &Worker, name: &str, domains: &[(VmId, String)]) -> Result<()> {
    let ids = worker.state.list(RECORD_EXTENSION)?;
    let limit = worker.policy.vms.max_vms.unwrap_or(VMS_MAX);
    if domains.iter().any(|(_, it)| it.eq_ignore_ascii_case(name)) {
        fail!(Exists, "this node already has a VM named {name}: choose another name");
    }
    for id in ids.iter().filter(|id| domains.iter().all(|(it, _)| it != *id)) {
        if worker
            .state
            .read(id)
            .ok()
            .flatten()
            .is_some_and(|it| it.specs().any(|it| it.name.eq_ignore_ascii_case(name)))
        {
            fail!(
                Exists,
                "the name {name} belongs to the VM {id}, which is being created or removed, or \
                 was undefined with virsh"
            );
        }
    }
    if ids.len() >= limit {
        fail!(
            NotAllowed,
            "this node has reached its limit of {limit} VMs: as root, raise `max_vms` of [vms] in \
             helper.toml"
        );
    }
    Ok(())
}

/// Copies the UEFI variables, which hold the boot entries. A VM that has never run has none.
fn copy_nvram(source: &VmSpec, clone: &VmSpec) -> Result<()> {
    if let Some((from, to)) = source.platform.nvram.as_ref().zip(clone.platform.nvram.as_ref())
        && optional(fs::copy(&from.path, &to.path).at(&to.path))?.is_some()
    {
        fs::File::open(&to.path).and_then(|it| it.sync_all()).at(&to.path)?;
    }
    Ok(())
}
