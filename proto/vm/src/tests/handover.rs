//! A seeded simulation of the handover between two hosts.
//!
//! Each write, action and message is a fault point. A run has one fault at a chosen point, or many
//! at random ones. Reports are also delayed, reordered and duplicated. The VM writes to its disk
//! whenever it runs, so a stale copy differs from the current one.

use peerage_guest::vm::MigrationPhase::{self, Aborting, Ready, Receiving, Released, Sending};
use peerage_guest::vm::{HandoverInput, Resolution};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::migration::{Action, Participant, advance};

const SOURCE: usize = 0;
const TARGET: usize = 1;

/// The steps of a run during which faults happen, and the most that it may take to recover.
const FAULTY_STEPS: usize = 60;
const RECOVERY_STEPS_MAX: usize = 2000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// A message is lost, or an action fails without effect.
    Loss,
    /// The worker dies before or after the write or the action takes effect.
    Kill { is_after: bool },
    /// The same, and the host's QEMU is gone too.
    PowerCut { is_after: bool },
}

const FAULTS: [Fault; 5] = [
    Fault::Loss,
    Fault::Kill { is_after: false },
    Fault::Kill { is_after: true },
    Fault::PowerCut { is_after: false },
    Fault::PowerCut { is_after: true },
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Message {
    Start,
    /// The source has paused the VM and has sent this many of its writes.
    Complete(u32),
    /// A worker's phase, on the migration's connection.
    Report(Option<MigrationPhase>),
    /// An agent's phase, which asks for the other's.
    Request(Option<MigrationPhase>),
    Response(Option<MigrationPhase>),
}

impl Message {
    /// Returns whether the message travels on the migration's connection, which is a stream.
    fn is_on_stream(self) -> bool {
        !matches!(self, Self::Request(_) | Self::Response(_))
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Host {
    phase: Option<MigrationPhase>,
    has_worker: bool,
    is_running: bool,
    /// Whether a QEMU has the VM's memory.
    has_memory: bool,
    /// The writes that its copy of the disk has, if that is complete.
    disk: Option<u32>,
}

impl Host {
    /// Returns whether a user could start the VM here.
    fn may_run(&self) -> bool {
        self.disk.is_some() && self.phase.is_none_or(|phase| phase.is_owner() || phase == Sending)
    }
}

struct World {
    hosts: [Host; 2],
    /// The messages on their way, with their recipients.
    network: Vec<(usize, Message)>,
    writes: u32,
    rng: StdRng,
    /// The fault points so far, and the fault that is due at one of them.
    points: usize,
    planned: Option<(usize, Fault)>,
    fault_rate: f64,
    had_power_cut: bool,
    trace: Vec<String>,
}

impl World {
    fn new(seed: u64, planned: Option<(usize, Fault)>, fault_rate: f64) -> Self {
        let source = Host { is_running: true, has_memory: true, disk: Some(0), ..Host::default() };
        let mut world = Self {
            hosts: [source, Host::default()].map(|host| Host { has_worker: true, ..host }),
            network: Vec::new(),
            writes: 0,
            rng: StdRng::seed_from_u64(seed),
            points: 0,
            planned,
            fault_rate,
            had_power_cut: false,
            trace: vec![format!("seed {seed}, {planned:?}")],
        };
        if (Side { world: &mut world, me: SOURCE }).store(Some(Sending)).is_ok() {
            world.network = vec![(TARGET, Message::Start)];
        }
        world
    }

    fn fault(&mut self) -> Option<Fault> {
        self.points += 1;
        let random_fault = FAULTS[self.rng.random_range(..FAULTS.len())];
        let is_random_due = self.rng.random_bool(self.fault_rate);
        let fault = match self.planned {
            Some((point, fault)) if point == self.points => fault,
            _ if is_random_due => random_fault,
            _ => return None,
        };
        self.trace.push(format!("{fault:?}"));
        Some(fault)
    }

    /// Makes a change on a host, unless a fault gets in the way.
    fn attempt(&mut self, me: usize, change: impl FnOnce(&mut Host)) -> Result<(), Fault> {
        let fault = self.fault();
        if let None | Some(Fault::Kill { is_after: true } | Fault::PowerCut { is_after: true }) =
            fault
        {
            change(&mut self.hosts[me]);
        }
        if let Some(Fault::PowerCut { .. }) = fault {
            self.hosts[me].is_running = false;
            self.hosts[me].has_memory = false;
            self.had_power_cut = true;
        }
        self.hosts[me].has_worker &= fault.is_none();
        self.check();
        match fault {
            Some(fault) => Err(fault),
            None => Ok(()),
        }
    }

    /// Lets the VM write, and checks what must hold at every moment.
    fn check(&mut self) {
        for host in self.hosts.iter_mut().filter(|host| host.is_running) {
            assert_eq!(host.disk, Some(self.writes), "a stale copy runs: {:#?}", self.trace);
            self.writes += 1;
            host.disk = Some(self.writes);
        }
        let hosts = &self.hosts;
        let trace = &self.trace;
        let is_current = |host: &Host| host.disk == Some(self.writes);
        assert!(!hosts.iter().all(|host| host.is_running), "it runs twice: {trace:#?}");
        assert!(!hosts.iter().all(Host::may_run), "it has two owners: {trace:#?}");
        assert!(hosts.iter().any(is_current), "it is lost: {trace:#?}");
        assert!(
            hosts.iter().all(|host| !host.may_run() || is_current(host)),
            "a stale owner: {trace:#?}"
        );
    }

    fn advance(&mut self, me: usize, input: HandoverInput) {
        // An error is an injected fault, whose effects `attempt` has already applied.
        let _ = advance(&mut Side { world: self, me }, input);
    }

    fn deliver(&mut self, me: usize, message: Message) {
        self.trace.push(format!("{me} gets {message:?} as {:?}", self.hosts[me]));
        let Host { phase, has_worker, .. } = self.hosts[me];
        if self.attempt_delivery(me).is_err() {
            return;
        }
        match (message, has_worker) {
            (Message::Start, true) => drop(Side { world: self, me }.store(Some(Receiving))),
            (Message::Report(Some(Receiving)), true) if phase == Some(Sending) => {
                let paused = self.attempt(me, |host| host.is_running = false);
                if paused.is_ok() {
                    self.network.push((TARGET, Message::Complete(self.writes)));
                }
            }
            (Message::Complete(writes), true) if phase == Some(Receiving) => {
                let stored = self.attempt(me, |host| {
                    host.disk = Some(writes);
                    host.has_memory = true;
                });
                if stored.is_ok() {
                    self.advance(me, HandoverInput::Transferred);
                }
            }
            (Message::Report(peer), true) => self.advance(me, HandoverInput::Peer(peer)),
            (Message::Request(peer) | Message::Response(peer), false) => {
                self.advance(me, HandoverInput::Interrupted);
                if self.hosts[me].phase != Some(Sending) {
                    self.advance(me, HandoverInput::Peer(peer));
                }
            }
            _ => {}
        }
        if matches!(message, Message::Request(_)) {
            self.network.push((1 - me, Message::Response(self.hosts[me].phase)));
        }
    }

    /// A lost message does not end the worker: only its timeout does, later.
    fn attempt_delivery(&mut self, me: usize) -> Result<(), Fault> {
        let had_worker = self.hosts[me].has_worker;
        let result = self.attempt(me, |_| {});
        if result == Err(Fault::Loss) {
            self.hosts[me].has_worker = had_worker;
        }
        result
    }

    /// Delivers a message, or has a timer expire if none is on its way, and sometimes before that.
    fn step(&mut self) {
        let me = self.rng.random_range(..2_usize);
        if self.network.is_empty() || self.rng.random_bool(self.fault_rate) {
            self.trace.push(format!("{me} times out as {:?}", self.hosts[me]));
            self.hosts[me].has_worker = false;
            self.advance(me, HandoverInput::Interrupted);
            let phase = self.hosts[me].phase;
            if phase.is_some() {
                self.network.push((1 - me, Message::Request(phase)));
            }
            return;
        }

        let mut index = self.rng.random_range(..self.network.len());
        let (recipient, chosen) = self.network[index];
        if chosen.is_on_stream() {
            // The messages of a stream stay in order, so the oldest is delivered instead.
            let mut queue = self.network.iter();
            index =
                queue.position(|(to, message)| *to == recipient && message.is_on_stream()).unwrap();
        }
        let (_, message) = self.network[index];
        let is_duplicated = !message.is_on_stream() && self.rng.random_bool(self.fault_rate);
        if !is_duplicated {
            self.network.remove(index);
        }
        self.deliver(recipient, message);
    }

    /// Runs until both records are gone, and returns the owner.
    fn run(&mut self) -> usize {
        for step in 0..FAULTY_STEPS + RECOVERY_STEPS_MAX {
            if step == FAULTY_STEPS {
                self.fault_rate = 0.0;
            }
            if self.network.is_empty() && self.hosts.iter().all(|host| host.phase.is_none()) {
                let hosts = &self.hosts;
                let trace = &self.trace;
                let owner = hosts.iter().position(Host::may_run).expect("an owner");
                assert!(hosts[owner].is_running || self.had_power_cut, "it is down: {trace:#?}");
                let loser = hosts[1 - owner];
                assert_eq!((loser.disk, loser.has_memory), (None, false), "{trace:#?}");
                return owner;
            }
            self.step();
        }
        panic!("it stays in doubt: {:#?}", &self.trace[..200]);
    }
}

struct Side<'a> {
    world: &'a mut World,
    me: usize,
}

impl Participant for Side<'_> {
    type Error = Fault;

    fn phase(&self) -> Option<MigrationPhase> {
        self.world.hosts[self.me].phase
    }

    fn store(&mut self, phase: Option<MigrationPhase>) -> Result<(), Fault> {
        let world = &mut *self.world;
        let me = self.me;
        world.trace.push(format!("{me} stores {phase:?}"));
        world.attempt(me, |host| host.phase = phase)?;
        if world.hosts[me].has_worker {
            world.network.push((1 - me, Message::Report(phase)));
        }
        world.hosts[me].has_worker &= phase.is_some();
        Ok(())
    }

    fn perform(&mut self, action: Action) -> Result<(), Fault> {
        self.world.trace.push(format!("{} performs {action:?}", self.me));
        self.world.attempt(self.me, |host| match action {
            Action::Restore | Action::Resume => host.is_running = host.has_memory,
            Action::Activate => {
                host.is_running = true;
                host.has_memory = true;
            }
            Action::Stop => {
                host.is_running = false;
                host.has_memory = false;
            }
            Action::Delete => {
                host.is_running = false;
                host.has_memory = false;
                host.disk = None;
            }
        })
    }
}

#[test]
fn one_owner_remains_after_any_fault_at_any_step() {
    let mut owners = [0; 2];
    for seed in 0..20 {
        let mut faultless = World::new(seed, None, 0.0);
        assert_eq!(faultless.run(), TARGET);
        assert!(faultless.points >= 20, "{:#?}", faultless.trace);
        for point in 1..=faultless.points {
            for fault in FAULTS {
                owners[World::new(seed, Some((point, fault)), 0.0).run()] += 1;
            }
        }
    }
    assert!(owners.iter().all(|count| *count > 500), "{owners:?}");
}

#[test]
fn one_owner_remains_after_many_faults() {
    let mut owners = [0; 2];
    for seed in 0..10_000 {
        owners[World::new(seed, None, [0.03, 0.1, 0.3][seed as usize % 3]).run()] += 1;
    }
    assert!(owners.iter().all(|count| *count > 1000), "{owners:?}");
}

/// Returns a world in which the target has voted, and the source has released the VM or has not.
fn in_doubt(is_released: bool) -> World {
    let mut world = World::new(0, None, 0.0);
    let phases = [Some(if is_released { Released } else { Sending }), Some(Ready)];
    while world.hosts.map(|host| host.phase) != phases {
        world.step();
    }
    world.network.clear();
    for host in &mut world.hosts {
        host.has_worker = false;
    }
    world
}

/// `virsh migrate --p2p` resumes the source when the reply to its last call is lost.
#[test]
fn timeout_decides_nothing_once_the_vm_is_released() {
    let mut world = in_doubt(true);
    for me in [SOURCE, TARGET, SOURCE, TARGET] {
        world.advance(me, HandoverInput::Interrupted);
        // A node that has lost its record has not decided either.
        world.advance(me, HandoverInput::Peer(None));
    }
    assert_eq!(
        world.hosts.map(|host| (host.phase, host.is_running)),
        [(Some(Released), false), (Some(Ready), false)]
    );
    assert_eq!(world.run(), TARGET);
}

#[test]
fn node_that_returns_follows_the_decision_of_an_operator() {
    for (me, resolution, is_released, owner) in [
        (SOURCE, Resolution::Keep, true, SOURCE),
        (TARGET, Resolution::Keep, true, TARGET),
        (TARGET, Resolution::Discard, false, SOURCE),
    ] {
        let mut world = in_doubt(is_released);
        world.had_power_cut = true;
        world.advance(me, HandoverInput::Operator(resolution));
        assert_eq!(world.hosts[me].may_run(), resolution == Resolution::Keep);
        assert_ne!(world.hosts[me].phase, Some(Aborting));
        assert_eq!(world.run(), owner);
    }
}
