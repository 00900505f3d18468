//! Carries out the supervisor's intent for one VM.
//!
//! An intent comes from a view that may be outdated. So each record is written as the successor of
//! the one in that view, and each step that depends on the VM's spec reads it under the VM's lock.

use std::time::{Duration, Instant};

use peerage_engines::RunState;
use peerage_guest::vm::failover::{DueWork, WantedState};
use peerage_guest::vm::{MigrationPhase, MigrationState, VmError, VmErrorKind, VmId};
use peerage_vm::Result;
use peerage_vm::failover::{
    FAILURES_MAX, Goal, Intent, LeaseRecord, LocalCopy, LockspaceState, Protection, VmSummary,
    VmView, lease_storage,
};
use peerage_vm::spec::VmSpec;
use tracing::{info, warn};

use super::Supervisor;
use crate::lease::checks::{check_may_join, check_spec, check_storage};
use crate::lease::lockspace::Lockspace;
use crate::lease::marks::{Flag, Marks};
use crate::lease::{self, Lease, Progress};
use crate::migration::{self, VmHandover};
use crate::operations::observe::find_missing_network;
use crate::state::LockMode;

/// How long a step that has failed is not repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// How much longer each restart waits than the one before. The first does not wait.
const RESTART_DELAY: Duration = Duration::from_secs(5);

/// After a VM has run this long, its earlier crashes no longer count.
const STABLE_AFTER: Duration = Duration::from_secs(600);

/// How long the lease file of a removed VM stays, since sanlock releases it in the background.
const FORGET_DELAY: Duration = Duration::from_secs(3);

/// A VM with a lease record.
pub(super) struct Subject<'a> {
    pub(super) id: &'a VmId,
    pub(super) view: &'a VmView,
    pub(super) lockspace: &'a Lockspace,
    /// This host's spec of it.
    pub(super) spec: Option<&'a VmSpec>,
    pub(super) migration: Option<&'a MigrationState>,
    /// How long its record has been unchanged.
    pub(super) record_age: Duration,
}

/// A step that has failed.
pub(super) struct Failure {
    intent: Intent,
    error: VmError,
    failed_at: Instant,
}

/// What the agent learns of an intent.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) due: Option<DueWork>,
    pub(super) problem: Option<String>,
}

impl Outcome {
    fn due(work: DueWork) -> Self {
        Self { due: Some(work), problem: None }
    }

    fn problem(message: String) -> Self {
        Self { due: None, problem: Some(message) }
    }
}

impl Supervisor<'_> {
    pub(super) fn act(&mut self, intent: Intent, vm: &Subject<'_>) -> Outcome {
        if vm.view.is_running {
            self.running_since.entry(vm.id.clone()).or_insert_with(Instant::now);
        }
        let mut outcome = self.attempt(vm.id, intent, |this| this.carry_out(intent, vm));
        let record = &vm.view.lease.record;
        if record.wanted == WantedState::Failed {
            outcome.problem = Some(format!(
                "it has crashed or failed to start {} times in a row, and stays off: see its log, \
                 and start it",
                FAILURES_MAX + 1
            ));
        }
        outcome
    }

    pub(super) fn enroll(&mut self, id: &VmId) -> Outcome {
        self.attempt(id, Intent::Enroll, |this| this.enroll_locked(id))
    }

    /// Runs a step, unless it has just failed.
    fn attempt(
        &mut self,
        id: &VmId,
        intent: Intent,
        step: impl FnOnce(&Self) -> Result<Outcome>,
    ) -> Outcome {
        let last_failure = self.failures.get(id).filter(|failure| failure.intent == intent);
        if let Some(Failure { error, failed_at, .. }) = last_failure
            && failed_at.elapsed() < RETRY_INTERVAL
        {
            return Outcome::problem(error.message.clone());
        }
        match step(self) {
            Ok(outcome) => {
                self.failures.remove(id);
                outcome
            }
            // Another process is working on the VM.
            Err(error) if error.kind == VmErrorKind::Busy => Outcome::default(),
            Err(error) => {
                if last_failure.is_none_or(|last| last.error != error) {
                    warn!(vm = %id, ?intent, %error, "a step of failover has failed");
                }
                let failure = Failure { intent, error: error.clone(), failed_at: Instant::now() };
                self.failures.insert(id.clone(), failure);
                Outcome::problem(error.message)
            }
        }
    }

    fn carry_out(&self, intent: Intent, vm: &Subject<'_>) -> Result<Outcome> {
        let worker = self.worker;
        let record = &vm.view.lease.record;
        match intent {
            Intent::Idle => return self.maintain(vm),
            Intent::Enroll => return self.enroll_locked(vm.id),
            Intent::Start => return self.consider_start(vm),
            Intent::TakeOver => return Ok(Outcome::due(DueWork::TakeOver)),
            Intent::Withdraw => {
                let _lock = worker.state.lock(vm.id, LockMode::Shared, Duration::ZERO)?;
                if self.protected_spec(vm.id)?.is_none() {
                    self.open_lease(vm)?.write(&record.withdrawn())?;
                }
            }
            Intent::Disarm => {
                let lease = self.open_lease(vm)?;
                Self::write_if_current(&lease, record, &record.claimed(&lease.host, None))?;
                info!(vm = %vm.id, "failover disarmed");
            }
            Intent::Refresh => {
                let lease = self.open_lease(vm)?;
                let owner = lease.host.clone();
                let summary = vm.spec.map(VmSummary::of).unwrap_or_default();
                let next = LeaseRecord { owner, vm: summary, ..record.successor() };
                Self::write_if_current(&lease, record, &next)?;
            }
            Intent::Pursue(goal) => {
                if goal == Goal::Arm
                    && let Some(spec) = vm.spec
                {
                    check_spec(&worker.state, None, spec, None)?;
                    check_storage(worker, &self.dir)?;
                }
                if let Progress::Waiting(why) = self.open_lease(vm)?.advance(goal)? {
                    return Ok(Outcome::problem(format!(
                        "its node lacks the lease, because {why}"
                    )));
                }
            }
            Intent::Release => {
                let lease = self.open_lease(vm)?;
                // A takeover or a migration may have taken the record since it was observed.
                if lease.record()?.as_ref() == Some(record) {
                    lease.release()?;
                }
            }
            Intent::Standby => self.stand_by(vm)?,
            Intent::Settle(input) => {
                // A takeover that has the lease discards the copy itself.
                drop(self.open_lease(vm)?);
                if let Some(state) = vm.migration {
                    self.end_stale_qemu(vm, state)?;
                    let remaining =
                        migration::settle(worker, |_| &VmHandover, &state.id, &state.peer, input)?;
                    let problem = remaining.and_then(|state| state.problem);
                    return Ok(Outcome { due: None, problem });
                }
            }
        }
        Ok(Outcome::default())
    }

    /// Ends the paused QEMU of a migration's target that has lost the VM before it could resume it.
    /// Nothing would keep that from being resumed later.
    fn end_stale_qemu(&self, vm: &Subject<'_>, migration: &MigrationState) -> Result<()> {
        let lease = &vm.view.lease;
        if migration.phase != MigrationPhase::Activating || lease.record.names(&lease.host) {
            return Ok(());
        }
        let hypervisor = &self.worker.hypervisor;
        let is_stale = match hypervisor.run_state(vm.id)? {
            RunState::PausedByMigration => true,
            RunState::PausedByUser => lease.record.protection == Protection::Armed,
            _ => false,
        };
        if is_stale {
            info!(vm = %vm.id, "killing the QEMU of a migration that has lost the VM");
            hypervisor.destroy(vm.id)?;
        }
        Ok(())
    }

    fn open_lease(&self, vm: &Subject<'_>) -> Result<Lease> {
        Lease::open(&self.worker.state, vm.lockspace, vm.id, Duration::ZERO)
    }

    /// Writes `next`, unless another process of this host has replaced `seen` meanwhile.
    fn write_if_current(lease: &Lease, seen: &LeaseRecord, next: &LeaseRecord) -> Result<()> {
        if lease.record()?.as_ref() == Some(seen) { lease.write(next) } else { Ok(()) }
    }

    /// Reads a VM's spec again, if it has failover.
    fn protected_spec(&self, id: &VmId) -> Result<Option<VmSpec>> {
        let spec = self.worker.state.read_spec(id)?;
        Ok(spec.filter(|spec| spec.failover.is_some()))
    }

    fn enroll_locked(&self, id: &VmId) -> Result<Outcome> {
        let _lock = self.worker.state.lock(id, LockMode::Shared, Duration::ZERO)?;
        if let Some(spec) = self.protected_spec(id)? {
            // No owner record shows that this is a diverged copy, once its new owner has turned failover off.
            if spec.replica_failover().is_some()
                && let Some(lease) = Lease::of_vm(&self.worker.state, &spec, Duration::ZERO)?
                && lease.record()?.is_some_and(|record| !record.names(&lease.host))
            {
                return Ok(Outcome::default());
            }
            lease::enroll(self.worker, &spec)?;
        }
        Ok(Outcome::default())
    }

    fn stand_by(&self, vm: &Subject<'_>) -> Result<()> {
        let lease = &vm.view.lease;
        // A join would free the leases of VMs that are not fenced yet.
        if lease.lockspace == LockspaceState::Absent && !lease.has_guarded_vms {
            check_may_join(&self.worker.state, vm.lockspace)?;
            vm.lockspace.begin_join(vm.lockspace.claim_host(&self.worker.state)?.host_id)?;
        }
        Ok(())
    }

    fn consider_start(&self, vm: &Subject<'_>) -> Result<Outcome> {
        let Some(spec) = vm.spec else { return Ok(Outcome::default()) };
        if self.record_pending_stop(vm)? {
            return Ok(Outcome::default());
        }
        let bridges = self.worker.system.bridges()?;
        if let Some(problem) = find_missing_network(self.worker, spec, &bridges) {
            return Ok(Outcome::problem(problem));
        }

        // A start would fail while an operation has the VM, and that may start it by itself.
        drop(self.worker.state.lock(vm.id, LockMode::Shared, Duration::ZERO)?);
        let delay = RESTART_DELAY * u32::from(vm.view.lease.record.failures.saturating_sub(1));
        Ok(if vm.record_age >= delay { Outcome::due(DueWork::Start) } else { Outcome::default() })
    }

    /// Records a stop that the hook could not record. Returns whether there was one.
    fn record_pending_stop(&self, vm: &Subject<'_>) -> Result<bool> {
        let marks = Marks::existing();
        let Some(spec) = vm.spec else { return Ok(false) };
        if !marks.has(vm.id, Flag::Stopped)? {
            return Ok(false);
        }
        let lease = self.open_lease(vm)?;
        // Check again under the lease's lock, since another process may have cleared the flag.
        if marks.has(vm.id, Flag::Stopped)? {
            lease::record_end(&lease, spec)?;
        }
        Ok(true)
    }

    /// Does the housekeeping of a VM that is in its wanted state.
    fn maintain(&self, vm: &Subject<'_>) -> Result<Outcome> {
        let record = &vm.view.lease.record;
        if !record.names(&vm.view.lease.host) {
            return Ok(Outcome::default());
        }
        let is_removed = vm.spec.is_none() && vm.view.local == LocalCopy::Unprotected;
        if record.protection == Protection::Off {
            if is_removed && vm.record_age >= FORGET_DELAY {
                // Another node may be recovering the VM from the disks that were kept.
                let lease = self.open_lease(vm)?;
                if lease.record()?.as_ref() == Some(record) {
                    vm.lockspace.forget(vm.id, record.sequence)?;
                }
            }
            return Ok(Outcome::default());
        }

        let uptime = self.running_since.get(vm.id).map(Instant::elapsed).unwrap_or_default();
        if record.failures > 0 && uptime.min(vm.record_age) >= STABLE_AFTER {
            // `with_wanted` resets the count of failures.
            Self::write_if_current(
                &self.open_lease(vm)?,
                record,
                &record.with_wanted(record.wanted),
            )?;
        }
        if let Some(spec) = vm.spec {
            // This fails, and so reports a problem, if the spec no longer allows failover.
            lease_storage(spec)?;
        }
        Ok(Outcome::default())
    }
}
