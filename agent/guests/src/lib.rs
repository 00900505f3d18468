//! This node's guests, and its view of the guests on other nodes.
//!
//! The logic is in [`peerage_inventory`]. `collector` owns and publishes the data from the
//! engines, `rpc` serves it to other members, `remote` watches other members while a client is
//! interested, and `replication` stores inventories for when their nodes are offline. Data that
//! cannot be fetched now is shown as last known, with its age.

mod addresses;
mod arrivals;
mod boot_id;
mod cache;
mod catch_up;
mod collector;
mod dispatch;
mod drain;
mod history;
mod listing;
mod local;
mod operations;
mod power;
mod problems;
mod pve_hosts;
mod remote;
mod replication;
mod rpc;
mod sampling;
mod source;
mod vm_statistics;

use std::collections::BTreeMap;
use std::future::pending;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub use arrivals::Arrival;
pub use boot_id::read_boot_id;
pub use collector::MigrationSummary;
pub use drain::Drains;
use peerage_api::guests::statistics::VmStatistics;
use peerage_base::task::spawn;
use peerage_engines::EnginePaths;
use peerage_guest::vm::health::VmProblem;
use peerage_helper::HelperClient;
use peerage_inventory::{Detail, Engine, Guest, GuestKey, HISTORY_MAX, Inventory, Load, Moment};
use peerage_jobs::Jobs;
use peerage_mesh::Session;
use peerage_node::membership::Membership;
use peerage_node::node::Node;
use peerage_types::id::NodeId;
pub use power::{PendingCheck, Power, PowerCounts, PowerRequest};
pub use remote::NodeGuests;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use self::addresses::agent::poll_guest_agents;
pub use self::addresses::observed::ObservedAddresses;
use self::addresses::observed::ObserverTask;
use self::cache::FileCache;
use self::collector::CollectorRequest;
pub use self::drain::evacuation::{Departure, Migrator, StopCheck};
pub use self::drain::request::Drain;
pub use self::history::ChangeCause;
use self::history::{CauseGuard, GuestHistory};
use self::local::LocalGuests;
use self::remote::RemoteInventories;
use self::replication::InventoryReplicator;
use self::vm_statistics::VmStatisticsPoller;

/// Subdirectory of the data directory for guest state.
const STATE_DIR: &str = "guests";

/// Timeout for a stopping node to send its final guest list to the members that store copies of it.
const SHUTDOWN_SYNC_TIMEOUT: Duration = Duration::from_millis(500);

/// A handle to the guest service. Cheap to clone.
#[derive(Clone)]
pub struct Guests {
    node: Arc<Node>,
    local_guests: watch::Receiver<LocalGuests>,
    collector: mpsc::Sender<CollectorRequest>,
    history: GuestHistory,
    cache: FileCache,
    jobs: Jobs,
    vm_statistics: VmStatisticsPoller,
    /// Counts changes to the known guests, on this node or others.
    change_count: watch::Sender<u64>,
    /// The view of the other nodes, while this node is in a cluster.
    remote: watch::Sender<Option<Arc<RemoteInventories>>>,
    /// Starts and stops the guests of this node.
    pub power: Arc<Power>,
    /// Drains and resumes this node.
    pub drains: Arc<Drains>,
    /// The addresses that this node's VMs show in their traffic.
    pub observed_addresses: ObservedAddresses,
}

impl Guests {
    /// Spawns the tasks that discover and watch this host's engines. `sessions` carries other
    /// members' requests.
    pub fn spawn(
        node: Arc<Node>,
        engine_paths: EnginePaths,
        helper: HelperClient,
        data: &Path,
        sessions: mpsc::Receiver<Session>,
    ) -> Self {
        let (publisher, local_guests) = watch::channel(LocalGuests {
            sample: rand::random::<u32>().into(),
            ..LocalGuests::default()
        });
        let (collector, requests) = mpsc::channel(collector::QUEUE_LENGTH);
        let guests =
            Self::new(node.clone(), helper.clone(), data, local_guests.clone(), collector.clone());

        collector::spawn_collector(&guests, engine_paths, publisher, requests);
        spawn(poll_guest_agents(local_guests.clone(), helper.clone(), collector.clone()));
        let observed = guests.observed_addresses.clone();
        let observer =
            ObserverTask { observed, local_guests: local_guests.clone(), helper, collector };
        spawn(observer.run(guests.cache.clone()));
        spawn(guests.vm_statistics.clone().run(node, local_guests));
        spawn(guests.clone().run_cluster_tasks(sessions));
        guests
    }

    /// Creates a service without guests or tasks, for a node without a real host, such as a
    /// simulated one.
    pub fn disabled(node: Arc<Node>, helper: HelperClient, data: &Path) -> Self {
        let local_guests = watch::channel(LocalGuests::default()).1;
        let collector = mpsc::channel(1).0;
        Self::new(node, helper, data, local_guests, collector)
    }

    fn new(
        node: Arc<Node>,
        helper: HelperClient,
        data: &Path,
        local_guests: watch::Receiver<LocalGuests>,
        collector: mpsc::Sender<CollectorRequest>,
    ) -> Self {
        let cache = FileCache::new(data.join(STATE_DIR));
        let history = GuestHistory::new(node.clone());
        let jobs = Jobs::new(node.tasks().clone());
        let power = Arc::new(Power::new(
            local_guests.clone(),
            helper,
            cache.clone(),
            history.clone(),
            collector.clone(),
            jobs.clone(),
        ));
        let drains =
            Arc::new(Drains::new(node.clone(), local_guests.clone(), power.clone(), jobs.clone()));
        Self {
            node,
            local_guests,
            collector,
            history,
            cache,
            jobs,
            vm_statistics: VmStatisticsPoller::default(),
            change_count: watch::Sender::new(0),
            remote: watch::Sender::new(None),
            power,
            drains,
            observed_addresses: ObservedAddresses::default(),
        }
    }

    /// Returns the node's job service.
    pub fn jobs(&self) -> &Jobs {
        &self.jobs
    }

    /// Returns the guests of these nodes, and keeps watching the nodes for a minute. Waits up to a
    /// second for nodes that were not being watched; a node with no data by then is omitted.
    pub async fn fetch_guests(&self, nodes: &[NodeId]) -> BTreeMap<NodeId, NodeGuests> {
        let first_responses = async {
            if let Some(remote) = self.remote_inventories() {
                remote.wait_for_first_responses(nodes).await;
            }
        };
        tokio::join!(LocalGuests::wait_ready(&self.local_guests), first_responses);
        self.cached_guests(nodes)
    }

    /// Like [`fetch_guests`](Self::fetch_guests), but returns the cached data without waiting.
    pub fn cached_guests(&self, nodes: &[NodeId]) -> BTreeMap<NodeId, NodeGuests> {
        let mut guests = self
            .remote_inventories()
            .map(|remote| remote.cached_inventories(nodes))
            .unwrap_or_default();
        let LocalGuests { inventory, loads, .. } = self.local_guests.borrow().shown();
        guests.insert(self.node.id(), NodeGuests { inventory, loads, age: None });
        guests
    }

    /// Queries another node's guests again. The next [`fetch_guests`](Self::fetch_guests) waits up to a second
    /// for the response.
    pub fn refresh(&self, node: NodeId) {
        if let Some(remote) = self.remote_inventories() {
            remote.refresh(node);
        }
    }

    /// Returns the inventories of this node and of all recently watched nodes.
    pub fn known_inventories(&self) -> Vec<(NodeId, Arc<Inventory>)> {
        let mut known =
            self.remote_inventories().map(|remote| remote.known_inventories()).unwrap_or_default();
        known.push((self.node.id(), self.inventory()));
        known
    }

    /// Returns the client for the privileged helper.
    pub fn helper(&self) -> &HelperClient {
        &self.power.helper
    }

    /// Returns the files in which this node keeps what it knows of guests.
    pub fn cache(&self) -> &FileCache {
        &self.cache
    }

    /// Makes a guest's events name their cause, until the guard is dropped.
    pub fn expect_change(&self, guest: GuestKey, cause: ChangeCause) -> CauseGuard {
        self.history.expect_change(guest, cause)
    }

    /// Forgets the events of a guest that has left this node.
    pub fn remove_history(&self, guest: &GuestKey) {
        self.history.remove_guest(guest);
    }

    /// Returns a guest's events, oldest first.
    pub fn export_history(&self, guest: &GuestKey) -> Vec<Moment> {
        self.history.guest_detail(guest).history.into_iter().rev().collect()
    }

    /// Replaces a guest's events with those from its former node.
    pub fn import_history(&self, guest: &GuestKey, events: Vec<Moment>) {
        self.history.remove_guest(guest);
        for event in events.into_iter().take(HISTORY_MAX) {
            self.history.push(guest.clone(), event);
        }
    }

    /// Adds an event to the history of a guest.
    pub fn add_history(&self, guest: &GuestKey, message: String) {
        self.history.push(guest.clone(), Moment { at_ms: self.node.now().wall_ms, message });
    }

    /// Publishes a new problem of a VM as an event.
    pub fn record_problem(&self, guest: &GuestKey, problem: &VmProblem) {
        if let Some(guest) = self.inventory().guest(guest) {
            self.history.record_problem(guest, problem);
        }
    }

    /// Publishes that this node has taken a VM over, once the VM is listed.
    pub async fn record_failover(&self, guest: &GuestKey, summary: &str) {
        self.wait_until_listed(guest).await;
        if let Some(guest) = self.inventory().guest(guest) {
            self.history.record_failover(guest, summary);
        }
    }

    /// Shows which VMs are being migrated, and raises or ends the notice about those in doubt.
    pub async fn set_migrations(&self, summary: MigrationSummary) {
        let _ = self.collector.send(CollectorRequest::SetMigrations(summary)).await;
    }

    /// Raises or ends the notice about unfinished work on VMs.
    pub async fn set_recovery_failing(&self, is_failing: bool) {
        let _ = self.collector.send(CollectorRequest::SetRecoveryFailing(is_failing)).await;
    }

    /// Returns the load of each guest of this node.
    pub fn local_loads(&self) -> Vec<(GuestKey, Load)> {
        let local = self.local_guests.borrow();
        let keys = local.inventory.guests.iter().map(Guest::full_key);
        keys.zip(local.loads.iter().copied()).collect()
    }

    /// Returns the latest statistics of this node's libvirt VMs, without asking libvirt.
    pub fn vm_statistics(&self) -> Vec<VmStatistics> {
        self.vm_statistics.latest()
    }

    /// Returns the UUIDs of the VMs whose QEMU hangs.
    pub async fn find_unresponsive_vms(&self) -> Vec<String> {
        let guests = self.local_guests.borrow().clone();
        self.vm_statistics.find_unresponsive(&guests).await
    }

    /// Returns the statistics of this node's libvirt VMs. Waits up to a second for new ones.
    pub async fn fetch_vm_statistics(&self) -> Vec<VmStatistics> {
        if !self.inventory().guests.iter().any(|guest| guest.engine == Engine::Libvirt) {
            return Vec::new();
        }
        self.vm_statistics.fetch().await
    }

    /// Lets a VM that has arrived by a live migration keep its uptime.
    pub async fn record_arrival(&self, uuid: String, arrival: Arrival) {
        // The collector ends only with the agent.
        let _ = self.collector.send(CollectorRequest::AddArrival(uuid, arrival)).await;
    }

    /// Returns this node's inventory.
    pub fn inventory(&self) -> Arc<Inventory> {
        self.local_guests.borrow().inventory.clone()
    }

    /// Returns the history of a guest. It is empty if the guest's node does not respond.
    pub async fn detail(&self, node: NodeId, guest: GuestKey) -> Detail {
        match self.remote_inventories() {
            Some(remote) if node != self.node.id() => {
                remote.fetch_guest_detail(node, guest).await.unwrap_or_default()
            }
            _ => self.history.guest_detail(&guest),
        }
    }

    /// Returns a watch on a counter that increases whenever the known guests change. Load samples
    /// and ages do not count as changes.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.change_count.subscribe()
    }

    /// Sends the latest guest list to the members that store copies of it, and saves the local
    /// state to disk.
    pub async fn stop(&self) {
        let remote = self.remote_inventories();
        let replicating = async {
            if let Some(remote) = remote {
                tokio::join!(remote.replicator.push_own_inventory(), remote.replicator.save());
            }
        };
        let now_ms = self.node.now().wall_ms;
        let saving = collector::save_last_known_guests(&self.local_guests, &self.cache, now_ms);
        let _ = timeout(SHUTDOWN_SYNC_TIMEOUT, async { tokio::join!(replicating, saving) }).await;
    }

    fn remote_inventories(&self) -> Option<Arc<RemoteInventories>> {
        self.remote.borrow().clone()
    }

    /// Runs the tasks that share guest data with other members. Restarts them whenever the node
    /// joins or leaves a cluster.
    async fn run_cluster_tasks(self, mut sessions: mpsc::Receiver<Session>) {
        let mut memberships = self.node.watch_membership();
        loop {
            let membership = memberships.borrow_and_update().clone();
            let sharing = async {
                match membership {
                    Some(membership) => self.share_guests(&membership, &mut sessions).await,
                    None => drop(self.remote.send_replace(None)),
                }
                pending().await
            };
            tokio::select! {
                () = sharing => {}
                changed = memberships.changed() => if changed.is_err() { return },
            }
            if let Some(remote) = self.remote_inventories() {
                remote.stop();
            }
        }
    }

    /// Serves, replicates and watches guest data within one cluster.
    async fn share_guests(
        &self,
        membership: &Arc<Membership>,
        sessions: &mut mpsc::Receiver<Session>,
    ) {
        let Self { node, local_guests, .. } = self;
        let replicator = Arc::new(InventoryReplicator::new(
            node.clone(),
            membership.clone(),
            local_guests.clone(),
            self.cache.clone(),
        ));
        let remote = Arc::new(RemoteInventories::new(
            node.clone(),
            membership.clone(),
            replicator.clone(),
            self.change_count.clone(),
        ));
        self.remote.send_replace(Some(remote.clone()));
        tokio::join!(
            rpc::serve_guest_requests(sessions, self, &replicator),
            local::publish_summary(local_guests.clone(), membership),
            pve_hosts::record_hosted_guests(local_guests.clone(), node, membership),
            replicator.run(),
            remote.run(),
            self.drains.watch_maintenance(membership),
        );
    }
}
