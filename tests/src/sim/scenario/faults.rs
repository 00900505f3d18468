//! Fault injection for a simulation run.

use super::{Event, Simulation};
use crate::sim::host::{Host, HostState};
use crate::sim::invariant::InvariantViolation;
use crate::sim::network::{HostId, Network};
use crate::sim::rng::SimRng;

/// How many more times each kind of rare event is allowed to happen in a simulation run.
#[derive(Debug, Clone)]
pub(super) struct FaultBudget {
    /// Remaining number of disk rollbacks.
    roll_backs: u64,
    /// Remaining number of hosts that can be destroyed.
    destructions: u64,
    /// Remaining number of members that can be removed.
    pub(super) removals: u64,
    /// Remaining number of members that can leave voluntarily.
    pub(super) leavings: u64,
}

impl FaultBudget {
    /// Picks a random budget.
    pub(super) fn new(rng: &mut SimRng) -> Self {
        Self {
            roll_backs: rng.below(3),
            destructions: rng.below(2),
            removals: rng.below(3),
            leavings: rng.below(2),
        }
    }
}

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SimFault {
    /// Partitions some hosts from the others, in one or both directions.
    Partition,
    /// Heals all partitions.
    Heal,
    /// An agent is killed, and started again later.
    Crash,
    /// A host is restored from a snapshot.
    RollBack,
    /// A host is destroyed permanently.
    Destroy,
    /// A clock jumps.
    Clock,
    /// A disk fails a commit.
    DiskFails,
    /// Takes a disk snapshot for a later rollback.
    Snapshot,
}

impl SimFault {
    /// Picks a random fault.
    fn random(rng: &mut SimRng) -> Self {
        rng.pick_weighted(&[
            (6, Self::Partition),
            (4, Self::Heal),
            (4, Self::Crash),
            (2, Self::RollBack),
            (1, Self::Destroy),
            (3, Self::Clock),
            (3, Self::DiskFails),
            (4, Self::Snapshot),
        ])
    }
}

impl Simulation {
    pub(super) fn inject_fault(&mut self) -> Result<(), InvariantViolation> {
        let fault = SimFault::random(&mut self.rng);
        let any = HostId(self.rng.below(self.hosts.len() as u64) as usize);
        // Prefer the host of the latest operator action, where work is in flight.
        let id = self.last_operated.filter(|_| self.rng.chance(50)).unwrap_or(any);
        let host = &mut self.hosts[id.0];
        match fault {
            SimFault::Partition => {
                let what = partition_randomly(&mut self.rng, &mut self.network, &self.hosts);
                self.log_event(format_args!("{what}"));
            }
            SimFault::Heal => {
                self.network.heal();
                self.log_event(format_args!("the network is whole"));
            }
            SimFault::Clock => {
                host.skew_ms = random_clock_skew_ms(&mut self.rng);
                let skew_ms = host.skew_ms;
                self.log_event(format_args!("the clock of {id} is {skew_ms} ms ahead"));
            }
            SimFault::DiskFails => host.disk_fails = true,
            SimFault::Snapshot if host.member_process().is_some() => {
                host.snapshots.push(host.disk.clone());
                self.log_event(format_args!("a snapshot of {id} is taken"));
            }
            SimFault::Crash => self.crash_agent(id),
            SimFault::RollBack
                if self.budget.roll_backs > 0 && host.state == HostState::Present =>
            {
                if let Some(image) = self.rng.pick(&host.snapshots).cloned() {
                    self.budget.roll_backs -= 1;
                    self.crash_agent(id);
                    self.log_event(format_args!("the disk of {id} is rolled back"));
                    self.hosts[id.0].roll_back(image);
                }
            }
            SimFault::Destroy if self.budget.destructions > 0 && self.has_two_other_members(id) => {
                self.budget.destructions -= 1;
                self.log_event(format_args!("{id} is destroyed"));
                self.hosts[id.0].process = None;
                self.hosts[id.0].state = HostState::Destroyed;
            }
            _ => {}
        }
        Ok(())
    }

    fn has_two_other_members(&self, id: HostId) -> bool {
        let others = self.host_ids().filter(|other| *other != id);
        self.hosts[id.0].state == HostState::Present
            && others.filter(|other| self.hosts[other.0].member_process().is_some()).count() >= 2
    }

    /// Kills the agent and schedules its restart. A commit in flight is stored either completely or
    /// not at all.
    fn crash_agent(&mut self, id: HostId) {
        let Some(process) = self.hosts[id.0].process.take() else { return };
        let stored = self.rng.chance(50);
        if let Some(commit) = process.pending_commit().filter(|_| stored) {
            self.hosts[id.0].disk.apply_commit(&commit.ops);
        }
        let after_ms = self.rng.between(5, 300);
        self.log_event(format_args!(
            "{id} is killed (what it was storing is on its disk: {stored})"
        ));
        self.schedule(after_ms, Event::Start(id));
    }
}

/// Partitions random hosts from the others, and returns a description. A third of the partitions
/// are one-way: the isolated hosts still receive.
fn partition_randomly(rng: &mut SimRng, network: &mut Network, hosts: &[Host]) -> String {
    let (left, right): (Vec<HostId>, Vec<HostId>) =
        (0..hosts.len()).map(HostId).partition(|_| rng.chance(40));
    let one_way = rng.chance(33);
    for a in &left {
        for b in &right {
            network.cut_link(*a, *b);
            if !one_way {
                network.cut_link(*b, *a);
            }
        }
    }
    let names: Vec<String> = left.iter().map(ToString::to_string).collect();
    let way = if one_way { "not heard by" } else { "parted from" };
    format!("{} {way} the others", names.join(" "))
}

/// Returns a random clock offset in milliseconds: zero, or up to a second, minutes or hours in
/// either direction.
fn random_clock_skew_ms(rng: &mut SimRng) -> i64 {
    let most = *rng.pick(&[0, 900, 150_000, 3 * 3_600_000]).expect("there are four");
    let error = i64::try_from(rng.between(0, most)).expect("hours fit");
    if rng.chance(50) { error } else { -error }
}
