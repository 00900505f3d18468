//! The steps by which a host gets a VM's lease, and gives it up.
//!
//! The caller observes, asks for the next step, carries that out, and starts over. So it can crash
//! or stall between any two steps, and another process can continue.

use super::fencing::must_fence;
use super::lockspace::LockspaceState;
use super::record::{LeaseOwner, LeaseRecord, Protection};

/// What a host observes of one VM's lease.
///
/// `is_guarded` and `has_guarded_vms` must be read before `lockspace`. If the lockspace is then
/// live, the guard has yet to see it fail, and will find the VM among those to fence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseView {
    /// This host.
    pub host: LeaseOwner,
    /// The current lease record.
    pub record: LeaseRecord,
    /// Whether the guard watches over the VM.
    pub is_guarded: bool,
    /// Whether it watches over any VM of the lockspace.
    pub has_guarded_vms: bool,
    /// This host's membership.
    pub lockspace: LockspaceState,
    /// The version of the lease, if this host's sanlock has it.
    pub lease_version: Option<u64>,
}

/// What a host wants of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    /// To write to its own VM. That needs the lease unless the VM is disarmed.
    Keep,
    /// To hold the lease of its own VM, even if that is disarmed.
    Arm,
    /// To hold the lease of another host's VM, and to leave the record with this number unchanged.
    Reserve(u64),
    /// To replace the record with this number by one that names this host.
    Take(u64),
}

/// The next thing that a host does about a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaseStep {
    /// Nothing: it has reached its goal.
    Done,
    /// Nothing: another host owns the VM.
    Refuse,
    /// Nothing yet.
    Wait(WaitReason),
    /// Joins the lockspace.
    Join,
    /// Pins the lockspace.
    Pin,
    /// Acquires the lease, unless a host that is not dead has it.
    Acquire,
    /// Has the guard watch over the VM.
    Guard,
    /// Writes this record, unless its sequence number is taken.
    Write(LeaseRecord),
    /// Ends the guard's watch.
    Unguard,
    /// Releases the lease.
    Release,
}

/// What a host waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitReason {
    /// For its join to end.
    Joining,
    /// For the guard to stop the VMs whose leases were lost.
    Fencing,
    /// For the VM's QEMU to exit.
    Writers,
}

impl LeaseView {
    /// Returns whether this host may start the VM, or write to its disks.
    pub fn may_write(&self) -> bool {
        self.next_step(Goal::Keep) == LeaseStep::Done
    }

    /// Returns the next step toward a goal.
    pub fn next_step(&self, goal: Goal) -> LeaseStep {
        let record = &self.record;
        let is_owner = record.names(&self.host);
        let is_entitled = match goal {
            Goal::Keep | Goal::Arm => is_owner,
            Goal::Reserve(sequence) | Goal::Take(sequence) => {
                is_owner || record.sequence == sequence
            }
        };
        if !is_entitled || (record.protection == Protection::Off && goal != Goal::Keep) {
            return LeaseStep::Refuse;
        }
        // Until the guard has finished, it would also kill a VM that needs no lease.
        if self.is_being_fenced() {
            return LeaseStep::Wait(WaitReason::Fencing);
        }
        match record.protection {
            Protection::Off => return LeaseStep::Done,
            Protection::Disarmed if goal != Goal::Arm => {
                let is_claimed = is_owner && !record.is_offered;
                if is_claimed || matches!(goal, Goal::Reserve(_)) {
                    return LeaseStep::Done;
                }
                return LeaseStep::Write(record.claimed(&self.host, None));
            }
            Protection::Disarmed | Protection::Armed => {}
        }

        // The lease comes before the claim, which stores its version.
        if let Some(step) = self.next_step_to_lease() {
            return step;
        }
        let is_claimed = is_owner
            && record.lease_version == self.lease_version
            && record.protection == Protection::Armed
            && record.absence.is_none();
        if is_claimed || matches!(goal, Goal::Reserve(_)) {
            return LeaseStep::Done;
        }
        LeaseStep::Write(record.claimed(&self.host, self.lease_version))
    }

    /// Returns whether this host has the lease or its guard, which a release must give up.
    pub(super) fn is_holding(&self) -> bool {
        self.is_guarded || self.lease_version.is_some()
    }

    fn is_being_fenced(&self) -> bool {
        self.is_guarded && must_fence(self.lockspace, self.lease_version.is_some())
    }

    /// Returns the next step toward a pinned lockspace, a lease and a guard, if one is missing.
    fn next_step_to_lease(&self) -> Option<LeaseStep> {
        let step = match self.lockspace {
            // A join frees this host's earlier leases at once, while their VMs may still write.
            LockspaceState::Absent if self.has_guarded_vms => LeaseStep::Wait(WaitReason::Fencing),
            LockspaceState::Absent => LeaseStep::Join,
            LockspaceState::Joining => LeaseStep::Wait(WaitReason::Joining),
            LockspaceState::Dead { .. } => LeaseStep::Wait(WaitReason::Fencing),
            LockspaceState::Live { is_pinned: false } => LeaseStep::Pin,
            LockspaceState::Live { .. } if self.lease_version.is_none() => LeaseStep::Acquire,
            LockspaceState::Live { .. } if !self.is_guarded => LeaseStep::Guard,
            LockspaceState::Live { .. } => return None,
        };
        Some(step)
    }

    /// Returns the next step by which this host gives the lease up. `has_writers` says whether a
    /// process of this host may write to the VM's disks, or is starting the VM.
    pub fn next_release_step(&self, has_writers: bool) -> LeaseStep {
        let is_armed = self.record.protection == Protection::Armed;
        if is_armed && self.is_being_fenced() {
            return LeaseStep::Wait(WaitReason::Fencing);
        }
        if is_armed && self.is_holding() && has_writers {
            return LeaseStep::Wait(WaitReason::Writers);
        }
        // The guard would kill a disarmed VM that it sees without a lease, so it goes first.
        if self.is_guarded {
            return LeaseStep::Unguard;
        }
        match (self.lease_version, self.lockspace) {
            (Some(_), LockspaceState::Live { .. }) => LeaseStep::Release,
            _ => LeaseStep::Done,
        }
    }
}
