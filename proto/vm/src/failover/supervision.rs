//! The supervisor's decisions: what a host does next about each protected VM on a storage.
//!
//! A host stays out of the lockspace while it owns no armed VM, so that no failure of sanlock can
//! reset it. It watches the owners' host leases from outside, and joins when a renewal is late.

use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use peerage_guest::vm::failover::{LeaseState, WantedState};
use peerage_guest::vm::{HandoverInput, MigrationPhase, Resolution, VmId};

use super::lease::{Goal, LeaseView};
use super::record::{Protection, VmSummary};
use super::timeouts::Timeouts;

/// How long a host waits for each host of a better rank. Their clocks begin at their own joins, and
/// differ by up to 4 s.
const RANK_DELAY: Duration = Duration::from_secs(6);

/// How many hosts join at once for a VM, and how much later each further one does.
const FIRST_RANKS: u32 = 3;
const LATE_RANK_DELAY: Duration = Duration::from_secs(30);

/// What a host observes of one VM that has a lease record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VmView {
    /// Its lease.
    pub lease: LeaseView,
    /// The timeouts of the lockspace.
    pub timeouts: Timeouts,
    /// This host's copy of the VM.
    pub local: LocalCopy,
    /// Whether this host has a QEMU of the VM.
    pub is_running: bool,
    /// The migration that keeps other operations off this host's copy.
    pub migration: Option<MigrationView>,
    /// Whether root allows failover, and the cluster has not disarmed it.
    pub wants_leases: bool,
    /// This host's place among those that may take the VM, from 0. `None` if it takes none.
    pub rank: Option<u32>,
    /// The owner, if that is another host.
    pub owner: OwnerView,
}

/// What a host's state directory has of a VM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LocalCopy {
    /// Nothing.
    Absent,
    /// A VM whose failover is off, or the tombstone of a removed one.
    Unprotected,
    /// A protected VM.
    Protected(VmSummary),
}

/// A host's side of a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MigrationView {
    /// Its stored phase.
    pub phase: MigrationPhase,
    /// Whether a worker is running it.
    pub is_active: bool,
    /// Whether the lease record names the other side, which has not taken the VM back in a takeover.
    pub is_peer_owner: bool,
}

/// What a host observes of another one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OwnerView {
    /// How long neither its host lease nor the VM's record has changed. Only time in which the
    /// storage has answered counts.
    pub silent_for: Duration,
    /// Whether the mesh has lost it during that time.
    pub is_suspected: bool,
    /// How long sanlock has regarded it as dead or gone. `None` also if this host has not joined.
    pub expired_for: Option<Duration>,
}

/// What a host does next about a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intent {
    /// Nothing.
    Idle,
    /// Writes the record that turns failover on.
    Enroll,
    /// Writes the record that turns failover off.
    Withdraw,
    /// Writes the record that lets the VM run without its lease.
    Disarm,
    /// Writes a record with the VM's current summary, and this node's current name.
    Refresh,
    /// Takes the steps toward a goal.
    Pursue(Goal),
    /// Gives the lease up.
    Release,
    /// Joins the lockspace, so that sanlock can time the owner out.
    Standby,
    /// Reserves the lease, discards a stale copy, takes the record, and defines the VM.
    TakeOver,
    /// Starts the VM.
    Start,
    /// Advances the migration, whose outcome the record has decided.
    Settle(HandoverInput),
}

impl VmView {
    /// Returns what this host does next.
    pub fn intent(&self) -> Intent {
        let record = &self.lease.record;
        let is_owner = record.names(&self.lease.host);
        let is_migrating = self.migration.is_some_and(|migration| migration.is_active);
        if record.protection == Protection::Off {
            return match self.local {
                LocalCopy::Protected(_) if self.migration.is_none() => Intent::Enroll,
                LocalCopy::Protected(_) if !is_owner && !is_migrating => {
                    match self.input_for_lost_migration() {
                        Some(input) => Intent::Settle(input),
                        None => Intent::Idle,
                    }
                }
                _ => self.release_if_holding(),
            };
        }
        match (is_owner, is_migrating) {
            (true, true) => Intent::Idle,
            (true, false) => self.intent_of_owner(),
            (false, true) if self.should_stand_by() => Intent::Standby,
            (false, true) => Intent::Idle,
            (false, false) => self.intent_of_non_owner(),
        }
    }

    fn intent_of_owner(&self) -> Intent {
        let record = &self.lease.record;
        let is_armed = record.protection == Protection::Armed;
        let summary = match &self.local {
            LocalCopy::Protected(summary) => summary,
            LocalCopy::Unprotected => return Intent::Withdraw,
            // A takeover was interrupted after it had taken the record.
            LocalCopy::Absent if is_armed && self.wants_leases => return Intent::TakeOver,
            LocalCopy::Absent => return self.release_if_holding(),
        };

        // An offered VM may still be paused on its source, under the source's lease.
        if is_armed && !self.wants_leases && !record.is_offered {
            return Intent::Disarm;
        }
        if !self.lease.may_write() {
            return Intent::Pursue(Goal::Keep);
        }
        // The record names this host, so an unfinished migration must end with the VM here.
        match self.migration.map(|migration| migration.phase) {
            Some(MigrationPhase::Ready) => {
                return Intent::Settle(HandoverInput::Peer(Some(MigrationPhase::Released)));
            }
            // A takeover was interrupted before it had discarded the source's copy.
            Some(MigrationPhase::Released) if is_armed => return Intent::TakeOver,
            Some(_) => return Intent::Idle,
            None => {}
        }

        if record.vm != *summary || record.owner != self.lease.host {
            Intent::Refresh
        } else if !is_armed && !self.wants_leases && self.lease.is_holding() {
            Intent::Release
        } else if record.wanted == WantedState::Running && !self.is_running {
            Intent::Start
        } else if !is_armed && self.wants_leases {
            Intent::Pursue(Goal::Arm)
        } else {
            Intent::Idle
        }
    }

    fn intent_of_non_owner(&self) -> Intent {
        if let Some(input) = self.input_for_lost_migration() {
            return Intent::Settle(input);
        }
        if self.lease.is_holding() {
            return Intent::Release;
        }
        if !self.should_stand_by() {
            return Intent::Idle;
        }

        let rank_delay = RANK_DELAY * self.rank.unwrap_or_default();
        let is_due = self.owner.expired_for.is_some_and(|elapsed| elapsed >= rank_delay)
            && self.owner.silent_for >= self.timeouts.rejoin_grace() + rank_delay;
        if is_due { Intent::TakeOver } else { Intent::Standby }
    }

    /// Returns the input that ends this side of a migration, if the VM has gone elsewhere for good.
    fn input_for_lost_migration(&self) -> Option<HandoverInput> {
        let MigrationView { phase, is_peer_owner, .. } = self.migration?;
        let record = &self.lease.record;
        // If the new owner has the VM from a replica, this copy has writes that it lacks.
        let is_confirmed = !record.is_offered && record.vm.max_replica_age_s.is_none();
        match phase {
            MigrationPhase::Sending | MigrationPhase::Aborting => Some(HandoverInput::Interrupted),
            MigrationPhase::Released if is_confirmed => {
                Some(HandoverInput::Operator(Resolution::Discard))
            }
            // If this host has the lease, its takeover was interrupted before the discard.
            MigrationPhase::Ready if !is_peer_owner || self.lease.is_holding() => {
                Some(HandoverInput::Operator(Resolution::Discard))
            }
            // This only ends the journal. The check of the owner record then gives the VM up.
            MigrationPhase::Activating => Some(HandoverInput::Operator(Resolution::Keep)),
            _ => None,
        }
    }

    fn release_if_holding(&self) -> Intent {
        if self.lease.is_holding() { Intent::Release } else { Intent::Idle }
    }

    /// Returns whether the owner has been silent for so long that this host prepares a takeover.
    fn should_stand_by(&self) -> bool {
        let record = &self.lease.record;
        let Some(rank) = self.rank else { return false };
        if record.protection != Protection::Armed || !self.wants_leases {
            return false;
        }

        // A takeover from a replica loses writes. That is only worth it for a VM that should run, and of
        // which no migration's source has all data.
        if record.vm.max_replica_age_s.is_some()
            && (record.wanted != WantedState::Running || record.is_offered)
        {
            return false;
        }

        let first_wait = match record.absence {
            // A drain has stopped it, and starts it again only on its own node.
            Some(_) if record.wanted != WantedState::Running => return false,
            Some(absence) => absence.grace(),
            None if self.owner.is_suspected => Duration::ZERO,
            None => self.timeouts.overdue_after(),
        };
        // Ranks count from 0, so this is 0 for the first `FIRST_RANKS` hosts, and then 1, 2 and so on.
        let late_ranks = (rank + 1).saturating_sub(FIRST_RANKS);
        self.owner.silent_for >= first_wait + LATE_RANK_DELAY * late_ranks
    }

    /// Returns the state of the lease for users. `has_renewed` says whether this host has ever seen
    /// another owner renew its host lease.
    pub fn lease_state(&self, has_renewed: bool) -> LeaseState {
        let record = &self.lease.record;
        if record.protection != Protection::Armed {
            return LeaseState::Disarmed;
        }
        if record.names(&self.lease.host) {
            return if self.lease.may_write() { LeaseState::Held } else { LeaseState::Pending };
        }

        let silent_for = self.owner.silent_for;
        match record.absence {
            Some(_) if record.wanted != WantedState::Running => LeaseState::Released,
            Some(absence) if silent_for < absence.grace() => LeaseState::Released,
            Some(_) => LeaseState::Expired,
            None if silent_for >= self.timeouts.dead_after() => LeaseState::Expired,
            None if silent_for >= self.timeouts.overdue_after() => LeaseState::Expiring,
            None if record.is_offered => LeaseState::Pending,
            None if has_renewed => LeaseState::Held,
            None => LeaseState::Unknown,
        }
    }
}

/// Returns how many of the `others` try to take a VM before the node `me`. The preferred nodes come
/// first. Rendezvous hashing orders the rest, which spreads the VMs of a dead host over them.
pub fn takeover_rank<'n>(
    vm: &VmId,
    preferred: &[String],
    me: &str,
    others: impl IntoIterator<Item = &'n str>,
) -> u32 {
    let own_key = takeover_key(vm, preferred, me);
    others.into_iter().filter(|node| takeover_key(vm, preferred, node) < own_key).count() as u32
}

fn takeover_key(vm: &VmId, preferred: &[String], node: &str) -> (usize, Vec<u8>) {
    let position = preferred.iter().position(|other| other == node).unwrap_or(usize::MAX);
    (position, digest(&SHA256, format!("{vm} {node}").as_bytes()).as_ref().to_vec())
}
