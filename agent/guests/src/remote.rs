//! Watches the guests of other nodes while a client on this node is interested in them.
//!
//! A query for a node starts a task that long-polls it for changes and ends a minute after the last
//! query. Responses therefore come from memory, changes arrive immediately, and nothing is sent
//! while there are no queries.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use peerage_base::task::spawn;
use peerage_cluster::wire::StreamKind;
use peerage_inventory::{
    Detail, Guest, GuestKey, GuestRpcRequest, GuestRpcResponse, Inventory, Load, QUERY_FANOUT,
    SignedInventory, Update, replica_holders,
};
use peerage_node::membership::Membership;
use peerage_node::node::Node;
use peerage_swim::liveness::{MemberStatus, State};
use peerage_types::backoff::Backoff;
use peerage_types::id::NodeId;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::replication::InventoryReplicator;
use super::rpc::LONG_POLL_TIMEOUT;

/// Typical time between a node falling silent and being declared offline.
const DETECTION_DELAY: Duration = Duration::from_secs(2);

/// Time for which a node is watched after the last query. [`CACHE_TTL`] is how long its inventory
/// stays cached after that.
const LEASE: Duration = Duration::from_secs(60);
const CACHE_TTL: Duration = Duration::from_secs(600);

/// Interval between checks for expired leases.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum time that a caller waits for the first response of a node that was not being watched
/// yet.
const FIRST_RESPONSE_WAIT: Duration = Duration::from_secs(1);

/// Maximum number of nodes that are polled for the first time concurrently. [`PERMIT_HOLD_MAX`]
/// limits how long one such poll holds its semaphore permit.
const CONCURRENT_FIRST_POLLS_MAX: usize = 16;
const PERMIT_HOLD_MAX: Duration = Duration::from_millis(100);

/// Timeout for a response, in addition to the long-poll wait. [`REPLICA_TIMEOUT`] is the timeout
/// for fetching a node's inventory from another node that stores a copy.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const REPLICA_TIMEOUT: Duration = Duration::from_millis(700);

/// Minimum pause after a response. It grows by a second per [`BYTES_PER_SECOND`] received, so that
/// no peer can keep this node busy.
const PAUSE: Duration = Duration::from_millis(50);
const BYTES_PER_SECOND: f64 = 1e6;

/// Backoff for a node that did not respond. It ends early if the node comes back online.
const RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(30));

/// The known guests of one node.
#[derive(Debug, Clone)]
pub struct NodeGuests {
    /// The node's inventory.
    pub inventory: Arc<Inventory>,
    /// The loads, in the order of the guests. There may be fewer loads than guests.
    pub loads: Arc<[Load]>,
    /// Time since the inventory was last known to be current, or `None` if it is current.
    pub age: Option<Duration>,
}

pub(super) struct RemoteInventories {
    node: Arc<Node>,
    membership: Arc<Membership>,
    pub(super) replicator: Arc<InventoryReplicator>,
    change_count: watch::Sender<u64>,
    entries: Mutex<BTreeMap<NodeId, RemoteNodeEntry>>,
    /// Signalled whenever the first attempt to fetch a node's inventory finishes.
    first_attempt_done: watch::Sender<()>,
    watch_started: Notify,
    first_poll_permits: Semaphore,
}

struct RemoteNodeEntry {
    copy: Option<CachedInventory>,
    /// Whether a long poll to the node is working, so that the cached inventory is up to date.
    is_live: bool,
    last_query: Instant,
    /// The deadline until which callers wait for the first fetch of this node's inventory. `None`
    /// once that fetch has finished.
    first_attempt_deadline: Option<Instant>,
    task: Option<PollTask>,
}

struct PollTask {
    _handle: AbortOnDropHandle<()>,
    /// Whether the node was offline when the task was started. It then asks only the replicas.
    was_offline: bool,
}

#[derive(Clone)]
struct CachedInventory {
    inventory: Arc<Inventory>,
    digest: u64,
    loads: Arc<[Load]>,
    /// Identifies the measurement in `loads`, so that the node sends only a newer one.
    sample: u64,
    /// When the inventory was last known to be current, in Unix milliseconds.
    current_at_ms: u64,
}

impl CachedInventory {
    /// Returns the last load of a guest, unless it is off now.
    fn load_of(&self, guest: &Guest) -> Option<Load> {
        if guest.state.is_off() {
            return None;
        }
        self.loads.get(self.inventory.position(guest.engine, guest.key())?).copied()
    }
}

impl RemoteInventories {
    pub(super) fn new(
        node: Arc<Node>,
        membership: Arc<Membership>,
        replicator: Arc<InventoryReplicator>,
        change_count: watch::Sender<u64>,
    ) -> Self {
        Self {
            node,
            membership,
            replicator,
            change_count,
            entries: Mutex::default(),
            first_attempt_done: watch::Sender::new(()),
            watch_started: Notify::new(),
            first_poll_permits: Semaphore::new(CONCURRENT_FIRST_POLLS_MAX),
        }
    }

    /// Watches these nodes, and waits until each has responded once or timed out.
    pub(super) async fn wait_for_first_responses(self: &Arc<Self>, nodes: &[NodeId]) {
        let mut attempts = self.first_attempt_done.subscribe();
        let deadline = Instant::now() + FIRST_RESPONSE_WAIT;
        self.watch_nodes(nodes);
        loop {
            let until = {
                let entries = self.lock_entries();
                nodes.iter().filter_map(|node| entries.get(node)?.first_attempt_deadline).max()
            };
            let Some(until) = until else { return };
            if timeout_at(until.min(deadline), attempts.changed()).await.is_err() {
                return;
            }
        }
    }

    /// Watches these nodes and returns their cached inventories.
    pub(super) fn cached_inventories(
        self: &Arc<Self>,
        nodes: &[NodeId],
    ) -> BTreeMap<NodeId, NodeGuests> {
        self.watch_nodes(nodes);
        let vitals = self.membership.vitals.all().borrow().clone();
        let statuses = self.membership.members.statuses();
        let entries = self.lock_entries();
        let now = self.node.now();

        let mut cached = BTreeMap::new();
        for node in nodes {
            let Some(entry) = entries.get(node) else { continue };
            let Some(copy) = entry.copy.clone() else { continue };
            let mut current_at_ms = copy.current_at_ms;
            if entry.is_live {
                current_at_ms = current_at_ms.max(self.last_seen_ms(statuses.get(node)));
            }
            let mut age = Duration::from_millis(now.wall_ms.saturating_sub(current_at_ms));
            // Gossiped node metadata includes the inventory's digest. If it matches, the cached
            // inventory was still current when the metadata was published.
            if let Some(metadata) = vitals.get(node)
                && metadata.vitals.guests.is_some_and(|summary| summary.digest == copy.digest)
            {
                age = age.min(metadata.age());
            }

            let is_current = entry.is_live && !is_offline(statuses.get(node));
            let age = if is_current { None } else { Some(age) };
            cached.insert(*node, NodeGuests { inventory: copy.inventory, loads: copy.loads, age });
        }
        cached
    }

    pub(super) fn known_inventories(&self) -> Vec<(NodeId, Arc<Inventory>)> {
        let entries = self.lock_entries();
        entries
            .iter()
            .filter_map(|(node, entry)| Some((*node, entry.copy.as_ref()?.inventory.clone())))
            .collect()
    }

    pub(super) async fn fetch_guest_detail(&self, node: NodeId, guest: GuestKey) -> Option<Detail> {
        if is_offline(self.membership.members.status(&node).as_ref()) {
            return None;
        }
        match self.send_request(node, &GuestRpcRequest::Detail(guest), FIRST_RESPONSE_WAIT).await? {
            (GuestRpcResponse::Detail(detail), _) => Some(detail.bounded()),
            _ => None,
        }
    }

    /// Polls a watched node again immediately. Subsequent callers wait for the new response.
    pub(super) fn refresh(self: &Arc<Self>, node: NodeId) {
        self.update_entry(node, |entry| {
            if entry.task.as_ref().is_some_and(|task| !task.was_offline) {
                let was_offline = false;
                self.spawn_poll_task(node, entry, was_offline);
            }
        });
    }

    /// Stops watching nodes that are no longer queried, and restarts a node's polling task when the
    /// node goes offline or comes back.
    pub(super) async fn run(self: &Arc<Self>) {
        let mut statuses = self.membership.members.watch_statuses();
        loop {
            if self.lock_entries().is_empty() {
                self.watch_started.notified().await;
            }
            let _ = timeout(EXPIRY_INTERVAL, statuses.changed()).await;
            sleep(PAUSE).await;
            let statuses = statuses.borrow_and_update().clone();
            let roster = self.membership.roster();
            self.lock_entries().retain(|node, entry| {
                let status = statuses.get(node);
                let idle = entry.last_query.elapsed();
                if idle >= LEASE {
                    self.mark_stale(entry, status);
                    entry.task = None;
                } else if entry
                    .task
                    .as_ref()
                    .is_some_and(|task| task.was_offline != is_offline(status))
                {
                    self.restart_polling(*node, entry, status);
                }
                idle < LEASE + CACHE_TTL && roster.is_current(node)
            });
        }
    }

    /// Stops all tasks.
    pub(super) fn stop(&self) {
        self.lock_entries().clear();
    }

    fn watch_nodes(self: &Arc<Self>, nodes: &[NodeId]) {
        let statuses = self.membership.members.statuses();
        let now = Instant::now();
        let mut entries = self.lock_entries();
        for node in nodes.iter().filter(|node| **node != self.membership.me) {
            let new_entry = RemoteNodeEntry {
                copy: None,
                is_live: false,
                last_query: now,
                first_attempt_deadline: None,
                task: None,
            };
            let entry = entries.entry(*node).or_insert(new_entry);
            entry.last_query = now;
            if entry.task.is_none() {
                self.restart_polling(*node, entry, statuses.get(node));
            }
        }
        self.watch_started.notify_one();
    }

    fn restart_polling(
        self: &Arc<Self>,
        node: NodeId,
        entry: &mut RemoteNodeEntry,
        status: Option<&MemberStatus>,
    ) {
        self.mark_stale(entry, status);
        self.spawn_poll_task(node, entry, is_offline(status));
    }

    /// Replaces a node's polling task, and makes callers wait for the result of the new task's
    /// first poll.
    fn spawn_poll_task(
        self: &Arc<Self>,
        node: NodeId,
        entry: &mut RemoteNodeEntry,
        was_offline: bool,
    ) {
        let task = spawn(self.clone().poll_loop(node, was_offline));
        entry.task = Some(PollTask { _handle: AbortOnDropHandle::new(task), was_offline });
        entry.first_attempt_deadline = Some(Instant::now() + FIRST_RESPONSE_WAIT);
    }

    /// Marks a node's inventory as no longer live. It was current until the node was last seen.
    fn mark_stale(&self, entry: &mut RemoteNodeEntry, status: Option<&MemberStatus>) {
        let was_live = std::mem::take(&mut entry.is_live);
        if was_live && let Some(copy) = &mut entry.copy {
            copy.current_at_ms = copy.current_at_ms.max(self.last_seen_ms(status));
            self.notify_change(&copy.inventory);
        }
    }

    /// Long-polls a node for as long as it responds, and asks its replicas whenever it does not.
    async fn poll_loop(self: Arc<Self>, node: NodeId, was_offline: bool) {
        let mut failures = 0;
        loop {
            let mut is_long_poll = false;
            while !was_offline && let Some(bytes) = self.poll_once(node, is_long_poll).await {
                is_long_poll = true;
                failures = 0;
                self.finish_first_attempt(node);
                sleep(PAUSE + Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND)).await;
            }
            let status = self.membership.members.status(&node);
            self.update_entry(node, |entry| self.mark_stale(entry, status.as_ref()));
            let is_known = self.fetch_from_replicas(node).await.is_some();
            self.finish_first_attempt(node);
            // The copy of an offline node's inventory does not change, so it is refreshed rarely.
            let backoff_step = if was_offline && is_known { u32::MAX } else { failures };
            sleep(RETRY.wait(backoff_step)).await;
            failures = failures.saturating_add(1);
        }
    }

    /// Polls a node once. Returns the size of the response in bytes.
    async fn poll_once(&self, node: NodeId, is_long_poll: bool) -> Option<usize> {
        let before = self.lock_entries().get(&node)?.copy.clone();
        let digest = before.as_ref().map(|cached| cached.digest);
        let sample = before.as_ref().map_or(0, |cached| cached.sample);
        let request = GuestRpcRequest::Look { digest, sample, waits: is_long_poll };
        let wait = if is_long_poll { LONG_POLL_TIMEOUT } else { Duration::ZERO };
        let mut exchange = pin!(self.send_request(node, &request, wait + RESPONSE_TIMEOUT));

        // A slow node gives up its permit, so that it does not delay the first polls of others.
        let permit = if is_long_poll { None } else { self.first_poll_permits.acquire().await.ok() };
        let early_response = timeout(PERMIT_HOLD_MAX, &mut exchange).await;
        drop(permit);
        let (response, bytes) = match early_response {
            Ok(response) => response?,
            Err(_) => exchange.await?,
        };

        let GuestRpcResponse::Seen { digest, update, sample, loads } = response else {
            return None;
        };
        let inventory = match (update, &before) {
            (Update::Whole(inventory), _) => Arc::new(inventory.bounded()),
            (Update::Delta(delta), Some(before)) => Arc::new(before.inventory.with_delta(delta)),
            (Update::Same, Some(before)) => before.inventory.clone(),
            _ => return None,
        };
        let loads = match (loads, &before) {
            (Some(loads), _) => loads.into_iter().take(inventory.guests.len()).collect(),
            (None, Some(before)) => inventory
                .guests
                .iter()
                .map(|guest| before.load_of(guest).unwrap_or_default())
                .collect(),
            (None, None) => vec![Load::default(); inventory.guests.len()].into(),
        };

        let current_at_ms = self.node.now().wall_ms;
        let copy = CachedInventory { inventory, digest, loads, sample, current_at_ms };
        self.update_entry(node, |entry| {
            if !entry.is_live || before.is_none_or(|before| before.digest != digest) {
                self.notify_change(&copy.inventory);
            }
            entry.copy = Some(copy);
            entry.is_live = true;
        });
        Some(bytes)
    }

    /// Fetches a node's inventory from the other nodes that store copies of it, and caches the
    /// newest copy with a valid signature. Returns `None` if there is no such copy.
    async fn fetch_from_replicas(&self, node: NodeId) -> Option<()> {
        let mut copies = self.collect_copies(node).await;
        copies.sort_by_key(|(signed, age_ms)| (Reverse(signed.edition), *age_ms));
        let (inventory, signed, age_ms) = copies.iter().find_map(|(signed, age_ms)| {
            Some((signed.open(self.membership.datacenter)?, signed, age_ms))
        })?;

        let current_at_ms = self.node.now().wall_ms.saturating_sub(*age_ms);
        self.update_entry(node, |entry| match &mut entry.copy {
            Some(copy) if copy.digest == signed.digest => {
                copy.current_at_ms = copy.current_at_ms.max(current_at_ms)
            }
            // The cached inventory is newer than the replicas'.
            Some(copy) if copy.current_at_ms >= signed.at_ms => {}
            copy => {
                self.notify_change(&inventory);
                *copy = Some(CachedInventory {
                    inventory: Arc::new(inventory),
                    digest: signed.digest,
                    loads: Arc::default(),
                    sample: 0,
                    current_at_ms,
                });
            }
        });
        Some(())
    }

    /// Returns the copies of a node's inventory that its replicas and this node store, each with its
    /// age in milliseconds.
    async fn collect_copies(&self, node: NodeId) -> Vec<(Box<SignedInventory>, u64)> {
        let request = GuestRpcRequest::Recall(node);
        let me = self.membership.me;
        let members = self.membership.members.alive().into_iter().chain([me]);
        let holders =
            replica_holders(node, members, QUERY_FANOUT).into_iter().filter(|holder| *holder != me);
        let mut requests: FuturesUnordered<_> =
            holders.map(|holder| self.send_request(holder, &request, REPLICA_TIMEOUT)).collect();

        let mut copies = Vec::new();
        while let Some(response) = requests.next().await {
            if let Some((GuestRpcResponse::Recalled(copy), _)) = response {
                copies.extend(copy);
            }
        }
        copies.extend(self.replicator.stored_inventory(node));
        copies.retain(|(copy, _)| copy.node == node);
        copies
    }

    /// Returns the response and its size in bytes, or `None` after any failure.
    async fn send_request(
        &self,
        node: NodeId,
        request: &GuestRpcRequest,
        time_limit: Duration,
    ) -> Option<(GuestRpcResponse, usize)> {
        let request = request.encode();
        let exchange = self.membership.mesh.dial_and_request(node, StreamKind::Guests, &request);
        let response = timeout(time_limit, exchange).await.ok()?.ok()?;
        Some((GuestRpcResponse::decode(&response).ok()?, response.len()))
    }

    fn finish_first_attempt(&self, node: NodeId) {
        self.update_entry(node, |entry| {
            if entry.first_attempt_deadline.take().is_some() {
                self.first_attempt_done.send_replace(());
            }
        });
    }

    /// Notifies open web UI pages that an inventory changed. Skipped for a node without guest
    /// engines, which has nothing to show.
    fn notify_change(&self, inventory: &Inventory) {
        if !inventory.sources.is_empty() {
            self.change_count.send_modify(|count| *count += 1);
        }
    }

    /// Returns when a node was last seen, in Unix milliseconds, or 0 if never.
    fn last_seen_ms(&self, status: Option<&MemberStatus>) -> u64 {
        let now = self.node.now();
        let Some(status) = status else { return 0 };
        let mut last_seen = status.heard;
        // This node rarely receives messages directly from most members. If a member went offline,
        // estimate its last activity from the time at which the failure was detected.
        if status.was_alive && is_offline(Some(status)) {
            last_seen = last_seen.max(Some(status.since.saturating_sub(DETECTION_DELAY)));
        }
        let Some(last_seen) = last_seen else { return 0 };
        now.wall_ms.saturating_sub(now.mono.saturating_sub(last_seen).as_millis() as u64)
    }

    fn update_entry(&self, node: NodeId, change: impl FnOnce(&mut RemoteNodeEntry)) {
        if let Some(entry) = self.lock_entries().get_mut(&node) {
            change(entry);
        }
    }

    fn lock_entries(&self) -> MutexGuard<'_, BTreeMap<NodeId, RemoteNodeEntry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_offline(status: Option<&MemberStatus>) -> bool {
    status.is_some_and(|status| matches!(status.state, State::Down | State::Left))
}
