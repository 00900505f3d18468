//! Inventory replication: stores the inventories of a few other nodes, and sends this node's
//! inventory to its replicas, so that its guests can be shown while it is offline.
//!
//! [`InventoryPlacement`] decides what to offer to whom in each round. An offer carries only a
//! digest, unless the replica lacks that inventory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use peerage_cluster::wire::StreamKind;
use peerage_inventory::{
    GuestRpcRequest, GuestRpcResponse, HeldInventory, InventoryPlacement, Offer, QUERY_FANOUT,
    REPLICA_COUNT, SignedInventory, first_wait, replica_holders,
};
use peerage_node::membership::Membership;
use peerage_node::membership::join_debounce::JoinDebounce;
use peerage_node::node::Node;
use peerage_swim::liveness::State;
use peerage_types::id::NodeId;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::cache::FileCache;
use super::local::LocalGuests;

/// Maximum total size of the inventories stored for other nodes, in bytes.
const STORED_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Name of the cache file for the stored inventories. The file is written after a change, with a
/// delay of [`SAVE_AFTER`], and at most once per [`SAVE_INTERVAL`]. An inventory that the file
/// lacks does not wait for that interval, because it may be one of the last copies.
const FILE: &str = "kept";
const SAVE_AFTER: Duration = Duration::from_secs(5);
const SAVE_INTERVAL: Duration = Duration::from_secs(600);

/// Timeout for a replica's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// Delay during which inventory changes are coalesced into one replication round.
/// [`ROUND_INTERVAL_MAX`] is the maximum interval between rounds.
const DEBOUNCE: Duration = Duration::from_millis(500);
const ROUND_INTERVAL_MAX: Duration = Duration::from_secs(60);

pub(super) struct InventoryReplicator {
    node: Arc<Node>,
    membership: Arc<Membership>,
    local_guests: watch::Receiver<LocalGuests>,
    cache: FileCache,
    stored: Mutex<BTreeMap<NodeId, StoredInventory>>,
    /// Whether the stored inventories have changed since the last save.
    is_unsaved: AtomicBool,
    save_requested: Notify,
}

#[derive(Clone, Serialize, Deserialize)]
struct StoredInventory {
    inventory: SignedInventory,
    /// When the node that the inventory describes last confirmed that it is current, in Unix
    /// milliseconds.
    true_ms: u64,
    /// Whether the inventory lists any guests. Empty inventories are not saved to disk, so that an
    /// idle agent writes nothing.
    has_guests: bool,
}

impl InventoryReplicator {
    pub(super) fn new(
        node: Arc<Node>,
        membership: Arc<Membership>,
        local_guests: watch::Receiver<LocalGuests>,
        cache: FileCache,
    ) -> Self {
        Self {
            node,
            membership,
            local_guests,
            cache,
            stored: Mutex::default(),
            is_unsaved: AtomicBool::new(false),
            save_requested: Notify::new(),
        }
    }

    /// Stores an inventory that a member offers. Returns whether it, or a newer one, is now stored.
    pub(super) fn store_inventory(
        &self,
        from: NodeId,
        inventory: SignedInventory,
        age_ms: u64,
    ) -> bool {
        let node = inventory.node;
        if node == self.membership.me || !self.membership.roster().is_current(&node) {
            return false;
        }
        let Some(opened) = inventory.open(self.membership.datacenter) else { return false };
        let mut stored = self.lock_stored();
        // A copy from a third node must be newer. The node itself may replace any edition.
        if from != node
            && stored.get(&node).is_some_and(|old| old.inventory.edition >= inventory.edition)
        {
            return true;
        }
        let others = stored.values().filter(|old| old.inventory.node != node);
        let used_bytes: usize = others.map(|old| old.inventory.size_bytes()).sum();
        if used_bytes + inventory.size_bytes() > STORED_BYTES_MAX {
            return false;
        }

        let true_ms = self.node.now().wall_ms.saturating_sub(age_ms);
        let has_guests = !opened.guests.is_empty();
        let digest = inventory.digest;
        let old = stored.insert(node, StoredInventory { inventory, true_ms, has_guests });
        let changes_file = match old {
            Some(old) => old.inventory.digest != digest && (has_guests || old.has_guests),
            None => has_guests,
        };
        if changes_file {
            self.mark_unsaved();
        }
        true
    }

    /// Returns whether the inventory of `node` with this digest is stored. If so, and the request
    /// comes from `node` itself, resets the inventory's age.
    pub(super) fn renew_inventory(&self, from: NodeId, node: NodeId, digest: u64) -> bool {
        let mut stored = self.lock_stored();
        let Some(stored) = stored.get_mut(&node).filter(|stored| stored.inventory.digest == digest)
        else {
            return false;
        };
        if from == node {
            stored.true_ms = self.node.now().wall_ms;
        }
        true
    }

    /// Returns the stored inventory of a node, with its age in milliseconds.
    pub(super) fn stored_inventory(&self, node: NodeId) -> Option<(Box<SignedInventory>, u64)> {
        let StoredInventory { inventory, true_ms, .. } = self.lock_stored().get(&node)?.clone();
        Some((Box::new(inventory), self.node.now().wall_ms.saturating_sub(true_ms)))
    }

    /// Replicates guest inventories to other nodes, prunes the stored ones and saves them to disk.
    /// Runs for as long as the node is a member.
    pub(super) async fn run(self: &Arc<Self>) {
        for stored in self.cache.read_items::<StoredInventory>(FILE).await {
            if stored.inventory.open(self.membership.datacenter).is_some() {
                self.lock_stored().entry(stored.inventory.node).or_insert(stored);
            }
        }
        tokio::join!(self.run_replication_rounds(), self.save_on_change());
    }

    async fn save_on_change(&self) {
        loop {
            while !self.is_unsaved.load(Ordering::Relaxed) {
                self.save_requested.notified().await;
            }
            sleep(SAVE_AFTER).await;
            let saved = self.nodes_with_guests();
            self.save().await;
            let new_inventory = async {
                while self.nodes_with_guests().is_subset(&saved) {
                    self.save_requested.notified().await;
                }
            };
            let _ = timeout(SAVE_INTERVAL, new_inventory).await;
        }
    }

    /// Saves the stored inventories if they have changed.
    pub(super) async fn save(&self) {
        if self.is_unsaved.swap(false, Ordering::Relaxed) {
            let stored =
                self.lock_stored().values().filter(|stored| stored.has_guests).cloned().collect();
            self.cache.write_items::<StoredInventory>(FILE, stored).await;
        }
    }

    /// Sends this node's inventory to its replicas immediately.
    pub(super) async fn push_own_inventory(&self) {
        let local = self.local_guests.borrow().clone();
        let holding = HeldInventory { node: self.membership.me, digest: local.summary.digest };
        if local.shared_summary().is_some() {
            let holders =
                replica_holders(holding.node, self.online_members().into_keys(), REPLICA_COUNT);
            join_all(holders.into_iter().map(|to| self.push_inventory(to, holding))).await;
        }
    }

    /// Offers the digest, and then the whole inventory if the replica lacks it.
    async fn push_inventory(&self, to: NodeId, holding: HeldInventory) {
        let is_stored = self.send_offer(Offer { to, holding, is_whole: false }).await;
        if is_stored == Some(false) {
            self.send_offer(Offer { to, holding, is_whole: true }).await;
        }
    }

    async fn run_replication_rounds(self: &Arc<Self>) {
        let me = self.membership.me;
        let mut local_guests = self.local_guests.clone();
        let wait = first_wait(self.membership.roster().others(me).count(), &mut rand::rng());
        sleep(wait).await;
        // Watch the event counter to learn when a member goes online or offline: each such change
        // produces an event.
        let mut events = self.node.events().watch_count();
        let mut placement = InventoryPlacement::new(me);
        let mut in_flight = JoinSet::new();
        let mut joins = JoinDebounce::default();
        loop {
            // The replicas change as nodes join.
            joins.begin_round(&self.membership.members).await;
            let now = self.node.now().mono;
            let alive = self.online_members();
            self.prune_inventories(&alive);
            let own_digest = local_guests.borrow().complete_digest();
            let mut holdings = Vec::new();
            for StoredInventory { inventory, .. } in self.lock_stored().values() {
                holdings.push(HeldInventory { node: inventory.node, digest: inventory.digest });
            }
            holdings.extend(own_digest.map(|digest| HeldInventory { node: me, digest }));

            for offer in placement.offers(now, &holdings, &alive) {
                let replicator = self.clone();
                in_flight.spawn(async move { (offer, replicator.send_offer(offer).await) });
            }
            let wait = placement
                .deadline()
                .map_or(ROUND_INTERVAL_MAX, |at| at.saturating_sub(now).min(ROUND_INTERVAL_MAX));
            tokio::select! {
                () = sleep(wait) => {}
                Ok(()) = events.changed() => {}
                true = async { local_guests.wait_for(|local| local.complete_digest() != own_digest).await.is_ok() } => {}
                Some(Ok((offer, is_stored))) = in_flight.join_next() => {
                    placement.on_offer_result(self.node.now().mono, offer, is_stored);
                    continue;
                }
            }
            sleep(DEBOUNCE).await;
            events.mark_unchanged();
        }
    }

    /// Offers an inventory, or only its digest, to a replica node. Returns whether that node now
    /// has the inventory, or `None` if it does not respond.
    async fn send_offer(
        &self,
        Offer { to, holding: HeldInventory { node, digest }, is_whole }: Offer,
    ) -> Option<bool> {
        let request = if !is_whole {
            GuestRpcRequest::Renew { node, digest }
        } else if node == self.membership.me {
            GuestRpcRequest::Keep { inventory: self.sign_own_inventory(), age_ms: 0 }
        } else {
            let (inventory, age_ms) = self.stored_inventory(node)?;
            GuestRpcRequest::Keep { inventory, age_ms }
        };
        let request = request.encode();
        let exchange = self.membership.mesh.dial_and_request(to, StreamKind::Guests, &request);
        let response = timeout(RESPONSE_TIMEOUT, exchange).await.ok()?.ok()?;
        match GuestRpcResponse::decode(&response).ok()? {
            GuestRpcResponse::Keeps(is_stored) => Some(is_stored),
            _ => None,
        }
    }

    fn sign_own_inventory(&self) -> Box<SignedInventory> {
        let now = self.node.now();
        let inventory = self.local_guests.borrow().inventory.clone();
        let edition = (self.node.boot(), now.mono.as_micros() as u64);
        let datacenter = self.membership.datacenter;
        let signed =
            SignedInventory::new(self.node.key(), datacenter, edition, now.wall_ms, &inventory);
        Box::new(signed)
    }

    /// Drops the stored inventories of former members, and of online nodes for which this node is
    /// no longer a replica.
    fn prune_inventories(&self, alive: &BTreeMap<NodeId, u64>) {
        let roster = self.membership.roster();
        let me = self.membership.me;
        self.lock_stored().retain(|node, stored| {
            let stays = if !roster.is_current(node) {
                false
            } else if alive.contains_key(node) {
                replica_holders(*node, alive.keys().copied().chain([me]), QUERY_FANOUT)
                    .contains(&me)
            } else {
                true
            };
            if !stays && stored.has_guests {
                self.mark_unsaved();
            }
            stays
        });
    }

    /// Returns the other online members, each with the number of its current agent run. Members
    /// suspected of failure are included, because a suspicion resolves within seconds and should
    /// not change where inventories are replicated.
    fn online_members(&self) -> BTreeMap<NodeId, u64> {
        let statuses = self.membership.members.statuses();
        let roster = self.membership.roster();
        let mut online = BTreeMap::new();
        for (node, status) in statuses.iter() {
            if matches!(status.state, State::Alive | State::Suspect) && roster.is_current(node) {
                online.insert(*node, status.boot.unwrap_or(0));
            }
        }
        online
    }

    /// Returns the nodes whose inventories belong in the file.
    fn nodes_with_guests(&self) -> BTreeSet<NodeId> {
        let stored = self.lock_stored();
        stored.iter().filter(|(_, stored)| stored.has_guests).map(|(node, _)| *node).collect()
    }

    fn mark_unsaved(&self) {
        self.is_unsaved.store(true, Ordering::Relaxed);
        self.save_requested.notify_one();
    }

    fn lock_stored(&self) -> MutexGuard<'_, BTreeMap<NodeId, StoredInventory>> {
        self.stored.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
