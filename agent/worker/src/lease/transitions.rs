//! What the operations on a VM and libvirt's hook do to its lease.

use std::time::{Duration, Instant};
use std::{fs, thread};

use peerage_guest::vm::failover::WantedState;
use peerage_helper::vms::FAILOVER_MARKER;
use peerage_vm::failover::{Goal, LeaseRecord, Protection, VmSummary, lease_storage};
use peerage_vm::ownership::Ownership;
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};
use tracing::{info, warn};

use super::checks::check_storage;
use super::handle::{Lease, Progress};
use super::lockspace::Lockspace;
use super::marks::{Flag, Marks};
use crate::error::AtPath as _;
use crate::ownership::local::LocalIdentity;
use crate::ownership::reading::Records;
use crate::ownership::{self, has_all_volumes};
use crate::state::{LOCK_TIMEOUT, StateDir};
use crate::worker::Worker;

/// What a wait for a join allows beyond the join itself.
const JOIN_MARGIN: Duration = Duration::from_secs(15);

const SILENCE_INTERVAL: Duration = Duration::from_secs(1);

/// Lets the agent and the hook's script know that this host has work for failover.
pub(crate) fn mark_host_as_user(state: &StateDir) -> Result<()> {
    let path = state.0.join(FAILOVER_MARKER);
    if !path.exists() {
        fs::write(&path, "").at(path.display())?;
        state.sync()?;
    }
    Ok(())
}

/// Makes sure that this host may write to a VM's disks, which needs the lease if it is armed. The
/// caller holds the VM's lock, by which the guard finds it if the lease is lost later.
pub(crate) fn require(state: &StateDir, spec: &VmSpec) -> Result<()> {
    let Some(lease) = Lease::of_vm(state, spec, LOCK_TIMEOUT)? else { return Ok(()) };
    lease.pursue(Goal::Keep, lease.lockspace.timeouts.renewal_interval() + JOIN_MARGIN)
}

/// Like [`require`], for a change that does not run the VM. The disks of a VM that fails over from a
/// replica are this host's alone, so that needs no lease.
pub(crate) fn require_for_change(state: &StateDir, spec: &VmSpec) -> Result<()> {
    if spec.replica_failover().is_some() { Ok(()) } else { require(state, spec) }
}

/// Gives a protected VM of this host a lease record, unless it has one. It is disarmed at first.
/// The caller holds the VM's lock.
pub(crate) fn enroll(worker: &Worker, spec: &VmSpec) -> Result<Lease> {
    let id = &spec.id;
    let dir = lease_storage(spec)?;
    // A host that returns may still have a VM whose failover another has turned off since.
    let records = Records::read(worker.drivers.as_ref(), id, &spec.disks).complete()?;
    if records.ownership(worker, id)? != Ownership::Owned || !has_all_volumes(worker, spec)? {
        fail!(Refused, "this node does not own {}, or its disks are missing", spec.name);
    }
    // Another host takes the VM as the owner record describes it.
    ownership::publish(worker, spec)?;

    let lockspace = match Lockspace::open(dir)? {
        Some(lockspace) => lockspace,
        None => Lockspace::open_or_create(dir, check_storage(worker, dir)?)?,
    };
    LocalIdentity::refresh(worker)?;
    let lease = Lease::open(&worker.state, &lockspace, id, LOCK_TIMEOUT)?;
    let previous = lease.record()?;
    if previous.as_ref().is_none_or(|record| record.protection == Protection::Off) {
        let is_running = worker.system.qemu_pid_of(id).is_some();
        let wanted = if is_running { WantedState::Running } else { WantedState::Stopped };
        let summary = VmSummary::of(spec);
        Marks::create()?.clear(id, Flag::Stopped)?;
        let record = LeaseRecord::enrolled(previous.as_ref(), lease.host.clone(), summary, wanted);
        lease.write(&record)?;
        info!(vm = %id, "failover turned on");
    }
    Ok(lease)
}

/// Enrolls and arms a VM whose spec has just got failover. The caller holds the VM's lock.
pub(crate) fn turn_on(worker: &Worker, spec: &VmSpec) -> Result<()> {
    let mut lease = enroll(worker, spec)?;
    // This host owns the VM, so the record is from before a recovery that could not reach it.
    if let Some(stale) = lease.record()?.filter(|record| !record.names(&lease.host)) {
        // Local disks have no owner record, so this could also be a diverged copy.
        if spec.replica_failover().is_some()
            && stale.protection == Protection::Armed
            && stale.absence.is_none()
        {
            worker
                .channel
                .report(format_args!("waiting for the lease of {} to expire", stale.owner_name()));
            wait_for_silence(worker, &lease.lockspace, &stale)?;
        }
        lease.write(&stale.withdrawn())?;
        drop(lease);
        lease = enroll(worker, spec)?;
    }
    if worker.context.is_failover_disarmed {
        worker.channel.warn("failover is disarmed in the cluster until `peerage failover arm`");
        return Ok(());
    }
    if let Progress::Waiting(why) = lease.advance(Goal::Arm)? {
        worker.channel.report(format_args!("waiting for the lease, because {why}"));
    }
    lease.pursue(Goal::Arm, lease.lockspace.timeouts.renewal_interval() + JOIN_MARGIN)?;
    worker.channel.report(format_args!("{} holds the lease", worker.context.node));
    Ok(())
}

/// Turns a VM's failover off on its storage, before its spec changes or it is removed. It needs no
/// sanlock. The caller holds the VM's lock.
pub(crate) fn withdraw(state: &StateDir, spec: &VmSpec) -> Result<()> {
    let Some(lease) = Lease::of_vm(state, spec, LOCK_TIMEOUT)? else { return Ok(()) };
    let Some(record) = lease.record()? else { return Ok(()) };
    if record.protection != Protection::Off {
        if !record.names(&lease.host) {
            // This is a diverged copy, whose disks and settings are its own.
            if spec.replica_failover().is_some() {
                return Ok(());
            }
            fail!(
                Refused,
                "{} owns {} according to its lease: see `peerage failover status`",
                record.owner_name(),
                spec.name
            );
        }
        lease.write(&record.withdrawn())?;
        info!(vm = %spec.id, "failover turned off");
    }
    // The supervisor repeats this.
    if let Err(error) = lease.release() {
        warn!(vm = %spec.id, %error, "cannot release the lease");
    }
    Ok(())
}

/// Checks the lease again once a VM's QEMU runs, and records that the VM should run.
pub(crate) fn record_start(state: &StateDir, spec: &VmSpec) -> Result<()> {
    let Some(lease) = Lease::of_vm(state, spec, LOCK_TIMEOUT)? else { return Ok(()) };
    if !lease.may_write()? {
        fail!(Refused, "this node has lost the VM's lease: see `peerage failover status`");
    }
    Marks::create()?.clear(&spec.id, Flag::Stopped)?;
    match lease.own_record()? {
        Some(record) if record.wanted != WantedState::Running => {
            lease.write(&record.with_wanted(WantedState::Running))
        }
        _ => Ok(()),
    }
}

/// Records that a VM was stopped on purpose, if [`Flag::Stopped`] says so, or else that it has
/// crashed or failed to start.
pub(crate) fn record_end(lease: &Lease, spec: &VmSpec) -> Result<()> {
    let marks = Marks::create()?;
    let is_stopped = marks.has(&spec.id, Flag::Stopped)?;
    match lease.own_record()? {
        Some(record) if is_stopped && record.wanted != WantedState::Stopped => {
            lease.write(&record.with_wanted(WantedState::Stopped))?
        }
        // Without the lease, it is the guard that has killed the VM.
        Some(record) if !is_stopped && lease.may_write()? => {
            lease.write(&record.after_failure())?
        }
        _ => {}
    }
    marks.clear(&spec.id, Flag::Stopped)
}

/// Waits for as long as the watchdog of the owner in `record` would take. Fails if that renews its lease.
pub(crate) fn wait_for_silence(
    worker: &Worker,
    lockspace: &Lockspace,
    record: &LeaseRecord,
) -> Result<()> {
    let host_id = record.owner.host_id;
    let first_digest = lockspace.read_host_lease(host_id)?;
    let started = Instant::now();
    loop {
        // The last read must begin after the deadline.
        let is_last = started.elapsed() > lockspace.timeouts.dead_after();
        if lockspace.read_host_lease(host_id)? != first_digest {
            fail!(
                Refused,
                "{} still renews the VM's lease, so it is not off: turn it off first",
                record.owner_name()
            );
        }
        if is_last {
            return Ok(());
        }
        worker.channel.check_cancelled()?;
        thread::sleep(SILENCE_INTERVAL);
    }
}
