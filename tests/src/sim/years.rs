//! Simulates years of a cluster's life: restarts, writes, and members that join, leave and go
//! offline. The network is lossless; the point is to measure the state that accumulates.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use peerage_cluster::roster::{self, Roster};
use peerage_crdt::sync::{SyncFrame, SyncSummary};
use peerage_crdt::{
    Actor, Edit, GcCertificate, GcRejection, Limits, Membership, Outputs, Path, Replica,
    ReplicaSnapshot, SignedChange,
};
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::Keypair;
use peerage_types::time::Now;
use serde_json::json;

use super::disk::Disk;
use super::rng::SimRng;

/// Creation time of the cluster, in milliseconds since the Unix epoch.
const FOUNDED_MS: u64 = 1_700_000_000_000;

const DAY_MS: u64 = 24 * 3600 * 1000;

/// Number of distinct documents that the random writes go to.
const DOCUMENTS: u64 = 12;

/// One host, with its disk.
#[derive(Debug)]
struct Host {
    key: Keypair,
    disk: Disk,
    replica: Replica,
    is_offline: bool,
}

/// A simulated cluster with instant message delivery.
#[derive(Debug)]
pub struct LongTermSim {
    hosts: Vec<Host>,
    rng: SimRng,
    time_ms: u64,
    /// Number of hosts ever created.
    hosts_created: u64,
    largest_change_bytes: usize,
}

/// State sizes at one moment, each the maximum over all online hosts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StateSizes {
    /// Number of writers in the version vector.
    pub writers: usize,
    /// Number of writers that garbage collection has closed, meaning that they can make no more
    /// changes.
    pub closed: usize,
    /// Size of the changes, in bytes.
    pub bytes: usize,
    /// Size of a freshly compacted journal, in bytes.
    pub journal: usize,
    /// Bytes that each side sends in a sync session without differences.
    pub session: usize,
    /// Size of the largest change written since the last measurement, in bytes.
    pub largest_change: usize,
}

/// Returns the key of the `number`th host.
fn host_key(number: u64) -> Keypair {
    let mut seed = [7; 32];
    seed[..8].copy_from_slice(&number.to_be_bytes());
    Keypair::from_seed(seed)
}

fn datacenter_id() -> DataCenterId {
    DataCenterId::founded(&host_key(1).node_id(), FOUNDED_MS)
}

impl LongTermSim {
    /// Creates a cluster of `members` members.
    pub fn new(members: usize, seed: u64) -> Self {
        let (dice, time_ms) = (SimRng::new(seed), FOUNDED_MS);
        let mut years = Self {
            hosts: Vec::new(),
            rng: dice,
            time_ms,
            hosts_created: 0,
            largest_change_bytes: 0,
        };
        let founder = years.new_host();
        let id = founder.key.node_id();
        years.hosts.push(founder);
        years.write_and_replicate(
            0,
            roster::datacenter_path(),
            Roster::create_cluster_edit("Home Lab", time_ms),
        );
        years.admit_node(id);
        (1..members).for_each(|_| years.add_member());
        years
    }

    fn new_host(&mut self) -> Host {
        self.hosts_created += 1;
        let key = host_key(self.hosts_created);
        let replica = Replica::new(datacenter_id(), key.clone(), Limits::default());
        Host { key, disk: Disk::default(), replica, is_offline: false }
    }

    fn now(&self) -> Now {
        Now { mono: Duration::from_millis(self.time_ms), wall_ms: self.time_ms }
    }

    fn admit_node(&mut self, id: NodeId) {
        let name = format!("pve-{}", self.hosts_created).parse().expect("a name");
        let address = SocketAddr::from((Ipv4Addr::new(192, 0, 2, 1), 4747));
        let roster = Roster::of(&self.hosts[0].replica);
        let edit = roster.admission(&id, &name, &[address.into()], None, self.time_ms);
        self.write_and_replicate(0, roster::member_path(&id), edit);
    }

    /// Admits a new host.
    pub fn add_member(&mut self) {
        let newcomer = self.new_host();
        self.admit_node(newcomer.key.node_id());
        self.hosts.push(newcomer);
        let last = self.hosts.len() - 1;
        self.sync_host(last);
    }

    /// Removes a host permanently.
    pub fn remove_member(&mut self, host: usize) {
        let gone = self.hosts.remove(host).key.node_id();
        let by = self.hosts[0].key.node_id();
        let edit = Roster::of(&self.hosts[0].replica).removal(by, self.time_ms);
        self.write_and_replicate(0, roster::member_path(&gone), edit);
    }

    /// Takes a host offline.
    pub fn take_offline(&mut self, host: usize) {
        self.hosts[host].is_offline = true;
    }

    /// Brings a host back online and syncs it.
    pub fn bring_online(&mut self, host: usize) {
        self.hosts[host].is_offline = false;
        self.restart_agent(host);
        self.sync_host(host);
    }

    /// Restarts a host's agent.
    pub fn restart_agent(&mut self, host: usize) {
        let (now, Host { key, disk, replica, .. }) = (self.now(), &mut self.hosts[host]);
        *replica = disk.load_replica(datacenter_id(), key.clone(), Limits::default(), now);
    }

    /// Makes a random write on a host.
    pub fn write_random_setting(&mut self, host: usize) {
        let path = format!("storage/nas{}", self.rng.below(DOCUMENTS));
        let path: Path = path.parse().expect("a path");
        let is_gone = self.hosts[host].replica.document(&path).is_none_or(|d| !d.exists());
        let edit = match self.rng.below(10) {
            0 if !is_gone => Edit { remove: true, ..Edit::default() },
            _ => {
                let field = format!("option-{}", self.rng.below(3)).parse().expect("a field");
                let set = [(field, json!(format!("10.0.0.{}", self.rng.below(250))))].into();
                Edit { set, ..Edit::default() }
            }
        };
        self.write_and_replicate(host, path, edit);
    }

    /// Writes one field of one document on a host.
    pub fn write_field(&mut self, host: usize, value: u64) {
        let set = [("server".parse().expect("a field"), json!(value))].into();
        self.write_and_replicate(
            host,
            "storage/nas".parse().expect("a path"),
            Edit { set, ..Edit::default() },
        );
    }

    fn write_and_replicate(&mut self, host: usize, path: Path, edit: Edit) {
        let (now, incarnation) = (self.now(), self.rng.next_u64());
        let actor = Actor { who: "root".into(), via: "simulation".into() };
        let written = self.hosts[host].replica.write(&path, edit, actor, incarnation, now);
        let (written, outputs) = written.expect("the write is in bounds");
        self.hosts[host].commit_outputs(&outputs);
        let Some(change) = written.change else { return };
        self.largest_change_bytes = self.largest_change_bytes.max(change.bytes().len());
        for other in self.hosts.iter_mut().filter(|host| !host.is_offline) {
            other.receive_change(change.clone(), now);
        }
    }

    /// Syncs `host` with the first online host, in both directions.
    fn sync_host(&mut self, host: usize) {
        let now = self.now();
        let from = self.hosts.iter().position(|h| !h.is_offline).filter(|from| *from != host);
        let from = from.expect("another host is there");
        let cuts = self.hosts[from].replica.stored_gc_watermark().recent_rounds().to_vec();
        for cut in cuts {
            if let Some(outputs) = self.hosts[host].replica.apply_gc(&cut) {
                self.hosts[host].commit_outputs(&outputs);
            }
        }
        if self.hosts[host].replica.gc_watermark().version()
            != self.hosts[from].replica.gc_watermark().version()
        {
            let holdings: ReplicaSnapshot = self.hosts[from].replica.snapshot();
            let returned = self.hosts[host].replica.resync_from(holdings, now);
            self.hosts[host].disk.apply_commit(&returned.commit.ops);
            self.hosts[host].replica = returned.replica;
        }
        for (to, from) in [(host, from), (from, host)] {
            let lacks = self.hosts[to].replica.durable_vector().clone();
            let (changes, seen) = self.hosts[from].replica.delta(&lacks);
            changes.into_iter().for_each(|change| self.hosts[to].receive_change(change, now));
            let outputs = self.hosts[to].replica.absorb(&seen);
            self.hosts[to].commit_outputs(&outputs);
        }
    }

    /// Runs a GC round if all members are online. Returns the number of writers that it closed
    /// (marked as finished) and the number of changes that it dropped.
    pub fn run_gc_round(&mut self) -> Option<(usize, usize)> {
        if self.hosts.iter().any(|host| host.is_offline) {
            return None;
        }
        let (now, roster) = (self.now(), Roster::of(&self.hosts[0].replica));
        let ids = |current: bool| {
            roster.all().filter(|member| member.is_current() == current).map(|m| m.id).collect()
        };
        let members = Membership { current: ids(true), ended: ids(false), ..Membership::default() };
        let mut writing = BTreeSet::new();
        loop {
            let first = &self.hosts[0].replica;
            let before = first.durable_vector();
            let cut = first.propose_gc(&members, before, &writing, false, now)?;
            let objections = self.hosts.iter_mut().map(|host| host.replica.ack_gc(&cut));
            match objections.collect::<Result<Vec<_>, _>>() {
                Ok(consents) => {
                    let ids = self.hosts.iter().map(|host| host.key.node_id());
                    let agreed = GcCertificate { cut, consents: ids.zip(consents).collect() };
                    for host in &mut self.hosts {
                        let outputs = host.replica.apply_gc(&agreed).expect("all have agreed");
                        host.commit_outputs(&outputs);
                    }
                    return Some((agreed.cut.closes.len(), agreed.cut.forgets.len()));
                }
                Err(GcRejection::Writes(writer)) => drop(writing.insert(writer)),
                Err(objection) => panic!("all hear all, and one says {objection:?}"),
            }
        }
    }

    /// Simulates one day with `writes` writes in total. Each host restarts once a week on average.
    pub fn run_day(&mut self, writes: usize) {
        for host in 0..self.hosts.len() {
            if !self.hosts[host].is_offline && self.rng.below(7) == 0 {
                self.restart_agent(host);
            }
        }
        for _ in 0..writes {
            self.time_ms += DAY_MS / writes as u64;
            let here: Vec<usize> =
                (0..self.hosts.len()).filter(|host| !self.hosts[*host].is_offline).collect();
            let host = *self.rng.pick(&here).expect("somebody is there");
            self.write_random_setting(host);
        }
    }

    /// Simulates `days` days of typical use: ten writes a day, one member replaced every month, and
    /// one offline from day 150 to day 240. Calls the callback at the end of each day.
    pub fn run_days(&mut self, days: usize, mut on_day_end: impl FnMut(usize, &mut Self)) {
        for day in 0..days {
            self.run_day(10);
            match day {
                150 => self.take_offline(7),
                240 => self.bring_online(7),
                _ if day % 30 == 29 && !(150..240).contains(&day) => {
                    self.remove_member(3);
                    self.add_member();
                }
                _ => {}
            }
            self.run_gc_round();
            on_day_end(day, self);
        }
    }

    /// Returns the number of members.
    pub fn member_count(&self) -> usize {
        self.hosts.len()
    }

    /// Returns whether all online hosts have the same digest.
    pub fn is_converged(&self) -> bool {
        let here = self.hosts.iter().filter(|host| !host.is_offline);
        here.map(|host| host.replica.digest()).collect::<BTreeSet<_>>().len() == 1
    }

    /// Measures the current state sizes.
    pub fn state_sizes(&mut self) -> StateSizes {
        let here = || self.hosts.iter().filter(|host| !host.is_offline);
        let most = |of: &dyn Fn(&Host) -> usize| here().map(of).max().unwrap_or_default();
        StateSizes {
            writers: most(&|host| host.replica.durable_vector().len()),
            closed: most(&|host| host.replica.gc_watermark().closed_count()),
            bytes: most(&|host| host.replica.bytes()),
            journal: most(&|host| host.disk.size_bytes()),
            session: most(&|host| {
                let (vector, floor) = (
                    host.replica.durable_vector().clone(),
                    host.replica.stored_gc_watermark().version(),
                );
                SyncFrame::Have(SyncSummary {
                    vector,
                    floor,
                    contents: host.replica.content_fingerprint(),
                    salt: 1,
                })
                .encode()
                .len()
            }),
            largest_change: std::mem::take(&mut self.largest_change_bytes),
        }
    }
}

impl Host {
    fn commit_outputs(&mut self, outputs: &Outputs) {
        self.disk.apply_commit(&outputs.commit.ops);
        self.replica.committed(&outputs.commit);
    }

    fn receive_change(&mut self, change: SignedChange, now: Now) {
        let outputs = self.replica.merge(change, false, now);
        assert!(!outputs.has_rejected, "nothing is left out of a change that somebody lacks");
        self.commit_outputs(&outputs);
    }
}
