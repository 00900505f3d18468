//! One simulation run: complete agents on a simulated network, with a sequence of events determined
//! by the seed.
//!
//! One host creates a cluster and the others join at once. Faults are injected and then healed. The
//! cluster must then converge within a time limit without losing data.

mod ledger;
mod operators;
mod promises;
mod rest;
mod trouble;

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use peerage::api::Answer;
use peerage_proto::overlay::{KEPT_MAX, KEPT_MIN};
use peerage_tests::sim::dice::Dice;
use peerage_tests::sim::log::EventLog;
use peerage_tests::sim::promise::{Broken, Promise, hold};
use turmoil::Sim;

use self::ledger::Ledger;
use self::promises::Seen;
use self::trouble::{Budget, Fate, Snapshot};
use crate::flaw::Flaw;
use crate::host::{Ask, Host, Said};
use crate::panics;
use crate::wire::Air;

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
const HOSTS_WITH_A_HOSTILE_ONE: usize = 4;
const HOSTILE_PERCENT: u64 = 50;

/// Timeout for an agent to start, in milliseconds.
const START_MAX_MS: u64 = 5_000;

/// Timeout for all hosts to join concurrently on a degraded network, in milliseconds.
const STORM_MAX_MS: u64 = 120_000;

/// Range of the duration of the fault phase, in milliseconds.
const TROUBLED_MS: (u64, u64) = (20_000, 45_000);

/// Percentage of runs whose fault phase ends with a partition that lasts for minutes.
const LONG_CUT_PERCENT: u64 = 6;

/// Interval between invariant checks, in milliseconds.
const LOOK_EVERY_MS: u64 = 100;

/// Bounds on the clock skew, in milliseconds. Each run picks one.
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
    pub(crate) lasted_ms: u64,
    /// Time from the end of the faults until convergence.
    pub(crate) rest_ms: u64,
    /// Number of acknowledged writes.
    pub(crate) acknowledged: usize,
    /// The invariant violation that ended the run, if any.
    pub(crate) broken: Option<Broken>,
}

/// A command that awaits its response.
#[derive(Debug)]
struct Pending {
    host: usize,
    ask: Ask,
    asked_ms: u64,
}

/// The simulation driver's state for one host.
#[derive(Debug)]
struct Life {
    runs: bool,
    fate: Fate,
    /// The token of a pending join. The host retries until it is admitted or permanently refused.
    token: Option<String>,
    snapshot: Option<Snapshot>,
    seen: Seen,
}

pub(crate) struct World<'a> {
    sim: Sim<'a>,
    hosts: Vec<Arc<Host>>,
    lives: Vec<Life>,
    air: Arc<Air>,
    dice: Dice,
    budget: Budget,
    ledger: Ledger,
    pending: BTreeMap<u64, Pending>,
    answered: BTreeMap<u64, Answer<Said>>,
    orders: u64,
    writes: u64,
    /// Join Information issued by members.
    tokens: Vec<String>,
    looked_ms: u64,
    rest_ms: u64,
    /// The compromised host, if the run has one.
    hostile: Option<usize>,
    /// Separate random generator for attacks, so that they do not affect the run's other random
    /// choices.
    malice: Dice,
    log: EventLog,
    flaw: Option<Flaw>,
}

impl World<'_> {
    /// Runs the simulation for `seed`. Agents that leave archive their data below `backups`, which
    /// is their only disk access.
    pub(crate) fn run(seed: u64, flaw: Option<Flaw>, backups: &Path) -> Outcome {
        let mut dice = Dice::new(seed);
        let is_sparse = is_sparse();
        let members = dice.between(if is_sparse { HOSTS.1 } else { HOSTS.0 }, HOSTS.1) as usize;
        let air = Air::new(Dice::new(dice.draw()));
        let mut sim = turmoil::Builder::new()
            .rng_seed(dice.draw())
            .tick_duration(STEP)
            .simulation_duration(Duration::from_secs(24 * 3600))
            .min_message_latency(LATENCY_MIN)
            .max_message_latency(LATENCY_CALM)
            .udp_capacity(4096)
            .build();
        let skew_ms = *dice.pick(&SKEWS_MS).expect("there are three");
        // In every second run, clusters of six or more members use a sparse overlay.
        let connections = if is_sparse || seed % 2 == 1 { KEPT_MIN } else { KEPT_MAX };
        let hosts: Vec<_> = (0..=members)
            .map(|number| {
                let skew_ms = skew(&mut dice, skew_ms);
                let backups = backups.join(number.to_string());
                Host::new(number, dice.draw(), skew_ms, flaw, air.clone(), backups, connections)
            })
            .collect();
        for host in &hosts {
            let host = host.clone();
            sim.host(host.ip(), move || host.clone().live());
        }
        let budget = Budget::new(&mut dice, members);
        let mut world = World {
            sim,
            lives: hosts.iter().map(|_| Life::new()).collect(),
            hosts,
            air,
            dice,
            budget,
            ledger: Ledger::default(),
            pending: BTreeMap::new(),
            answered: BTreeMap::new(),
            orders: 0,
            writes: 0,
            tokens: Vec::new(),
            looked_ms: 0,
            rest_ms: 0,
            hostile: None,
            malice: Dice::new(!seed),
            log: EventLog::new(),
            flaw,
        };
        let broken = world.happen(members).err();
        let (packets, digest) = world.air.sent();
        Outcome {
            digest: digest ^ world.log.digest().rotate_left(1),
            packets,
            lasted_ms: world.now_ms(),
            rest_ms: world.rest_ms,
            acknowledged: world.ledger.kept.len(),
            broken,
            log: world.log,
        }
    }

    fn happen(&mut self, members: usize) -> Result<(), Broken> {
        let late = self.dice.below(2.min(members as u64 - 2) + 1) as usize;
        let early = members - late;
        self.note(format_args!("{early} hosts come in at once, {late} later, and one never"));
        while self.hosts.iter().any(|host| host.node().is_none()) {
            self.step()?;
            hold(Promise::AlwaysWritable, self.now_ms() < START_MAX_MS, || {
                "not all agents start".into()
            })?;
        }
        self.found()?;
        self.weather();
        self.storm(early)?;
        if early >= HOSTS_WITH_A_HOSTILE_ONE && self.malice.chance(HOSTILE_PERCENT) {
            self.hostile = Some(self.malice.between(1, early as u64 - 1) as usize);
        }
        self.be_troubled(early..members)?;
        if self.dice.chance(LONG_CUT_PERCENT) {
            self.stay_parted()?;
        }
        self.heal();
        self.put_the_hostile_one_out()?;
        self.come_to_rest()?;
        self.check_what_was_kept()?;
        self.stay_quiet()?;
        self.try_the_door()
    }

    /// Advances the network and all agents by one step.
    fn step(&mut self) -> Result<(), Broken> {
        let stepped = self.sim.step().map(drop).map_err(|error| error.to_string());
        let failure = stepped.err().or_else(panics::first);
        hold(Promise::AlwaysWritable, failure.is_none(), || {
            format!("an agent failed: {}", failure.unwrap_or_default())
        })?;
        for host in 0..self.hosts.len() {
            for (number, answer) in self.hosts[host].answers() {
                self.take(host, number, answer)?;
            }
            if let Some(cause) = self.hosts[host].gave_up() {
                // The agent is restarted later, as after a crash.
                self.note(format_args!("the agent of h{host} gives up: {cause}"));
                self.stopped(host);
                hold(Promise::AlwaysWritable, self.budget.disk_failed(host), || {
                    format!("the agent of h{host} gave up: {cause}")
                })?;
            }
        }
        if self.now_ms() >= self.looked_ms + LOOK_EVERY_MS {
            self.looked_ms = self.now_ms();
            self.look()?;
        }
        Ok(())
    }

    /// Steps until command `number` has a response. Returns `None` if the agent stopped first.
    fn answer(&mut self, number: u64) -> Result<Option<Answer<Said>>, Broken> {
        while self.pending.contains_key(&number) {
            self.step()?;
        }
        Ok(self.answered.remove(&number))
    }

    /// Sends a command to a host's agent and waits for the response.
    fn ask_and_wait(&mut self, host: usize, ask: Ask) -> Result<Option<Answer<Said>>, Broken> {
        let number = self.ask(host, ask);
        self.answer(number)
    }

    fn now_ms(&self) -> u64 {
        self.sim.elapsed().as_millis() as u64
    }

    fn note(&mut self, event: fmt::Arguments<'_>) {
        self.log.note(self.sim.elapsed().as_millis() as u64, event);
    }
}

impl Life {
    fn new() -> Self {
        Self { runs: true, fate: Fate::There, token: None, snapshot: None, seen: Seen::default() }
    }
}

/// Returns a random clock offset of at most `most_ms` in either direction.
fn skew(dice: &mut Dice, most_ms: i64) -> i64 {
    dice.between(0, 2 * most_ms as u64) as i64 - most_ms
}

/// Returns whether every run uses seven hosts with a sparse overlay.
pub(crate) fn is_sparse() -> bool {
    std::env::var_os("PEERAGE_SPARSE").is_some()
}
