//! One simulation run: hosts, a network and a seeded event queue, with invariants checked after
//! each event.

mod faults;
mod final_checks;
mod operators;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use peerage_crdt::Limits;
use peerage_types::id::NodeId;

use self::faults::FaultBudget;
use super::host::{Host, HostState};
use super::injected_bugs::InjectedBug;
use super::invariant::{Invariant, InvariantViolation, ensure_invariant};
use super::ledger::Ledger;
use super::log::EventLog;
use super::network::{HostId, Message, Network};
use super::process::{Effect, Process};
use super::rng::SimRng;

/// Duration of the fault-injection phase, in simulated milliseconds.
const FAULT_PHASE_MS: u64 = 1500;

/// Number of spare hosts that may be admitted during the fault phase.
const NEWCOMERS: usize = 2;

/// Maximum normal commit latency, in milliseconds. One commit in ten takes ten times as long.
const STORE_MS_MAX: u64 = 8;

/// Time for which an agent keeps running after it has left the cluster, in milliseconds.
const LEAVING_MS: u64 = 100;

/// Maximum number of all-pairs sync rounds for the members to converge after the faults end.
const ROUNDS_MAX: usize = 20;

/// Maximum number of consecutive events before the run counts as livelocked.
const EVENTS_MAX: usize = 50_000;

/// A scheduled event.
#[derive(Debug)]
enum Event {
    Arrive(Message),
    Stored { host: HostId, run: u64 },
    Start(HostId),
    Stop { host: HostId, run: u64 },
    Operate,
    Fault,
    Sync,
    GcRound,
}

/// The result of a simulation run.
#[derive(Debug)]
pub struct SimOutcome {
    /// The event log.
    pub log: EventLog,
    /// The invariant violation that ended the run, if any.
    pub violation: Option<InvariantViolation>,
    /// Number of acknowledged writes.
    pub acknowledged: usize,
}

/// The complete state of a simulation run.
#[derive(Debug)]
pub struct Simulation {
    time_ms: u64,
    hosts: Vec<Host>,
    ledger: Ledger,
    limits: Limits,
    rng: SimRng,
    /// Pending events, ordered by time and then by scheduling order.
    queue: BTreeMap<(u64, u64), Event>,
    /// Number of events scheduled so far.
    events: u64,
    /// Number of sessions opened so far, used for session IDs.
    sessions: u64,
    network: Network,
    budget: FaultBudget,
    /// The host of the latest operator action.
    last_operated: Option<HostId>,
    log: EventLog,
    bug: Option<InjectedBug>,
}

impl Simulation {
    /// Runs the simulation for a seed: creates and grows a cluster, injects faults, heals them, and
    /// checks that nothing was lost.
    pub fn run_with_seed(seed: u64, bug: Option<InjectedBug>) -> SimOutcome {
        let mut rng = SimRng::new(seed);
        let members = rng.between(5, 7) as usize;
        let mut world = Self {
            time_ms: 0,
            hosts: (0..members + NEWCOMERS).map(Host::new).collect(),
            ledger: Ledger::default(),
            limits: random_limits(&mut rng),
            queue: BTreeMap::new(),
            events: 0,
            sessions: 0,
            network: Network::default(),
            budget: FaultBudget::new(&mut rng),
            last_operated: None,
            log: EventLog::new(),
            bug,
            rng,
        };
        let broken = world.run_phases(members).err();
        let acknowledged = world.ledger.entries().filter(|(_, e)| e.acknowledged).count();
        SimOutcome { log: world.log, violation: broken, acknowledged }
    }

    fn run_phases(&mut self, members: usize) -> Result<(), InvariantViolation> {
        self.create_cluster()?;
        for newcomer in 1..members {
            let seed = HostId(self.rng.below(newcomer as u64) as usize);
            self.admit_host(seed, HostId(newcomer))?;
            self.run_until_idle()?;
        }
        self.network = Network::random_faulty(&mut self.rng);
        for event in [Event::Operate, Event::Fault, Event::Sync, Event::GcRound] {
            self.schedule(1, event);
        }
        self.run_until_idle()?;
        self.heal_and_converge()?;
        final_checks::check_final_invariants(self)?;
        // Garbage collection must not change the visible state.
        for id in self.host_ids() {
            self.propose_gc(id)?;
            self.run_until_idle()?;
        }
        self.heal_and_converge()?;
        final_checks::check_final_invariants(self)
    }

    /// Makes a node propose a GC round.
    fn propose_gc(&mut self, id: HostId) -> Result<(), InvariantViolation> {
        let now = self.hosts[id.0].now(self.time_ms);
        let process = self.hosts[id.0].process.as_mut();
        let process = process.filter(|process| process.is_member() && !process.is_resyncing());
        let Some(process) = process else { return Ok(()) };
        let effects = process.propose_gc(now);
        self.apply_effects(id, effects)
    }

    fn create_cluster(&mut self) -> Result<(), InvariantViolation> {
        let founder = HostId(0);
        self.hosts[founder.0].disk.joined = true;
        self.start_agent(founder);
        let id = self.hosts[0].node_id();
        let founding = operators::founding_edits(&mut self.rng, id);
        self.write_on_host(founder, founding.into())?;
        self.run_until_idle()
    }

    /// Processes events until the queue is empty.
    fn run_until_idle(&mut self) -> Result<(), InvariantViolation> {
        for _ in 0..EVENTS_MAX {
            let Some(((time_ms, _), event)) = self.queue.pop_first() else { return Ok(()) };
            self.time_ms = time_ms;
            self.handle_event(event)?;
        }
        ensure_invariant(Invariant::AlwaysWritable, false, || {
            "the simulation never becomes idle".into()
        })
    }

    /// Clears all faults, then runs sync rounds until nothing changes.
    fn heal_and_converge(&mut self) -> Result<(), InvariantViolation> {
        self.log_event(format_args!("all faults end"));
        self.network = Network::default();
        for id in self.host_ids() {
            self.hosts[id.0].disk_fails = false;
            if self.hosts[id.0].state == HostState::Present && self.hosts[id.0].process.is_none() {
                self.start_agent(id);
            }
        }
        let mut before = Vec::new();
        for _ in 0..ROUNDS_MAX {
            let state: Vec<_> =
                self.running_processes().map(|p| (p.digest(), p.knows_it_was_removed())).collect();
            if state == before {
                return Ok(());
            }
            before = state;
            for (a, b) in self.diverged_pairs() {
                self.open_session(a, b)?;
                self.run_until_idle()?;
            }
        }
        ensure_invariant(Invariant::AlwaysWritable, false, || "the members never agree".into())
    }

    fn running_processes(&self) -> impl Iterator<Item = &Process> {
        self.hosts.iter().filter_map(|host| host.process.as_ref())
    }

    fn host_ids(&self) -> impl Iterator<Item = HostId> + use<> {
        (0..self.hosts.len()).map(HostId)
    }

    fn host_of(&self, node: NodeId) -> Option<HostId> {
        self.host_ids().find(|id| self.hosts[id.0].node_id() == node)
    }

    /// Returns the pairs `(a, b)` of running nodes that need to sync: `b` is in the roster of `a`,
    /// and their digests differ.
    fn diverged_pairs(&self) -> Vec<(HostId, HostId)> {
        let mut pairs = Vec::new();
        for a in self.host_ids() {
            let Some(from) = self.hosts[a.0].member_process() else { continue };
            for b in from.peers().into_iter().filter_map(|node| self.host_of(node)) {
                let to = self.hosts[b.0].process.as_ref();
                if to.is_some_and(|to| !to.knows_it_was_removed() && to.digest() != from.digest()) {
                    pairs.push((a, b));
                }
            }
        }
        pairs
    }

    fn handle_event(&mut self, event: Event) -> Result<(), InvariantViolation> {
        match event {
            Event::Arrive(message) => self.deliver_message(message),
            Event::Stored { host, run } => self.finish_commit(host, run),
            Event::Start(id) => {
                let host = &self.hosts[id.0];
                if host.process.is_none() && host.state == HostState::Present {
                    self.start_agent(id);
                }
                self.hosts[id.0].check_nothing_lost()
            }
            Event::Stop { host, run } => {
                if self.current_run_number(host) == Some(run) {
                    self.log_event(format_args!("{host} has left"));
                    self.hosts[host.0].process = None;
                    self.hosts[host.0].state = HostState::Left;
                }
                Ok(())
            }
            Event::Operate => {
                self.reschedule(5, 45, Event::Operate);
                self.run_random_operator_action()
            }
            Event::Fault => {
                self.reschedule(40, 160, Event::Fault);
                self.inject_fault()
            }
            Event::GcRound => {
                self.reschedule(20, 120, Event::GcRound);
                let any = HostId(self.rng.below(self.hosts.len() as u64) as usize);
                self.propose_gc(any)
            }
            Event::Sync => {
                self.reschedule(20, 60, Event::Sync);
                let pairs = self.diverged_pairs();
                match self.rng.pick(&pairs).copied() {
                    Some((a, b)) => self.open_session(a, b),
                    None => Ok(()),
                }
            }
        }
    }

    fn current_run_number(&self, host: HostId) -> Option<u64> {
        self.hosts[host.0].process.as_ref().map(|p| p.run)
    }

    /// Schedules an event. Events in the same millisecond run in scheduling order.
    fn schedule(&mut self, after_ms: u64, event: Event) {
        self.events += 1;
        self.queue.insert((self.time_ms + after_ms, self.events), event);
    }

    /// Schedules a recurring event after a random delay, unless the fault phase is over by then.
    fn reschedule(&mut self, low_ms: u64, high_ms: u64, event: Event) {
        let after_ms = self.rng.between(low_ms, high_ms);
        if self.time_ms + after_ms < FAULT_PHASE_MS {
            self.schedule(after_ms, event);
        }
    }

    fn log_event(&mut self, event: fmt::Arguments<'_>) {
        self.log.record(self.time_ms, event);
    }

    fn pick_incarnation(&mut self, id: HostId) -> u64 {
        match self.bug {
            Some(InjectedBug::ReusesIncarnation) => id.0 as u64,
            _ => self.rng.next_u64(),
        }
    }

    fn start_agent(&mut self, id: HostId) {
        let incarnation = self.pick_incarnation(id);
        self.log_event(format_args!("{id} starts as incarnation {incarnation:016x}"));
        let (limits, bug) = (self.limits.clone(), self.bug);
        self.hosts[id.0].start_agent(self.time_ms, incarnation, limits, bug);
    }

    fn deliver_message(&mut self, message: Message) -> Result<(), InvariantViolation> {
        let from = self.hosts[message.from.0].node_id();
        let host = &mut self.hosts[message.to.0];
        let now = host.now(self.time_ms);
        let Some(process) = &mut host.process else { return Ok(()) };
        if process.is_resyncing() {
            self.schedule(1, Event::Arrive(message));
            return Ok(());
        }
        let text = message.to_string();
        let effects = process.receive_message(from, message.vouched, message.body, now);
        self.log_event(format_args!("{text}"));
        self.apply_effects(message.to, effects)
    }

    /// Writes a host's pending commit to its disk. If a disk failure was injected, the agent
    /// instead reloads from disk and the pending writes fail.
    fn finish_commit(&mut self, id: HostId, run: u64) -> Result<(), InvariantViolation> {
        if self.current_run_number(id) != Some(run) {
            return Ok(());
        }
        let lies = self.bug == Some(InjectedBug::DiskLies) && self.rng.chance(5);
        let host = &mut self.hosts[id.0];
        let now = host.now(self.time_ms);
        if std::mem::take(&mut host.disk_fails) {
            let (incarnation, limits) = (self.pick_incarnation(id), self.limits.clone());
            self.log_event(format_args!(
                "{id} cannot store, and is incarnation {incarnation:016x}"
            ));
            self.hosts[id.0].fail_commit(self.time_ms, incarnation, limits);
            return self.hosts[id.0].check_nothing_lost();
        }
        let Some(process) = &mut host.process else { return Ok(()) };
        let ops = process.pending_commit().map_or(&[][..], |commit| &commit.ops);
        host.disk.apply_commit(&ops[..ops.len() - usize::from(lies && !ops.is_empty())]);
        let steps = ops.len();
        let effects = process.on_stored(now);
        self.log_event(format_args!("{id} has stored {steps} steps"));
        self.apply_effects(id, effects)
    }

    /// Checks a process's effects against the invariants and carries them out.
    fn apply_effects(
        &mut self,
        id: HostId,
        effects: Vec<Effect>,
    ) -> Result<(), InvariantViolation> {
        for effect in effects {
            self.hosts[id.0].check_effect_is_durable(&effect)?;
            match effect {
                Effect::Send { to, vouched, body } => {
                    let Some(to) = self.host_of(to) else { continue };
                    let message = Message { from: id, to, vouched, body };
                    let (rng, now_ms) = (&mut self.rng, self.time_ms);
                    for arrival_ms in self.network.arrival_times(rng, now_ms, &message) {
                        self.schedule(arrival_ms - now_ms, Event::Arrive(message.clone()));
                    }
                }
                Effect::Store => {
                    let run = self.current_run_number(id).expect("only a running process asks");
                    let slow = if self.rng.chance(10) { 10 } else { 1 };
                    let after_ms = self.rng.between(1, STORE_MS_MAX) * slow;
                    self.schedule(after_ms, Event::Stored { host: id, run });
                }
                Effect::Acknowledge(dot) => {
                    self.log_event(format_args!("{id} acknowledges {dot:?}"));
                    self.ledger.acknowledge(&dot);
                }
                Effect::Resynced => self.log_event(format_args!("{id} returns")),
                Effect::Joined => self.hosts[id.0].disk.joined = true,
                Effect::Admit(_) | Effect::Show(_) => {}
            }
        }
        self.hosts[id.0].check_nothing_lost()
    }

    fn open_session(&mut self, from: HostId, to: HostId) -> Result<(), InvariantViolation> {
        self.sessions += 1;
        let peer = self.hosts[to.0].node_id();
        let process = self.hosts[from.0].process.as_mut();
        let Some(process) = process.filter(|process| !process.is_resyncing()) else {
            return Ok(());
        };
        let effects = process.open_session(peer, self.sessions);
        self.apply_effects(from, effects)
    }
}

/// Picks random replica limits. A third of the runs use the defaults. Another third keep almost no
/// history, which exercises eviction. The last third have a tiny storage quota, which forces
/// history out and causes writes to be rejected.
fn random_limits(rng: &mut SimRng) -> Limits {
    match rng.below(3) {
        0 => return Limits::default(),
        1 => {
            let total_bytes = rng.between(1_500, 6_000) as usize;
            return Limits { total_bytes, reserve_bytes: 20_000, ..Limits::default() };
        }
        _ => {}
    }
    Limits {
        history_changes: rng.below(3) as usize,
        history_age: Duration::ZERO,
        history_bytes: 0,
        ..Limits::default()
    }
}
