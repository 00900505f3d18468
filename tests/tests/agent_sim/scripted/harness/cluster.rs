//! The hosts of a scripted cluster, and its virtual time.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use peerage_node::node::Node;
use peerage_swim::overlay::ACTIVE_VIEW_MAX;
use peerage_tests::sim::rng::SimRng;
use tempfile::TempDir;
use turmoil::Sim;

use super::liveness::Report;
use super::{TIMEOUT, log};
use crate::host::Host;
use crate::panics;
use crate::wire::SimMedium;

/// Simulated time per step. It is the resolution of all measured latencies.
const STEP: Duration = Duration::from_millis(5);

/// Latency of every packet. A packet is delivered in the step after the one that sent it.
const LATENCY: Duration = Duration::from_millis(1);

/// How long a new cluster runs before a test begins. It outlasts the failure detector's startup
/// period of 10 s.
const WARM_UP: Duration = Duration::from_secs(11);

pub(crate) struct Cluster {
    pub(super) sim: Sim<'static>,
    pub(super) hosts: Vec<Arc<Host>>,
    /// The events of all agents since the cluster was formed.
    pub(super) reports: Vec<Report>,
    /// For each host, the number of the last event in `reports`.
    pub(super) event_cursors: Vec<u64>,
    medium: Arc<SimMedium>,
    rng: SimRng,
    backups: TempDir,
}

impl Cluster {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = SimRng::new(seed);
        let sim = turmoil::Builder::new()
            .rng_seed(rng.next_u64())
            .tick_duration(STEP)
            .min_message_latency(LATENCY)
            .max_message_latency(LATENCY)
            .simulation_duration(Duration::MAX)
            .udp_capacity(4096)
            .build();
        Self {
            sim,
            hosts: Vec::new(),
            reports: Vec::new(),
            event_cursors: Vec::new(),
            medium: SimMedium::new(SimRng::new(rng.next_u64())),
            rng,
            backups: tempfile::tempdir().expect("a temporary directory can be created"),
        }
    }

    /// Adds a host, whose agent starts in the next step, and returns its index.
    pub(crate) fn add_host(&mut self) -> usize {
        let number = self.hosts.len();
        let (seed, medium) = (self.rng.next_u64(), self.medium.clone());
        let backups = self.backups.path().join(number.to_string());
        let host = Host::new(number, seed, 0, None, medium, backups, ACTIVE_VIEW_MAX);
        self.hosts.push(host.clone());
        self.event_cursors.push(0);
        self.sim.host(host.ip(), move || host.clone().run_agent());
        number
    }

    /// Adds a host that runs `program` instead of an agent.
    pub(crate) fn add_foreign_host(
        &mut self,
        ip: Ipv4Addr,
        program: impl Future<Output = turmoil::Result> + 'static,
    ) {
        self.sim.client(IpAddr::from(ip), program);
    }

    /// Adds hosts until there are `size`, and forms a cluster that host 0 creates.
    pub(crate) fn form(&mut self, size: usize) {
        while self.hosts.len() < size {
            self.add_host();
        }
        self.wait_until("all agents start", TIMEOUT, |cluster| {
            cluster.hosts.iter().all(|host| host.node().is_some())
        });
        self.create_cluster(0);
        (1..size).for_each(|host| self.join(host, 0));
        self.wait_all_alive(TIMEOUT);
        self.run_for(WARM_UP);
        self.reports.clear();
    }

    pub(crate) fn host(&self, host: usize) -> &Host {
        &self.hosts[host]
    }

    /// Returns the node of a running agent. Drop it before the agent is killed, or its socket stays
    /// bound.
    #[track_caller]
    pub(crate) fn node(&self, host: usize) -> Arc<Node> {
        self.hosts[host].node().expect("the agent runs")
    }

    /// Returns the hosts whose agents are running.
    pub(crate) fn running(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|host| self.hosts[*host].node().is_some()).collect()
    }

    pub(crate) fn medium(&self) -> &Arc<SimMedium> {
        &self.medium
    }

    pub(crate) fn now(&self) -> Duration {
        self.sim.elapsed()
    }

    pub(crate) fn run_for(&mut self, duration: Duration) {
        let end = self.now() + duration;
        while self.now() < end {
            self.step();
        }
    }

    /// Runs until `is_done` holds, and returns how long that took. Panics if it takes longer than
    /// `limit`.
    #[track_caller]
    pub(crate) fn wait_until(
        &mut self,
        what: &str,
        limit: Duration,
        mut is_done: impl FnMut(&mut Self) -> bool,
    ) -> Duration {
        let start = self.now();
        loop {
            let is_done = is_done(self);
            let elapsed = self.now() - start;
            assert!(elapsed <= limit, "not within {limit:?}: {what}");
            if is_done {
                return elapsed;
            }
            self.step();
        }
    }

    fn step(&mut self) {
        log::set_time(self.now());
        self.sim.step().expect("no host fails");
        assert_eq!(panics::first_panic(), None, "a task panicked");
        for host in &self.hosts {
            assert_eq!(host.take_exit_error(), None, "the agent of {} failed", host.name());
        }
        self.collect_reports();
    }
}
