//! Fault injection: latency and loss, partitions, crashes, stops, disk failures and rollbacks,
//! clock skew, and permanent loss of hosts.

use std::collections::BTreeSet;
use std::time::Duration;

use peerage_api::Wait;
use peerage_store::MemoryDisk;
use peerage_tests::sim::invariant::InvariantViolation;
use peerage_tests::sim::rng::SimRng;

use super::{AgentSimulation, LATENCY_CALM, LATENCY_WORST, SKEWS_MS, random_skew};
use crate::host::SimCommand;
use crate::injected_bugs::AgentSimBug;

/// Range of the duration of a long partition, in milliseconds. It extends beyond 15 minutes, which
/// is when agents discard their state about an unreachable node.
const LONG_PARTITION_MS: (u64, u64) = (150_000, 1_300_000);
const LONG_PARTITION_WRITE_INTERVAL_MS: u64 = 40_000;

/// The lifecycle state of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HostLifecycle {
    /// The host exists, and its agent is running or about to be restarted.
    Present,
    /// The host has left the cluster.
    Left,
    /// The host and its disk were destroyed.
    Destroyed,
}

/// A snapshot of a disk.
#[derive(Debug)]
pub(super) struct Snapshot {
    taken_ms: u64,
    disk: MemoryDisk,
}

/// The remaining budget for irreversible faults, and the scheduled recoveries.
#[derive(Debug)]
pub(super) struct SimFaultBudget {
    /// Number of members that are still allowed to leave, be removed or be destroyed. It is chosen
    /// so that at least two members remain.
    members: u64,
    roll_backs: u64,
    /// Hosts with an injected disk failure.
    disks_failed: BTreeSet<usize>,
    /// Scheduled agent restarts, as (time, host).
    starts_ms: Vec<(u64, usize)>,
    /// When to deliver the packets that were held back for a frozen host, as (time, host).
    releases_ms: Vec<(u64, usize)>,
}

impl SimFaultBudget {
    pub(super) fn new(rng: &mut SimRng, members: usize) -> Self {
        Self {
            members: rng.below(3).min(members as u64 - 2),
            roll_backs: rng.below(2),
            disks_failed: BTreeSet::new(),
            starts_ms: Vec::new(),
            releases_ms: Vec::new(),
        }
    }

    /// Uses up one of the allowed member losses (a leave, removal or destruction). Returns `false`
    /// if none is left.
    pub(super) fn try_spend_member_loss(&mut self) -> bool {
        let left = self.members.checked_sub(1);
        self.members = left.unwrap_or(0);
        left.is_some()
    }

    pub(super) fn has_disk_failed(&self, host: usize) -> bool {
        self.disks_failed.contains(&host)
    }
}

#[derive(Debug, Clone, Copy)]
enum AgentSimFault {
    NetworkConditions,
    Partition,
    PartitionOneWay,
    Heal,
    Freeze,
    Crash,
    Stop,
    Snapshot,
    RollBack,
    DiskFails,
    Destroy,
}

impl AgentSimulation<'_> {
    /// Injects one random fault.
    pub(super) fn inject_fault(&mut self) -> Result<(), InvariantViolation> {
        let fault = self.rng.pick_weighted(&[
            (5, AgentSimFault::NetworkConditions),
            (5, AgentSimFault::Partition),
            (3, AgentSimFault::PartitionOneWay),
            (7, AgentSimFault::Heal),
            (4, AgentSimFault::Freeze),
            (8, AgentSimFault::Crash),
            (3, AgentSimFault::Stop),
            (4, AgentSimFault::Snapshot),
            (2, AgentSimFault::RollBack),
            (3, AgentSimFault::DiskFails),
            (1, AgentSimFault::Destroy),
        ]);
        let host = self.rng.below(self.hosts.len() as u64) as usize;
        let runs = self.states[host].is_running;
        match fault {
            AgentSimFault::NetworkConditions => self.randomize_network(),
            AgentSimFault::Partition => self.partition_hosts(false),
            AgentSimFault::PartitionOneWay => self.partition_hosts(true),
            AgentSimFault::Heal => self.heal_partitions(),
            AgentSimFault::Freeze => self.freeze_host(host),
            AgentSimFault::Crash if runs => {
                self.crash_agent(host)?;
                self.schedule_restart(host);
            }
            AgentSimFault::Stop if runs => drop(self.send_command(host, SimCommand::Stop)),
            AgentSimFault::Snapshot if self.member_hosts().contains(&host) => {
                let taken_ms = self.now_ms();
                let disk = self.hosts[host].disk.snapshot();
                self.states[host].snapshot = Some(Snapshot { taken_ms, disk });
                self.log_event(format_args!("a copy of the disk of h{host} is taken"));
            }
            AgentSimFault::RollBack if runs && self.budget.roll_backs > 0 => {
                let Some(snapshot) = self.states[host].snapshot.take() else { return Ok(()) };
                self.budget.roll_backs -= 1;
                self.crash_agent(host)?;
                let now_ms = self.now_ms();
                self.log_event(format_args!("h{host} is as it was at {} ms", snapshot.taken_ms));
                self.hosts[host].disk.roll_back(&snapshot.disk);
                self.ledger.record_rollback(host, snapshot.taken_ms, now_ms);
                self.states[host].lifecycle = HostLifecycle::Present;
                self.states[host].observations.reset();
                self.schedule_restart(host);
            }
            AgentSimFault::DiskFails if runs => {
                self.log_event(format_args!("the disk of h{host} takes no more, once"));
                self.hosts[host].disk.fail_next_commit();
                self.budget.disks_failed.insert(host);
            }
            AgentSimFault::Destroy
                if self.member_hosts().contains(&host)
                    && self.has_other_remaining_member(host)
                    && self.budget.try_spend_member_loss() =>
            {
                self.crash_agent(host)?;
                self.log_event(format_args!("h{host} is destroyed"));
                self.states[host].lifecycle = HostLifecycle::Destroyed;
                self.states[host].token = None;
                self.ledger.record_destruction(host);
            }
            _ => {}
        }
        Ok(())
    }

    /// Randomizes the latency, loss and duplication of all links.
    pub(super) fn randomize_network(&mut self) {
        let latency_ms = [30, 80, LATENCY_WORST.as_millis() as u64];
        let latency_ms = *self.rng.pick(&latency_ms).expect("there are three");
        let loss_percent = *self.rng.pick(&[0, 0, 3, 10]).expect("there are four");
        let twice_percent = self.rng.below(3);
        self.log_event(format_args!(
            "packets take up to {latency_ms} ms, {loss_percent} % get lost, {twice_percent} % come \
             twice"
        ));
        self.sim.set_max_message_latency(Duration::from_millis(latency_ms));
        self.medium.set_fault_rates(loss_percent, twice_percent);
    }

    /// Creates a random partition, usually in both directions.
    pub(super) fn partition_randomly(&mut self) {
        let one_way = self.rng.chance(30);
        self.partition_hosts(one_way);
    }

    /// Partitions a random subset of hosts from the others. With `one_way`, the subset still
    /// receives packets.
    fn partition_hosts(&mut self, one_way: bool) {
        let rng = &mut self.rng;
        let (left, right): (Vec<usize>, Vec<usize>) =
            (0..self.hosts.len()).partition(|_| rng.chance(40));
        for a in &left {
            for b in &right {
                let (a, b) = (self.hosts[*a].ip(), self.hosts[*b].ip());
                match one_way {
                    true => self.sim.partition_oneway(a, b),
                    false => self.sim.partition(a, b),
                }
            }
        }
        let how = if one_way { "are not heard by" } else { "are cut from" };
        self.log_event(format_args!("hosts {left:?} {how} {right:?}"));
    }

    /// Heals all partitions.
    fn heal_partitions(&mut self) {
        for a in 0..self.hosts.len() {
            for b in 0..a {
                self.sim.repair(self.hosts[a].ip(), self.hosts[b].ip());
            }
        }
        self.log_event(format_args!("the network is whole"));
    }

    /// Holds all packets to and from a host for a while, as if it were frozen.
    fn freeze_host(&mut self, host: usize) {
        let for_ms = self.rng.between(200, 5_000);
        self.log_event(format_args!("h{host} is frozen for {for_ms} ms"));
        for other in (0..self.hosts.len()).filter(|other| *other != host) {
            self.sim.hold(self.hosts[host].ip(), self.hosts[other].ip());
        }
        self.budget.releases_ms.push((self.now_ms() + for_ms, host));
    }

    pub(super) fn release_due_packets(&mut self) {
        let now_ms = self.now_ms();
        let releases = std::mem::take(&mut self.budget.releases_ms);
        let (due, rest): (Vec<_>, Vec<_>) = releases.into_iter().partition(|(at, _)| *at <= now_ms);
        self.budget.releases_ms = rest;
        for (_, host) in due {
            self.log_event(format_args!("h{host} thaws"));
            for other in (0..self.hosts.len()).filter(|other| *other != host) {
                self.sim.release(self.hosts[host].ip(), self.hosts[other].ip());
            }
        }
    }

    /// Partitions the hosts for long enough that their in-memory state about each other can expire.
    pub(super) fn run_long_partition(&mut self) -> Result<(), InvariantViolation> {
        self.partition_hosts(false);
        let end_ms = self.now_ms() + self.rng.between(LONG_PARTITION_MS.0, LONG_PARTITION_MS.1);
        while self.now_ms() < end_ms {
            self.step()?;
            self.start_due_agents();
            if self.now_ms().is_multiple_of(LONG_PARTITION_WRITE_INTERVAL_MS) {
                let members = self.member_hosts();
                if let Some(host) = self.rng.pick(&members).copied() {
                    self.write_unique_value(host, Wait::Local);
                }
            }
        }
        Ok(())
    }

    /// Kills a host's agent and checks its disk.
    fn crash_agent(&mut self, host: usize) -> Result<(), InvariantViolation> {
        self.log_event(format_args!("h{host} is killed"));
        self.sim.crash(self.hosts[host].ip());
        self.on_agent_stopped(host);
        self.hosts[host].disk.crash();
        self.check_acked_writes_on_disk(host)
    }

    /// Records that a host's agent has stopped, and schedules its restart.
    pub(super) fn on_agent_stopped(&mut self, host: usize) {
        self.states[host].is_running = false;
        self.hosts[host].clear_agent_handles();
        self.pending.retain(|_, pending| pending.host != host);
        if !self.budget.starts_ms.iter().any(|(_, due)| *due == host) {
            self.schedule_restart(host);
        }
    }

    fn schedule_restart(&mut self, host: usize) {
        self.budget.starts_ms.retain(|(_, due)| *due != host);
        let most_ms = if self.rng.chance(30) { 15_000 } else { 2_000 };
        let at_ms = self.now_ms() + self.rng.between(10, most_ms);
        self.budget.starts_ms.push((at_ms, host));
    }

    pub(super) fn start_due_agents(&mut self) {
        let now_ms = self.now_ms();
        let starts = std::mem::take(&mut self.budget.starts_ms);
        let (due, rest): (Vec<_>, Vec<_>) = starts.into_iter().partition(|(at, _)| *at <= now_ms);
        self.budget.starts_ms = rest;
        for (_, host) in due {
            self.start_agent(host);
        }
    }

    fn start_agent(&mut self, host: usize) {
        if self.states[host].is_running || self.states[host].lifecycle == HostLifecycle::Destroyed {
            return;
        }
        if self.rng.chance(20) {
            let most_ms = *self.rng.pick(&SKEWS_MS).expect("there are three");
            let skew_ms = random_skew(&mut self.rng, most_ms);
            self.hosts[host].set_skew_ms(skew_ms);
            self.log_event(format_args!("the clock of h{host} is {skew_ms} ms ahead"));
        }
        self.log_event(format_args!("h{host} starts"));
        self.states[host].is_running = true;
        self.sim.bounce(self.hosts[host].ip());
    }

    /// Ends all faults.
    pub(super) fn end_all_faults(&mut self) {
        self.log_event(format_args!("all faults end"));
        self.medium.set_fault_rates(0, 0);
        self.sim.set_max_message_latency(LATENCY_CALM);
        self.heal_partitions();
        if self.bug == Some(AgentSimBug::NeverHeals)
            && let Some(cut) = self.member_hosts().first().copied()
        {
            for other in (0..self.hosts.len()).filter(|other| *other != cut) {
                self.sim.partition(self.hosts[cut].ip(), self.hosts[other].ip());
            }
        }
        self.budget.starts_ms.clear();
        self.budget.releases_ms.clear();
        (0..self.hosts.len()).for_each(|host| self.start_agent(host));
    }
}
