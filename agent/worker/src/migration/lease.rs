//! The migration of a VM with failover.
//!
//! The source keeps the lease during the transfer. The lease record that names the target is the
//! commit point, and comes just before the phase `Released`. The source then ends its QEMU and
//! releases the lease, without which the target does not resume the VM.

use std::fs::File;
use std::thread;
use std::time::{Duration, Instant};

use peerage_guest::vm::{MigrationPhase, VmErrorKind};
use peerage_vm::failover::{
    Goal, LeaseOwner, LockspaceState, Protection, check_same_lease_storage,
};
use peerage_vm::migration::Arrival;
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};

use super::side::Side;
use crate::lease::checks::{check_lease_dir, check_replicated_disks, check_spec, check_storage};
use crate::lease::lockspace::{Lockspace, storage_of};
use crate::lease::marks::Marks;
use crate::lease::{self, Lease, Progress, sanlock};
use crate::ownership::local::LocalIdentity;
use crate::state::{LOCK_TIMEOUT, LockMode};
use crate::worker::Worker;

/// How long the target waits for the source's release. Its VM stays paused, and it tries again.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(15);

/// How long the source waits for its QEMU to be gone, and for a takeover that has the lease.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const JOIN_INTERVAL: Duration = Duration::from_millis(500);

/// Checks that the target can protect an arriving VM. Returns the target as a lease record names it.
pub(super) fn check_arrival(
    worker: &Worker,
    offered: &VmSpec,
    arrival: &Arrival,
) -> Result<Option<LeaseOwner>> {
    let spec = &arrival.spec;
    if arrival.copied.is_empty() {
        check_same_lease_storage(offered, spec)?;
    }
    check_lease_dir(worker, spec)?;
    check_replicated_disks(worker, spec)?;
    if spec.failover.is_some() && spec.replica_failover().is_none() && !arrival.copied.is_empty() {
        fail!(
            Refused,
            "its disks would be copied, and its lease covers only their current storage"
        );
    }
    let stores_secrets = Some(true);
    check_spec(&worker.state, None, spec, stores_secrets)?;
    let Some(dir) = storage_of(spec) else { return Ok(None) };
    check_storage(worker, dir)?;
    let Some(lockspace) = Lockspace::open(dir)? else {
        fail!(Refused, "its storage has no lockspace yet");
    };
    if worker.context.is_dry_run {
        return Ok(None);
    }
    LocalIdentity::refresh(worker)?;
    lockspace.claim_host(&worker.state).map(Some)
}

/// Joins the lockspace before the transfer, which would otherwise prolong the VM's pause. Returns
/// the lock that keeps this host joined.
pub(super) fn join_for_arrival(worker: &Worker, spec: &VmSpec) -> Result<Option<File>> {
    let Some(lockspace) = Lockspace::of_vm(spec)? else { return Ok(None) };
    lease::mark_host_as_user(&worker.state)?;
    let record = lockspace.read_record(&spec.id)?;
    if record.is_none_or(|record| record.protection != Protection::Armed) {
        return Ok(None);
    }

    let lock = lockspace.lock(LockMode::Shared, LOCK_TIMEOUT)?;
    let host_id = lockspace.claim_host(&worker.state)?.host_id;
    let deadline = Instant::now() + lockspace.timeouts.dead_after() * 2;
    loop {
        let guarded = Marks::create()?.guarded()?;
        let is_fencing = guarded.iter().any(|(_, mark)| mark.lockspace == lockspace.name);
        match sanlock::status()?.state_of(&lockspace.name) {
            LockspaceState::Live { .. } => return Ok(Some(lock)),
            _ if Instant::now() > deadline => {
                fail!(Failed, "the target cannot join the lockspace on {}", lockspace.storage())
            }
            LockspaceState::Absent if !is_fencing => lockspace.begin_join(host_id)?,
            _ => {}
        }
        worker.channel.check_cancelled()?;
        thread::sleep(JOIN_INTERVAL);
    }
}

impl Side<'_> {
    /// Opens the VM's lease. Returns `None` unless the VM has failover and a lockspace.
    fn lease(&self, lock_timeout: Duration) -> Result<Option<Lease>> {
        let Some(spec) = self.read_spec()? else { return Ok(None) };
        Lease::of_vm(&self.worker.state, &spec, lock_timeout)
    }

    /// Commits the migration of a protected VM on its storage. After an error,
    /// [`is_committed_on_storage`](Self::is_committed_on_storage) has the outcome.
    pub(super) fn offer_lease(&self, target: Option<&LeaseOwner>) -> Result<()> {
        let Some(lease) = self.lease(LOCK_TIMEOUT)? else { return Ok(()) };
        let Some(target) = target else {
            fail!(Failed, "the VM's failover is still being set up: try again");
        };
        let Some(view) = lease.observe()? else {
            fail!(Failed, "the VM's failover is still being set up: try again");
        };
        if !view.may_write() || view.record.protection == Protection::Off {
            fail!(Failed, "this node has lost the VM's lease");
        }
        lease.write(&view.record.offered_to(target))
    }

    /// Returns whether the source has lost a protected VM for good. If not, a commit that is still
    /// on its way to the storage can no longer succeed.
    pub(super) fn is_committed_on_storage(&self) -> Result<bool> {
        let Some(lease) = self.lease(LOCK_TIMEOUT)? else { return Ok(false) };
        match lease.record()? {
            Some(record) if record.protection == Protection::Off => Ok(false),
            Some(record) if !record.names(&lease.host) => Ok(true),
            Some(record) => {
                // Writing the next version, with the same contents, makes a pending commit fail.
                lease.write(&record.successor())?;
                Ok(false)
            }
            None => Ok(false),
        }
    }

    /// Returns whether another host has taken the VM from a replica, if the target knows of no handover.
    /// The source's copy then stays as a diverged one.
    pub(super) fn has_diverged(&self) -> Result<bool> {
        if self.journal.state.phase != MigrationPhase::Released
            || self.read_spec()?.is_none_or(|spec| spec.replica_failover().is_none())
        {
            return Ok(false);
        }
        let Some(lease) = self.lease(LOCK_TIMEOUT)? else { return Ok(false) };
        Ok(lease.record()?.is_some_and(|record| !record.names(&lease.host) && !record.is_offered))
    }

    /// Releases the source's lease, once its QEMU is gone. The supervisor repeats what this leaves.
    pub(super) fn release_lease(&self) -> Result<()> {
        let lease = match self.lease(RELEASE_TIMEOUT) {
            Ok(Some(lease)) => lease,
            Ok(None) => return Ok(()),
            Err(error) if error.kind == VmErrorKind::Busy => return Ok(()),
            Err(error) => return Err(error),
        };
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        if lease.own_record()?.is_none() {
            while lease.release()? != Progress::Done && Instant::now() < deadline {
                thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    /// Gets the lease of a protected VM, before its guest runs on this side.
    pub(super) fn require_lease(&self) -> Result<()> {
        match self.lease(LOCK_TIMEOUT)? {
            Some(lease) => lease.pursue(Goal::Keep, HANDOVER_TIMEOUT),
            None => Ok(()),
        }
    }

    /// Makes the lease record name this side, for an operator who keeps its copy. Fails while the
    /// other side holds the lease.
    pub(super) fn take_lease(&self) -> Result<()> {
        let Some(lease) = self.lease(LOCK_TIMEOUT)? else { return Ok(()) };
        match lease.record()? {
            Some(record) if record.protection != Protection::Off => {
                let limit = lease.lockspace.timeouts.renewal_interval() + RELEASE_TIMEOUT * 2;
                lease.pursue(Goal::Take(record.sequence), limit)
            }
            _ => Ok(()),
        }
    }
}
