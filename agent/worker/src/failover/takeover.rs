//! Takes a protected VM over under its lease, from its shared disks or from a replica.
//!
//! [`crate::takeover`] brings the VM here. The lease record changes first, in its commit. After a
//! crash in between, that record names a host without the VM, which then repeats the takeover.

use std::time::Duration;

use peerage_guest::vm::failover::{FailoverOrder, Obstacles, WantedState};
use peerage_guest::vm::{
    ByteSize, HandoverInput, MigrationPhase, Resolution, StoredVm, Takeover, TakeoverOptions,
    VmDetails, VmId,
};
use peerage_vm::failover::{Goal, LeaseRecord, Protection};
use peerage_vm::ownership::Ownership;
use peerage_vm::{Result, fail};
use tracing::{info, warn};

use super::stored_vms::{StoredVms, find_one};
use crate::lease::checks::check_storage;
use crate::lease::lockspace::{Lockspace, is_same_storage};
use crate::lease::marks::{Flag, Marks};
use crate::lease::{self, Lease};
use crate::migration::{self, VmHandover};
use crate::ownership::local::LocalIdentity;
use crate::ownership::reading::Records;
use crate::ownership::{self, has_all_volumes};
use crate::state::{LOCK_TIMEOUT, TOMBSTONE, migration_journal};
use crate::storage::locations;
use crate::system::memory::free_memory;
use crate::takeover::replica::ReplicaPlan;
use crate::takeover::{self, Plan};
use crate::vm::{Vm, spec_details};
use crate::worker::{Worker, now_ms};

/// How long a takeover waits for a lease that its supervisor has found to be free.
const LEASE_TIMEOUT: Duration = Duration::from_secs(20);

fn open_lockspace(worker: &Worker, storage: &str) -> Result<Option<Lockspace>> {
    Lockspace::open(&locations::root_dir(worker, locations::find_any(worker, storage)?)?)
}

/// Checks which of the other hosts' VMs this host could take now.
pub(super) fn find_obstacles(worker: &Worker, storage: &str) -> Result<Obstacles> {
    let mut obstacles = Obstacles::new();
    let Some(lockspace) = open_lockspace(worker, storage)? else { return Ok(obstacles) };
    let host = lockspace.find_host(&worker.state)?;
    let storage_check = check_storage(worker, &lockspace.dir);
    let mut stored = StoredVms::new(worker, storage);
    for (id, files) in lockspace.list_vms()? {
        let Some(sequence) = files.sequences.last() else { continue };
        let Ok(Some(record)) = lockspace.read_version(&id, *sequence) else { continue };
        if record.protection == Protection::Off || record.names(&host) {
            continue;
        }
        let check_lease = || {
            storage_check.clone()?;
            check_memory(&record, ByteSize(0))?;
            if record.protection == Protection::Armed { lockspace.check_lease(&id) } else { Ok(()) }
        };
        let result = if record.vm.max_replica_age_s.is_some() {
            check_lease().and_then(|()| {
                let plan = takeover::replica::plan(worker, &id, &TakeoverOptions::default())?;
                check_replica(&plan, &lockspace, &record, now_ms())
            })
        } else {
            let Some(vm) = stored.find(&id).transpose() else { continue };
            check_lease().and_then(|()| plan_failover(worker, vm?).map(drop))
        };
        obstacles.insert(id, result.err().map(|error| error.message));
    }
    Ok(obstacles)
}

fn check_memory(record: &LeaseRecord, reserved: ByteSize) -> Result<()> {
    let needed = record.vm.memory;
    let free = ByteSize(free_memory().0.saturating_sub(reserved.0));
    if record.wanted == WantedState::Running && needed > free {
        fail!(Refused, "the VM has {needed} of memory, and the node has {free} free");
    }
    Ok(())
}

fn plan_failover(worker: &Worker, vm: StoredVm) -> Result<Plan> {
    let order = Takeover { vm, may_be_foreign: false, options: TakeoverOptions::default() };
    let plan = takeover::make_plan(worker, &order)?;
    if let Some(why) = plan.failover_problem {
        return Err(why);
    }
    if plan.spec.failover.is_none() {
        fail!(Refused, "the record beside the disks of {} has no failover", plan.spec.name);
    }
    let stores_secrets = Some(true);
    lease::checks::check_spec(&worker.state, None, &plan.spec, stores_secrets)?;
    Ok(plan)
}

/// Takes a VM over under its lease. A dry run only checks that this host could run it.
pub(super) fn take_over(worker: &Worker, order: &FailoverOrder) -> Result<VmDetails> {
    let FailoverOrder { storage, vm: id, sequence, reserved_memory, .. } = order;
    let Some(lockspace) = open_lockspace(worker, storage)? else {
        fail!(NotFound, "the VM no longer has failover");
    };
    let Some(record) = lockspace.read_record(id)? else {
        fail!(NotFound, "the VM no longer has failover");
    };
    if record.sequence != *sequence || record.protection != Protection::Armed {
        fail!(Cancelled, "{} has taken the VM meanwhile, or has returned", record.owner_name());
    }
    check_storage(worker, &lockspace.dir)?;
    check_memory(&record, *reserved_memory)?;
    if record.vm.max_replica_age_s.is_some() {
        return take_over_from_replica(worker, order, &lockspace, &record);
    }

    // A stale copy is in the way of a plan, and may be discarded only under the lease.
    let has_copy = worker.state.read(id)?.is_some();
    let early_plan =
        if has_copy { None } else { Some(plan_failover(worker, find_one(worker, storage, id)?)?) };
    if worker.context.is_dry_run {
        return match early_plan {
            Some(plan) => spec_details(&plan.spec, Vec::new(), None),
            None => Vm::load(worker, id)?.details(worker),
        };
    }

    LocalIdentity::refresh(worker)?;
    let lease = Lease::open(&worker.state, &lockspace, id, LOCK_TIMEOUT)?;
    lease.pursue(Goal::Reserve(*sequence), LEASE_TIMEOUT)?;
    worker.channel.report("acquired the lease");
    let result = take_reserved(worker, &lease, order, early_plan);
    if result.is_err() && lease.own_record()?.is_none() {
        info!(vm = %id, "the takeover has failed; releasing the lease");
        // The supervisor repeats this.
        if let Err(error) = lease.release() {
            warn!(vm = %id, %error, "cannot release the lease");
        }
    }
    result?;
    Vm::load(worker, id)?.details(worker)
}

/// If it fails, the supervisor releases the lease.
fn take_over_from_replica(
    worker: &Worker,
    order: &FailoverOrder,
    lockspace: &Lockspace,
    record: &LeaseRecord,
) -> Result<VmDetails> {
    let id = &order.vm;
    if record.is_offered {
        fail!(Refused, "its migration was interrupted: see `peerage guest migration list`");
    }
    // A takeover that was interrupted has accepted the replica already.
    let is_resumed = record.names(&lockspace.find_host(&worker.state)?);
    let reserve = |plan: &mut ReplicaPlan| {
        let last_alive_ms =
            if is_resumed { plan.time_ms } else { order.silent_since_ms.unwrap_or_else(now_ms) };
        check_replica(plan, lockspace, record, last_alive_ms)?;
        if worker.context.is_dry_run {
            return Ok(None);
        }
        LocalIdentity::refresh(worker)?;
        let lease = Lease::open(&worker.state, lockspace, id, LOCK_TIMEOUT)?;
        lease.pursue(Goal::Reserve(order.sequence), LEASE_TIMEOUT)?;
        worker.channel.report("acquired the lease");
        let age_s = now_ms().saturating_sub(plan.time_ms) / 1000;
        worker
            .channel
            .report(format_args!("the replica is {age_s} s old, and later writes are lost"));
        Ok(Some(lease))
    };
    let claim = |lease: &Option<Lease>| {
        lease.iter().try_for_each(|lease| take_record(worker, lease, order))
    };
    takeover::replica::promote(worker, id, &TakeoverOptions::default(), reserve, claim)
}

/// Checks that a replica was recent enough when the VM's owner was last alive.
fn check_replica(
    plan: &ReplicaPlan,
    lockspace: &Lockspace,
    record: &LeaseRecord,
    last_alive_ms: u64,
) -> Result<()> {
    if !plan.spec.replica_lease_dir().is_some_and(|dir| is_same_storage(dir, &lockspace.dir)) {
        fail!(Refused, "its replica is from before its failover was turned on");
    }
    let max_age_s = record.vm.max_replica_age_s.unwrap_or_default();
    // After the clock was set back, it counts as old.
    let age_s =
        last_alive_ms.saturating_sub(plan.time_ms).max(plan.time_ms.saturating_sub(now_ms()))
            / 1000;
    if age_s > u64::from(max_age_s) {
        fail!(
            Refused,
            "its replica is older than the limit of {max_age_s} s: see `peerage guest replicate`, or, if its \
             host is off, take the replica with `peerage guest recover`"
        );
    }
    Ok(())
}

fn take_reserved(
    worker: &Worker,
    lease: &Lease,
    order: &FailoverOrder,
    early_plan: Option<Plan>,
) -> Result<()> {
    let id = &order.vm;
    let plan = match early_plan {
        Some(plan) => plan,
        None if keep_or_discard_copy(worker, id)? => return take_record(worker, lease, order),
        None => plan_failover(worker, find_one(worker, &order.storage, id)?)?,
    };

    let may_start = plan.may_start();
    takeover::wait_for_disks(worker, &plan)?;
    worker.channel.report("no other host has the disks open");
    takeover::commit(worker, plan, || {
        take_record(worker, lease, order)?;
        // This precedes the VM's definition, from which the supervisor would start it.
        if !may_start && let Some(record) = lease.own_record()? {
            lease.write(&record.with_wanted(WantedState::Stopped))?;
        }
        Ok(())
    })
}

/// Makes this host the owner in the VM's lease record.
fn take_record(worker: &Worker, lease: &Lease, order: &FailoverOrder) -> Result<()> {
    // With a tombstone, the supervisor would turn the failover off after a crash.
    worker.state.remove_file(&order.vm, TOMBSTONE)?;
    Marks::create()?.clear(&order.vm, Flag::Stopped)?;
    lease.pursue(Goal::Take(order.sequence), Duration::ZERO)
}

/// Returns whether this host's copy of a VM is still current. Otherwise discards it.
fn keep_or_discard_copy(worker: &Worker, id: &VmId) -> Result<bool> {
    for journal in migration_journal::read_all(&worker.state)? {
        let state = journal.state;
        if state.vm != *id || !state.phase.locks_vm() {
            continue;
        }
        // The other side may have run the VM since, so the memory of this copy is worthless.
        if matches!(state.phase, MigrationPhase::Ready | MigrationPhase::Released) {
            let input = HandoverInput::Operator(Resolution::Discard);
            migration::settle(worker, |_| &VmHandover, &state.id, &state.peer, input)?;
            worker.channel.report("discarded the copy of an interrupted migration");
        }
    }
    Vm::check_not_migrating(worker, id)?;

    let Some(spec) = worker.state.read_spec(id)? else {
        return Ok(false);
    };
    // The host that the lease record names has died before it had the VM.
    let records = Records::read(worker.drivers.as_ref(), id, &spec.disks).complete()?;
    if records.ownership(worker, id)? == Ownership::Owned && has_all_volumes(worker, &spec)? {
        return Ok(true);
    }
    ownership::check::delete_definition(worker, &spec)?;
    Ok(false)
}
