//! One simulation run: complete agents on a simulated network, with a sequence of events determined
//! by the seed.
//!
//! One host creates a cluster and the others join at once. Faults are injected and then healed. The
//! cluster must then converge within a time limit without losing data.

mod convergence;
mod faults;
mod invariants;
mod ledger;
mod operators;

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use peerage_api::ApiResult;
use peerage_swim::overlay::{ACTIVE_VIEW_MAX, ACTIVE_VIEW_MIN};
use peerage_tests::sim::invariant::{Invariant, InvariantViolation, ensure_invariant};
use peerage_tests::sim::log::EventLog;
use peerage_tests::sim::rng::SimRng;
use turmoil::Sim;

use self::faults::{HostLifecycle, SimFaultBudget, Snapshot};
use self::invariants::HostObservations;
use self::ledger::Ledger;
use crate::host::{Host, SimCommand, SimReply};
use crate::injected_bugs::AgentSimBug;
use crate::panics;
use crate::wire::SimMedium;

/// Simulated time per step.
const STEP: Duration = Duration::from_millis(5);

/// Minimum packet latency.
const LATENCY_MIN: Duration = Duration::from_millis(1);

/// Maximum packet latency without faults.
const LATENCY_CALM: Duration = Duration::from_millis(30);
const LATENCY_WORST: Duration = Duration::from_millis(300);

/// Minimum and maximum number of hosts, not counting the one that is never admitted.
const HOSTS: (u64, u64) = (3, 7);

/// Minimum number of hosts for a run to include a compromised one.
const HOSTS_MIN_FOR_ATTACKER: usize = 4;
const HOSTILE_PERCENT: u64 = 50;

/// Timeout for an agent to start, in milliseconds.
const START_MAX_MS: u64 = 5_000;

/// Timeout for all hosts to join concurrently on a degraded network, in milliseconds.
const JOIN_STORM_MAX_MS: u64 = 120_000;

/// Range of the duration of the fault phase, in milliseconds.
const FAULT_PHASE_MS: (u64, u64) = (20_000, 45_000);

/// Percentage of runs whose fault phase ends with a partition that lasts for minutes.
const LONG_PARTITION_PERCENT: u64 = 6;

/// Interval between invariant checks, in milliseconds.
const CHECK_INTERVAL_MS: u64 = 100;

/// The possible values for the maximum clock skew, in milliseconds. Each run picks one of them.
const SKEWS_MS: [i64; 3] = [0, 900, 20_000];

/// The result of a run.
#[derive(Debug)]
pub(crate) struct Outcome {
    /// The event log.
    pub(crate) log: EventLog,
    /// Digest of all events and all network traffic.
    pub(crate) digest: u64,
    /// Number of packets sent.
    pub(crate) packets: u64,
    /// Simulated duration of the run.
    pub(crate) duration_ms: u64,
    /// Time from the end of the faults until convergence.
    pub(crate) convergence_ms: u64,
    /// Number of acknowledged writes.
    pub(crate) acknowledged: usize,
    /// The invariant violation that ended the run, if any.
    pub(crate) violation: Option<InvariantViolation>,
}

/// A command that awaits its response.
#[derive(Debug)]
struct PendingSimCommand {
    host: usize,
    command: SimCommand,
    sent_ms: u64,
}

/// The simulation driver's state for one host.
#[derive(Debug)]
struct SimHostState {
    is_running: bool,
    lifecycle: HostLifecycle,
    /// The join token, while this host is trying to join. The host retries until it is admitted or
    /// permanently refused.
    token: Option<String>,
    snapshot: Option<Snapshot>,
    observations: HostObservations,
}

pub(crate) struct AgentSimulation<'a> {
    sim: Sim<'a>,
    hosts: Vec<Arc<Host>>,
    states: Vec<SimHostState>,
    medium: Arc<SimMedium>,
    rng: SimRng,
    budget: SimFaultBudget,
    ledger: Ledger,
    pending: BTreeMap<u64, PendingSimCommand>,
    replies: BTreeMap<u64, ApiResult<SimReply>>,
    command_count: u64,
    writes: u64,
    /// The join tokens that members have issued so far.
    tokens: Vec<String>,
    checked_ms: u64,
    convergence_ms: u64,
    /// The compromised host, if the run has one.
    compromised_host: Option<usize>,
    /// Separate random generator for attacks, so that they do not affect the run's other random
    /// choices.
    attack_rng: SimRng,
    log: EventLog,
    bug: Option<AgentSimBug>,
}

impl AgentSimulation<'_> {
    /// Runs the simulation for `seed`. An agent that leaves the cluster archives its data in the
    /// directory `backups`. Nothing else touches the real file system.
    pub(crate) fn run_with_seed(seed: u64, bug: Option<AgentSimBug>, backups: &Path) -> Outcome {
        let mut rng = SimRng::new(seed);
        let is_sparse = is_sparse_mode();
        let members = rng.between(if is_sparse { HOSTS.1 } else { HOSTS.0 }, HOSTS.1) as usize;
        let medium = SimMedium::new(SimRng::new(rng.next_u64()));
        let mut sim = turmoil::Builder::new()
            .rng_seed(rng.next_u64())
            .tick_duration(STEP)
            .simulation_duration(Duration::from_secs(24 * 3600))
            .min_message_latency(LATENCY_MIN)
            .max_message_latency(LATENCY_CALM)
            .udp_capacity(4096)
            .build();
        let skew_ms = *rng.pick(&SKEWS_MS).expect("there are three");
        // Odd seeds use the smallest connection limit, so that a cluster of six or more members is
        // not fully connected.
        let connections =
            if is_sparse || seed % 2 == 1 { ACTIVE_VIEW_MIN } else { ACTIVE_VIEW_MAX };
        let hosts: Vec<_> = (0..=members)
            .map(|number| {
                let skew_ms = random_skew(&mut rng, skew_ms);
                let backups = backups.join(number.to_string());
                Host::new(
                    number,
                    rng.next_u64(),
                    skew_ms,
                    bug,
                    medium.clone(),
                    backups,
                    connections,
                )
            })
            .collect();
        for host in &hosts {
            let host = host.clone();
            sim.host(host.ip(), move || host.clone().run_agent());
        }
        let budget = SimFaultBudget::new(&mut rng, members);
        let mut world = AgentSimulation {
            sim,
            states: hosts.iter().map(|_| SimHostState::new()).collect(),
            hosts,
            medium,
            rng,
            budget,
            ledger: Ledger::default(),
            pending: BTreeMap::new(),
            replies: BTreeMap::new(),
            command_count: 0,
            writes: 0,
            tokens: Vec::new(),
            checked_ms: 0,
            convergence_ms: 0,
            compromised_host: None,
            attack_rng: SimRng::new(!seed),
            log: EventLog::new(),
            bug,
        };
        let broken = world.run_phases(members).err();
        let (packets, digest) = world.medium.count_and_digest();
        Outcome {
            digest: digest ^ world.log.digest().rotate_left(1),
            packets,
            duration_ms: world.now_ms(),
            convergence_ms: world.convergence_ms,
            acknowledged: world.ledger.writes.len(),
            violation: broken,
            log: world.log,
        }
    }

    fn run_phases(&mut self, members: usize) -> Result<(), InvariantViolation> {
        let late = self.rng.below(2.min(members as u64 - 2) + 1) as usize;
        let early = members - late;
        self.log_event(format_args!("{early} hosts come in at once, {late} later, and one never"));
        while self.hosts.iter().any(|host| host.node().is_none()) {
            self.step()?;
            ensure_invariant(Invariant::AlwaysWritable, self.now_ms() < START_MAX_MS, || {
                "not all agents start".into()
            })?;
        }
        self.create_cluster()?;
        self.randomize_network();
        self.join_concurrently(early)?;
        if early >= HOSTS_MIN_FOR_ATTACKER && self.attack_rng.chance(HOSTILE_PERCENT) {
            self.compromised_host = Some(self.attack_rng.between(1, early as u64 - 1) as usize);
        }
        self.run_fault_phase(early..members)?;
        if self.rng.chance(LONG_PARTITION_PERCENT) {
            self.run_long_partition()?;
        }
        self.end_all_faults();
        self.remove_compromised_host()?;
        self.wait_for_convergence()?;
        self.check_acknowledged_writes()?;
        self.check_quiescence()?;
        self.check_admission()
    }

    /// Advances the network and all agents by one step.
    fn step(&mut self) -> Result<(), InvariantViolation> {
        let stepped = self.sim.step().map(drop).map_err(|error| error.to_string());
        let failure = stepped.err().or_else(panics::first_panic);
        ensure_invariant(Invariant::AlwaysWritable, failure.is_none(), || {
            format!("an agent failed: {}", failure.unwrap_or_default())
        })?;
        for host in 0..self.hosts.len() {
            for (number, answer) in self.hosts[host].take_replies() {
                self.handle_reply(host, number, answer)?;
            }
            if let Some(cause) = self.hosts[host].take_exit_error() {
                // The agent exited with an error. Treat this like a crash, and schedule a restart.
                self.log_event(format_args!("the agent of h{host} gives up: {cause}"));
                self.on_agent_stopped(host);
                ensure_invariant(
                    Invariant::AlwaysWritable,
                    self.budget.has_disk_failed(host),
                    || format!("the agent of h{host} gave up: {cause}"),
                )?;
            }
        }
        if self.now_ms() >= self.checked_ms + CHECK_INTERVAL_MS {
            self.checked_ms = self.now_ms();
            self.check_invariants()?;
        }
        Ok(())
    }

    /// Steps until command `number` has a response. Returns `None` if the agent stopped first.
    fn wait_for_reply(
        &mut self,
        number: u64,
    ) -> Result<Option<ApiResult<SimReply>>, InvariantViolation> {
        while self.pending.contains_key(&number) {
            self.step()?;
        }
        Ok(self.replies.remove(&number))
    }

    /// Sends a command to a host's agent and waits for the response.
    fn send_and_wait(
        &mut self,
        host: usize,
        command: SimCommand,
    ) -> Result<Option<ApiResult<SimReply>>, InvariantViolation> {
        let number = self.send_command(host, command);
        self.wait_for_reply(number)
    }

    fn now_ms(&self) -> u64 {
        self.sim.elapsed().as_millis() as u64
    }

    fn log_event(&mut self, event: fmt::Arguments<'_>) {
        self.log.record(self.sim.elapsed().as_millis() as u64, event);
    }
}

impl SimHostState {
    fn new() -> Self {
        Self {
            is_running: true,
            lifecycle: HostLifecycle::Present,
            token: None,
            snapshot: None,
            observations: HostObservations::default(),
        }
    }
}

/// Returns a random clock offset of at most `most_ms` in either direction.
fn random_skew(rng: &mut SimRng, max_ms: i64) -> i64 {
    rng.between(0, 2 * max_ms as u64) as i64 - max_ms
}

/// Returns whether `PEERAGE_SPARSE` is set, which makes every run use seven hosts that are not
/// fully connected.
pub(crate) fn is_sparse_mode() -> bool {
    std::env::var_os("PEERAGE_SPARSE").is_some()
}
