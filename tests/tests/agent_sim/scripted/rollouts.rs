//! Rolling reboots under random crashes, partitions and clock steps. The agents run the real steps,
//! on hosts whose helper and power switch are simulated. `PEERAGE_SEEDS` sets the number of rollouts.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use peerage_api::rollout::{ContinueRollout, GetRollout};
use peerage_crdt::Actor;
use peerage_guests::Guests;
use peerage_helper::{HelperClient, HelperError};
use peerage_helper_proto::{HostRequest, HostResponse};
use peerage_node::node::Node;
use peerage_rollout::{HostCondition, RolloutHost, Rollouts};
use peerage_rollout_proto::updates::{JobStatus, REBOOT, UpdateReport};
use peerage_rollout_proto::{Control, Plan, Rollout, RolloutRecords, RolloutState};
use peerage_swim::liveness::State;
use peerage_tests::sim::rng::SimRng;
use peerage_types::id::NodeId;

use super::harness::{Cluster, simulate};
use crate::env_number;

const HOSTS: usize = 4;
const TICK: Duration = Duration::from_millis(250);

/// How many ticks of a rollout have faults, and how many more it may take.
const FAULTY_TICKS: u64 = 240;
const TICKS_MAX: u64 = 4 * 60 * 45;

/// A reboot that an agent has asked for.
#[derive(Debug)]
struct Reboot {
    host: usize,
    job: String,
    /// The members that the agent did not see as alive at that moment.
    down: BTreeSet<NodeId>,
}

struct SimulatedHost {
    index: usize,
    boot: u64,
    node: Weak<Node>,
    reboots: Arc<Mutex<Vec<Reboot>>>,
}

impl RolloutHost for SimulatedHost {
    async fn request(&self, request: &HostRequest) -> Result<HostResponse, HelperError> {
        let mut reboots = self.reboots.lock().unwrap();
        Ok(match request {
            HostRequest::StartJob { id, .. } => {
                let membership = self.node.upgrade().unwrap().membership().unwrap();
                let is_down = |it: &NodeId| {
                    membership.members.status(it).is_none_or(|it| it.state != State::Alive)
                };
                let down = membership.roster().others(membership.me).filter(is_down).collect();
                reboots.push(Reboot { host: self.index, job: id.clone(), down });
                HostResponse::Allowed
            }
            HostRequest::CheckJob(id) => {
                let has_started = reboots.iter().any(|it| it.host == self.index && it.job == *id);
                HostResponse::Job(has_started.then(|| JobStatus::new(id.clone())))
            }
            _ => HostResponse::Updates(UpdateReport {
                commands: vec![REBOOT.into()],
                ..UpdateReport::default()
            }),
        })
    }

    fn boot_id(&self) -> String {
        self.boot.to_string()
    }

    async fn probe(&self, _: Duration) {}

    async fn condition(&self) -> HostCondition {
        HostCondition::default()
    }
}

struct Simulation<'c> {
    cluster: &'c mut Cluster,
    rng: SimRng,
    tick: u64,
    reboots: Arc<Mutex<Vec<Reboot>>>,
    checked_reboots: usize,
    boots: [u64; HOSTS],
    /// The tick at which each host that is off starts again.
    starts_at: [Option<u64>; HOSTS],
    heals_at: Option<u64>,
    /// The members that an operator has forced the current rollout to go on without.
    given_up: BTreeSet<NodeId>,
    has_waited: bool,
}

#[test]
fn no_node_begins_a_reboot_while_it_knows_a_member_to_be_down_unless_forced() {
    simulate(|cluster| {
        cluster.form(HOSTS);
        let mut simulation = Simulation {
            cluster,
            rng: SimRng::new(env_number("PEERAGE_SEED").unwrap_or_default()),
            tick: 0,
            reboots: Arc::default(),
            checked_reboots: 0,
            boots: [0; HOSTS],
            starts_at: [None; HOSTS],
            heals_at: None,
            given_up: BTreeSet::new(),
            has_waited: false,
        };
        (0..HOSTS).for_each(|host| simulation.spawn_rollouts(host));
        for number in 1..=env_number("PEERAGE_SEEDS").unwrap_or(2).max(2) {
            simulation.run_rollout(number, number % 2 == 0);
        }
        assert!(simulation.has_waited, "no step has met a member that was down");
        assert!(simulation.checked_reboots >= HOSTS, "{:?}", simulation.reboots);
    });
}

impl Simulation<'_> {
    fn run_rollout(&mut self, number: u64, may_force: bool) {
        self.start_rollout(number);
        let started = self.tick;
        loop {
            self.cluster.run_for(TICK);
            self.tick += 1;
            let age = self.tick - started;
            assert!(
                age < TICKS_MAX,
                "rollout {number} does not end: {:?}",
                self.cluster.call(0, GetRollout {})
            );
            self.check_and_perform_reboots();
            self.end_faults();
            if age < FAULTY_TICKS && self.checked_reboots > 0 && self.rng.chance(3) {
                self.inject_fault();
            }
            if age.is_multiple_of(8)
                && self.operate(may_force)
                && age > FAULTY_TICKS
                && self.is_calm()
            {
                return;
            }
        }
    }

    fn start_rollout(&mut self, number: u64) {
        self.given_up.clear();
        let nodes = Vec::from_iter((0..HOSTS).map(|host| self.cluster.host(host).id()));
        self.cluster.run_on(0, move |_, node| async move {
            let rollout = Rollout {
                id: number.to_string(),
                plan: Plan { number, command: REBOOT.into(), nodes, ..Plan::default() },
                control: Control { since_ms: node.now().wall_ms, ..Control::default() },
                cancelled_by: None,
            };
            for (path, edit) in [rollout.proposal_edit(), rollout.control_edit()] {
                node.membership()
                    .unwrap()
                    .replica
                    .write(path, edit, Actor::agent(), false)
                    .await
                    .unwrap();
            }
        });
    }

    fn check_and_perform_reboots(&mut self) {
        let reboots = self.reboots.clone();
        let reboots = reboots.lock().unwrap();
        for (index, reboot) in reboots.iter().enumerate().skip(self.checked_reboots) {
            assert!(
                reboot.down.is_subset(&self.given_up),
                "at {:?}: {reboot:?}",
                self.cluster.now()
            );
            let is_same = |it: &Reboot| it.host == reboot.host && it.job == reboot.job;
            assert!(!reboots[..index].iter().any(is_same), "it reboots twice: {reboot:?}");
            self.boots[reboot.host] += 1;
            self.kill(reboot.host, 1..20);
            // A second failure during a reboot is the case that matters most.
            if index == 0 || self.rng.chance(25) {
                self.kill((reboot.host + 2) % HOSTS, 120..160);
            }
        }
        self.checked_reboots = reboots.len();
    }

    fn inject_fault(&mut self) {
        let host = self.rng.below(HOSTS as u64) as usize;
        match self.rng.below(4) {
            0 => {
                // A crash of the agent, or of the whole host.
                self.boots[host] += self.rng.below(2);
                self.kill(host, 1..160);
            }
            1 if self.heals_at.is_none() => {
                let (one, other): (Vec<_>, Vec<_>) =
                    (0..HOSTS).partition(|it| *it == host || self.rng.chance(25));
                self.cluster.partition(&[&one, &other]);
                self.heals_at = Some(self.tick + self.rng.between(20, 160));
            }
            2 if self.starts_at[host].is_none() => {
                self.cluster.stall(host, Duration::from_secs(self.rng.between(1, 15)));
            }
            _ => {
                self.cluster.host(host).set_skew_ms(self.rng.below(180_000) as i64 - 90_000);
                self.kill(host, 1..4);
            }
        }
    }

    fn kill(&mut self, host: usize, ticks: Range<u64>) {
        if self.starts_at[host].is_none() {
            self.cluster.kill(host);
            self.starts_at[host] = Some(self.tick + self.rng.between(ticks.start, ticks.end));
        }
    }

    fn end_faults(&mut self) {
        if self.heals_at.take_if(|at| *at <= self.tick).is_some() {
            self.cluster.medium().routes().unblock_all();
        }
        for host in 0..HOSTS {
            if self.starts_at[host].take_if(|at| *at <= self.tick).is_some() {
                self.cluster.restart(host);
                self.spawn_rollouts(host);
            }
            // Time synchronization corrects a clock after a while. That takes effect at a start.
            if self.starts_at[host].is_none() && self.is_skewed(host) && self.rng.chance(1) {
                self.cluster.host(host).set_skew_ms(0);
                self.kill(host, 1..2);
            }
        }
    }

    fn is_skewed(&mut self, host: usize) -> bool {
        let true_ms = crate::host::START_TIME_MS as u64 + self.cluster.now().as_millis() as u64;
        self.cluster.run_on(host, |_, node| async move { node.now().wall_ms }).abs_diff(true_ms)
            > 500
    }

    fn is_calm(&mut self) -> bool {
        self.heals_at.is_none()
            && self.starts_at == [None; HOSTS]
            && !(0..HOSTS).any(|host| self.is_skewed(host))
    }

    /// Continues the rollout on any node, as an impatient operator would. Returns whether it is done.
    fn operate(&mut self, may_force: bool) -> bool {
        let Some(&host) = self.rng.pick(&self.cluster.running()) else { return false };
        let Ok(Some(status)) = self.cluster.call(host, GetRollout {}) else { return false };
        self.has_waited |=
            status.steps.iter().any(|step| step.message.contains("cannot be reached"));
        let force = may_force && self.rng.chance(20);
        if self.cluster.call(host, ContinueRollout { skip: false, force }).is_ok() && force {
            let records = self.cluster.run_on(host, |_, node| async move {
                node.membership().unwrap().replica.read(RolloutRecords::of).await.unwrap()
            });
            self.given_up.extend(records.latest.unwrap().control.skipped);
        }
        status.state == RolloutState::Done
    }

    fn spawn_rollouts(&mut self, index: usize) {
        let (boot, reboots) = (self.boots[index], self.reboots.clone());
        self.cluster.run_on(index, move |_, node| async move {
            let nowhere = Path::new("/nonexistent");
            let guests = Guests::disabled(node.clone(), HelperClient::at(nowhere.into()), nowhere);
            let host = SimulatedHost { index, boot, node: Arc::downgrade(&node), reboots };
            Rollouts::spawn(node, guests, host);
        });
    }
}
