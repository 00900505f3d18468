//! The part of a change that turns a VM's failover on or off, and that keeps it safe.

use std::fs::File;

use peerage_guest::vm::{VmChanges, VmId};
use peerage_vm::domain::Domain;
use peerage_vm::failover::{check_domain, lease_storage};
use peerage_vm::plan::Plan;
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};

use crate::lease::checks::{check_replicated_disks, check_spec, check_storage, find_lease_dir};
use crate::lease::lockspace::Lockspace;
use crate::state::LockMode;
use crate::vm::Vm;
use crate::vm_lock::{lock_definition, lock_vm};
use crate::worker::Worker;
use crate::{lease, ownership};

/// Locks the VM. Turning failover off needs no lease, because it is the way out if sanlock fails.
pub(super) fn lock_for_change(
    worker: &Worker,
    id: &VmId,
    changes: &VmChanges,
) -> Result<(Vm, File)> {
    if changes.failover != Some(false) {
        return lock_vm(worker, id, LockMode::Exclusive);
    }
    let (vm, lock) = lock_definition(worker, id, LockMode::Exclusive)?;
    ownership::check_may_use(worker, id, &vm.spec.disks)?;
    Ok((vm, lock))
}

/// Splits off the failover options of a change that also moves disks. Those are applied after the
/// moves, because the disks decide where the lease is.
pub(super) fn split(changes: &VmChanges) -> (VmChanges, Option<VmChanges>) {
    let mut first = changes.clone();
    if changes.failover != Some(true) || changes.move_disks.is_empty() {
        return (first, None);
    }
    let second = VmChanges {
        failover: first.failover.take(),
        preferred_nodes: first.preferred_nodes.take(),
        max_replica_age_s: first.max_replica_age_s.take(),
        lease_storage: first.lease_storage.take(),
        store_secrets: first.store_secrets,
        ..VmChanges::default()
    };
    (first, Some(second))
}

/// Checks that a VM with failover is still safe after a change. Warns of the consequences if the
/// change turns failover on.
pub(super) fn check(
    worker: &Worker,
    old: &VmSpec,
    live: Option<&Domain>,
    plan: &mut Plan,
    changes: &VmChanges,
) -> Result<()> {
    if let Some(replica) = plan.spec.failover.as_mut().and_then(|policy| policy.replica.as_mut())
        && old.failover.is_none()
    {
        let dir = find_lease_dir(worker, &replica.lease_storage)?;
        replica.lease_storage = dir.storage.clone().unwrap_or_default();
        plan.spec.lease_dir = Some(dir);
    }
    check_replicated_disks(worker, &plan.spec)?;
    check_spec(&worker.state, Some(old), &plan.spec, changes.store_secrets)?;
    if changes.failover != Some(true) {
        return Ok(());
    }
    if let Some(live) = live {
        check_domain(&plan.spec, live)?;
    }

    let dir = lease_storage(&plan.spec)?;
    let timeouts_if_created = check_storage(worker, dir)?;
    let timeouts = match Lockspace::open(dir)? {
        Some(lockspace) => lockspace.timeouts,
        None => timeouts_if_created,
    };
    plan.warnings.push(format!(
        "if {storage} does not answer for {seconds} s, {name} is killed, and starts again when the \
         storage returns: run `peerage failover disarm` before planned work on it",
        storage = dir.storage.as_deref().unwrap_or_default(),
        seconds = (timeouts.failed_after() - timeouts.renewal_interval()).as_secs(),
        name = plan.spec.name
    ));
    Ok(())
}

/// Turns failover off on the lease's storage. A VM with local disks can outlive that storage.
pub(super) fn withdraw(worker: &Worker, spec: &VmSpec, changes: &VmChanges) -> Result<()> {
    let Some(replica) = spec.replica_failover() else {
        return lease::withdraw(&worker.state, spec);
    };
    let storage = &replica.lease_storage;
    if changes.force {
        // The supervisor withdraws the lease if the storage returns.
        worker.channel.warn(format_args!(
            "the lease on {storage} is ignored: make sure that no other node has taken the VM over"
        ));
    } else if let Err(why) = lease::withdraw(&worker.state, spec) {
        return Err(why.kind.error(format_args!("{why}; if {storage} is lost, add --force")));
    }
    Ok(())
}

/// Gets the lease of a VM whose failover the committed change has turned on.
pub(super) fn finish(worker: &Worker, id: &VmId, changes: &VmChanges) -> Result<()> {
    if changes.failover != Some(true) {
        return Ok(());
    }
    let spec = Vm::load(worker, id)?.spec;
    if let Err(why) = lease::turn_on(worker, &spec) {
        fail!(
            Failed,
            "{} has failover, but is not protected yet: {why}; the node keeps trying, see \
             `peerage failover status`",
            spec.name
        );
    }
    Ok(())
}
