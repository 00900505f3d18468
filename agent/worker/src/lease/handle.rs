//! Carries out the steps of [`peerage_vm::failover::LeaseView`] for one VM.

use std::fs::File;
use std::thread;
use std::time::{Duration, Instant};

use peerage_guest::vm::{VmErrorKind, VmId};
use peerage_vm::failover::sanlock::DaemonStatus;
use peerage_vm::failover::{
    Goal, LeaseOwner, LeaseRecord, LeaseStep, LeaseView, LockspaceState, Protection, WaitReason,
};
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};
use tracing::info;

use super::checks::check_may_join;
use super::lockspace::Lockspace;
use super::marks::{GuardMark, Marks};
use super::sanlock;
use super::writers::{Processes, WriterPattern};
use crate::state::{LockMode, StateDir};

/// The first and the longest pause between two attempts. A migrating VM is paused meanwhile.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// More steps than this in a row mean that another host keeps interfering.
const STEPS_MAX: usize = 16;

/// How far a host has got with a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Progress {
    Done,
    /// It must try again, for this reason.
    Waiting(String),
}

/// A VM's lease and its record. No other process of this host changes them meanwhile, except for
/// the guard.
pub(crate) struct Lease {
    pub(crate) lockspace: Lockspace,
    pub(crate) host: LeaseOwner,
    id: VmId,
    state: StateDir,
    marks: Marks,
    _locks: [File; 2],
}

impl Lease {
    /// Waits up to `wait` for the other users of the lease.
    pub(crate) fn open(
        state: &StateDir,
        lockspace: &Lockspace,
        id: &VmId,
        wait: Duration,
    ) -> Result<Self> {
        let marks = Marks::create()?;
        let locks =
            [lockspace.lock(LockMode::Shared, wait)?, marks.0.lock(id, LockMode::Exclusive, wait)?];
        Ok(Self {
            host: lockspace.claim_host(state)?,
            lockspace: lockspace.clone(),
            id: id.clone(),
            state: StateDir(state.0.clone()),
            marks,
            _locks: locks,
        })
    }

    /// Like [`open`](Self::open), if the VM is protected and its storage has a lockspace.
    pub(crate) fn of_vm(state: &StateDir, spec: &VmSpec, wait: Duration) -> Result<Option<Self>> {
        let Some(lockspace) = Lockspace::of_vm(spec)? else { return Ok(None) };
        Self::open(state, &lockspace, &spec.id, wait).map(Some)
    }

    pub(crate) fn record(&self) -> Result<Option<LeaseRecord>> {
        self.lockspace.read_record(&self.id)
    }

    /// Returns the record if it is in effect, and names this host.
    pub(crate) fn own_record(&self) -> Result<Option<LeaseRecord>> {
        let record = self.record()?;
        Ok(record.filter(|record| record.names(&self.host) && record.protection != Protection::Off))
    }

    /// Writes the successor of the record that was read. Fails if another host has been faster.
    pub(crate) fn write(&self, record: &LeaseRecord) -> Result<()> {
        if !self.lockspace.write_record(&self.id, record)? {
            fail!(Refused, "another node has just taken the VM: see `peerage failover status`");
        }
        Ok(())
    }

    /// Returns `None` if the VM has no record, so that no other host can take it.
    pub(crate) fn observe(&self) -> Result<Option<LeaseView>> {
        let Some(record) = self.record()? else { return Ok(None) };
        let guarded = self.marks.guarded()?;
        // Without sanlock there is no lease. The step that joins then reports the error.
        let status = sanlock::status().ok();
        view(&self.lockspace, &self.host, &self.id, record, &guarded, status.as_ref()).map(Some)
    }

    pub(crate) fn may_write(&self) -> Result<bool> {
        Ok(self.observe()?.is_none_or(|view| view.may_write()))
    }

    /// Takes the steps toward a goal that need no waiting.
    pub(crate) fn advance(&self, goal: Goal) -> Result<Progress> {
        for _ in 0..STEPS_MAX {
            let Some(view) = self.observe()? else {
                if goal == Goal::Keep {
                    return Ok(Progress::Done);
                }
                fail!(NotFound, "the VM has no lease record: see `peerage failover status`");
            };
            if let Some(progress) = self.perform(view.next_step(goal), &view)? {
                return Ok(progress);
            }
        }
        Ok(Progress::Waiting("its lease keeps changing".to_owned()))
    }

    /// Takes all steps toward a goal, within a time limit.
    pub(crate) fn pursue(&self, goal: Goal, limit: Duration) -> Result<()> {
        let started = Instant::now();
        loop {
            let Progress::Waiting(why) = self.advance(goal)? else { return Ok(()) };
            if started.elapsed() >= limit {
                fail!(Busy, "this node does not have the VM's lease yet, because {why}");
            }
            thread::sleep((started.elapsed() / 10).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX));
        }
    }

    /// Gives the lease up, once no process of this host can write to an armed VM.
    pub(crate) fn release(&self) -> Result<Progress> {
        for _ in 0..STEPS_MAX {
            let Some(view) = self.observe()? else { return Ok(Progress::Done) };
            let storage_root = &self.lockspace.dir.root;
            let pattern = WriterPattern { id: &self.id, storage_root, lock_path: None };
            let has_writers = self.marks.is_starting(&self.id)
                || !Processes::scan()?.writers(&pattern).is_empty();
            if let Some(progress) = self.perform(view.next_release_step(has_writers), &view)? {
                return Ok(progress);
            }
        }
        Ok(Progress::Waiting("its lease keeps changing".to_owned()))
    }

    /// Carries out a step. Returns `None` if the next one can follow at once.
    fn perform(&self, step: LeaseStep, view: &LeaseView) -> Result<Option<Progress>> {
        let id = &self.id;
        let lockspace = &self.lockspace;
        match step {
            LeaseStep::Done => return Ok(Some(Progress::Done)),
            LeaseStep::Refuse => fail!(
                Refused,
                "{} owns the VM according to its lease: see `peerage failover status`",
                view.record.owner_name()
            ),
            LeaseStep::Wait(reason) => return Ok(Some(self.waiting_for(reason))),
            LeaseStep::Join => {
                self.check_not_shutting_down()?;
                check_may_join(&self.state, lockspace)?;
                lockspace.begin_join(self.host.host_id)?;
                return Ok(Some(self.waiting_for(WaitReason::Joining)));
            }
            LeaseStep::Pin => sanlock::pin(&lockspace.name)?,
            LeaseStep::Acquire => return self.acquire(&view.record),
            LeaseStep::Guard => {
                let mark = GuardMark {
                    lockspace: lockspace.name.clone(),
                    storage_root: lockspace.dir.root.clone(),
                    lease_version: view.lease_version.unwrap_or_default(),
                };
                self.marks.guard(id, &mark)?;
            }
            LeaseStep::Write(record) => {
                // After a conflict, the next observation shows the other host's record.
                lockspace.write_record(id, &record)?;
            }
            LeaseStep::Unguard => {
                for (_, mark) in self.marks.guarded()?.iter().filter(|(other, _)| other == id) {
                    self.marks.unguard(id, mark)?;
                }
            }
            LeaseStep::Release => {
                sanlock::release(&lockspace.resource(id))?;
                info!(vm = %id, "lease released");
                return Ok(Some(Progress::Done));
            }
        }
        Ok(None)
    }

    /// Asks for the lease only if it is free. sanlock would otherwise block one of its few threads
    /// until the holder has timed out.
    fn acquire(&self, record: &LeaseRecord) -> Result<Option<Progress>> {
        self.check_not_shutting_down()?;
        let lockspace = &self.lockspace;
        // The file of an armed VM is never created again, because a host may still hold it.
        if record.protection != Protection::Armed {
            lockspace.create_lease(&self.id)?;
        }
        lockspace.check_lease(&self.id)?;

        let resource = lockspace.resource(&self.id);
        let is_held = match sanlock::holder(&resource)? {
            Some(holder) if holder.host_id != self.host.host_id => {
                // The holder counts as alive until sanlock has read the lockspace.
                sanlock::living_hosts(&lockspace.name)?.is_none_or(|hosts| hosts.has_holder(holder))
            }
            _ => false,
        };
        if is_held || !sanlock::acquire(&resource)? {
            return Ok(Some(Progress::Waiting("another host still holds it".to_owned())));
        }
        info!(vm = %self.id, "lease acquired");
        Ok(None)
    }

    fn check_not_shutting_down(&self) -> Result<()> {
        if self.marks.is_shutting_down() {
            fail!(Refused, "the host is shutting down");
        }
        Ok(())
    }

    fn waiting_for(&self, reason: WaitReason) -> Progress {
        let storage = self.lockspace.storage();
        let timeouts = self.lockspace.timeouts;
        Progress::Waiting(match reason {
            WaitReason::Joining => format!(
                "it is joining the lockspace on {storage}, which takes up to {} s after a crash",
                (timeouts.dead_after() + timeouts.overdue_after()).as_secs()
            ),
            WaitReason::Fencing => format!("it has lost its leases on {storage}, or is leaving it"),
            WaitReason::Writers => "a process still has the VM's disks open".to_owned(),
        })
    }
}

/// Combines the observations of one VM. `guarded` must have been read before `status`.
pub(crate) fn view(
    lockspace: &Lockspace,
    host: &LeaseOwner,
    id: &VmId,
    record: LeaseRecord,
    guarded: &[(VmId, GuardMark)],
    status: Option<&DaemonStatus>,
) -> Result<LeaseView> {
    let name = &lockspace.name;
    // Someone else has joined without a watchdog, or on a copy of the storage.
    if let Some(status) = status
        && let Some(joined) = status.lockspaces.get(name)
        && record.protection == Protection::Armed
        && (joined.argument != lockspace.argument(host.host_id) || !status.uses_watchdog)
    {
        fail!(
            Refused,
            "sanlock has joined {} and not the lockspace on {} with a watchdog",
            joined.argument,
            lockspace.storage()
        );
    }
    Ok(LeaseView {
        host: host.clone(),
        record,
        is_guarded: guarded.iter().any(|(other, _)| other == id),
        has_guarded_vms: guarded.iter().any(|(_, mark)| mark.lockspace == *name),
        lockspace: status.map_or(LockspaceState::Absent, |status| status.state_of(name)),
        lease_version: status.and_then(|status| status.lease_version(name, id.as_str())),
    })
}

/// Disarms the watchdog of a lockspace in which this host holds no lease, and leaves the lockspace
/// unless `stays_joined`. Does nothing while another process uses it.
pub(crate) fn leave_if_unused(name: &str, stays_joined: bool) -> Result<()> {
    let marks = Marks::create()?;
    let _lock = match marks.0.lock(name, LockMode::Exclusive, Duration::ZERO) {
        Err(error) if error.kind == VmErrorKind::Busy => return Ok(()),
        lock => lock?,
    };
    let has_guarded_vms = marks.guarded()?.iter().any(|(_, mark)| mark.lockspace == name);
    let Some(joined) = sanlock::status()?.lockspaces.remove(name) else { return Ok(()) };
    let LockspaceState::Live { is_pinned } = joined.state else { return Ok(()) };
    if has_guarded_vms || !joined.leases.is_empty() {
        return Ok(());
    }

    if is_pinned {
        sanlock::unpin(name)?;
    }
    if !stays_joined {
        sanlock::leave(&joined.argument)?;
        info!(lockspace = name, "left the lockspace");
    }
    Ok(())
}
