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
use peerage_inventory::{Detail, Engine, GuestKey, HISTORY_MAX, Inventory, Load, Moment};
use peerage_jobs::Jobs;
use peerage_mesh::Session;
use peerage_node::node::Node;
use peerage_types::id::NodeId;
pub use power::{PendingCheck, Power, PowerCounts, PowerRequest};
pub use remote::NodeGuests;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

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
    /// The components that run while the node is in a cluster.
    cluster_tasks: watch::Sender<Option<(Arc<RemoteInventories>, Arc<InventoryReplicator>)>>,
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
        let cache = FileCache::new(data.join(STATE_DIR));
        let history = GuestHistory::new(node.clone());
        let change_count = watch::Sender::new(0);
        let (own, collector) = collector::spawn_collector(
            engine_paths,
            helper.clone(),
            cache.clone(),
            history.clone(),
            change_count.clone(),
        );
        spawn(addresses::agent::poll_guest_agents(own.clone(), helper.clone(), collector.clone()));
        let guests = Self::from_parts(own, collector, helper, cache, history, change_count);
        let observer = ObserverTask {
            observed: guests.observed_addresses.clone(),
            local_guests: guests.local_guests.clone(),
            helper: guests.helper().clone(),
            collector: guests.collector.clone(),
        };
        spawn(observer.run(guests.cache.clone()));
        spawn(guests.vm_statistics.clone().run(node, guests.local_guests.clone()));
        spawn(guests.clone().run_cluster_tasks(sessions));
        guests
    }

    /// Creates a service without guests or tasks, for a node without a real host, such as a
    /// simulated one.
    pub fn disabled(node: Arc<Node>, helper: HelperClient, data: &Path) -> Self {
        let own = watch::channel(LocalGuests::default()).1;
        let collector = mpsc::channel(1).0;
        Self::from_parts(
            own,
            collector,
            helper,
            FileCache::new(data.join(STATE_DIR)),
            GuestHistory::new(node),
            watch::Sender::new(0),
        )
    }

    fn from_parts(
        own: watch::Receiver<LocalGuests>,
        collector: mpsc::Sender<CollectorRequest>,
        helper: HelperClient,
        cache: FileCache,
        history: GuestHistory,
        change_count: watch::Sender<u64>,
    ) -> Self {
        let node = history.node.clone();
        let jobs = Jobs::new(node.tasks().clone());
        let power = Arc::new(Power::new(
            own.clone(),
            helper,
            cache.clone(),
            history.clone(),
            collector.clone(),
            jobs.clone(),
        ));
        let drains = Arc::new(Drains::new(node.clone(), own.clone(), power.clone(), jobs.clone()));
        Self {
            node,
            local_guests: own,
            collector,
            history,
            cache,
            jobs,
            vm_statistics: VmStatisticsPoller::default(),
            change_count,
            cluster_tasks: watch::Sender::new(None),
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
        let others = async {
            if let Some(remote_inventories) = self.remote_inventories() {
                remote_inventories.wait_for_first_responses(nodes).await;
            }
        };
        tokio::join!(LocalGuests::wait_ready(&self.local_guests), others);
        self.cached_guests(nodes)
    }

    /// Like [`fetch_guests`](Self::fetch_guests), but returns the cached data without waiting.
    pub fn cached_guests(&self, nodes: &[NodeId]) -> BTreeMap<NodeId, NodeGuests> {
        let mut seen = self
            .remote_inventories()
            .map(|remote_inventories| remote_inventories.cached_inventories(nodes))
            .unwrap_or_default();
        let LocalGuests { inventory, loads, .. } = self.local_guests.borrow().clone();
        seen.insert(self.node.id(), NodeGuests { inventory, loads, age: None });
        seen
    }

    /// Queries another node's guests again. The next [`fetch_guests`](Self::fetch_guests) waits up to a second
    /// for the response.
    pub fn refresh(&self, node: NodeId) {
        if let Some(remote_inventories) = self.remote_inventories() {
            remote_inventories.refresh(node);
        }
    }

    /// Returns the inventories of this node and of all recently watched nodes.
    pub fn known_inventories(&self) -> Vec<(NodeId, Arc<Inventory>)> {
        let mut known = self
            .remote_inventories()
            .map(|remote_inventories| remote_inventories.known_inventories())
            .unwrap_or_default();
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
        events
            .into_iter()
            .take(HISTORY_MAX)
            .for_each(|event| self.history.push(guest.clone(), event));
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
        local
            .inventory
            .guests
            .iter()
            .map(|guest| guest.full_key())
            .zip(local.loads.iter().copied())
            .collect()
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
        match self.remote_inventories().filter(|_| node != self.node.id()) {
            Some(remote_inventories) => {
                remote_inventories.fetch_guest_detail(node, guest).await.unwrap_or_default()
            }
            None => self.history.guest_detail(&guest),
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
        let replicator =
            self.cluster_tasks.borrow().as_ref().map(|(_, replicator)| replicator.clone());
        let keeping = async {
            if let Some(replicator) = replicator {
                tokio::join!(replicator.push_own_inventory(), replicator.save());
            }
        };
        let saving = collector::save_last_known_guests(
            &self.local_guests,
            &self.cache,
            self.node.now().wall_ms,
        );
        let _ = timeout(SHUTDOWN_SYNC_TIMEOUT, async { tokio::join!(keeping, saving) }).await;
    }

    fn remote_inventories(&self) -> Option<Arc<RemoteInventories>> {
        self.cluster_tasks
            .borrow()
            .as_ref()
            .map(|(remote_inventories, _)| remote_inventories.clone())
    }

    /// Runs the tasks that share guest data with other members. Restarts them whenever the node
    /// joins or leaves a cluster.
    async fn run_cluster_tasks(self, mut sessions: mpsc::Receiver<Session>) {
        let mut memberships = self.node.watch_membership();
        loop {
            let membership = memberships.borrow_and_update().clone();
            let working = async {
                let Some(membership) = membership else {
                    return self.cluster_tasks.send_replace(None);
                };
                let replicator = Arc::new(InventoryReplicator::new(
                    self.node.clone(),
                    membership.clone(),
                    self.local_guests.clone(),
                    self.cache.clone(),
                ));
                let remote_inventories = Arc::new(RemoteInventories::new(
                    self.node.clone(),
                    membership.clone(),
                    replicator.clone(),
                    self.change_count.clone(),
                ));
                self.cluster_tasks
                    .send_replace(Some((remote_inventories.clone(), replicator.clone())));
                tokio::join!(
                    rpc::serve_guest_requests(
                        &mut sessions,
                        &self.local_guests,
                        &self.history,
                        &replicator
                    ),
                    local::publish_summary(self.local_guests.clone(), &membership),
                    pve_hosts::record_hosted_guests(
                        self.local_guests.clone(),
                        &self.node,
                        &membership
                    ),
                    replicator.run(),
                    remote_inventories.run(),
                    self.drains.watch_maintenance(&membership),
                );
                None
            };
            tokio::select! {
                () = async { working.await; pending().await } => {}
                changed = memberships.changed() => if changed.is_err() { return },
            }
            if let Some(remote_inventories) = self.remote_inventories() {
                remote_inventories.stop();
            }
        }
    }
}
