//! Replica placement for guest inventories, so that a node's inventory stays available while the
//! node is down.
//!
//! For each node, all nodes rank the live members identically (rendezvous hashing: Thaler and
//! Ravishankar, 1998). A node replicates its inventory to the first [`REPLICA_COUNT`] members. While it
//! is down, each replica holder does so on its behalf. A failed holder is therefore replaced, and
//! an inventory is lost only if all its holders fail at once.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use peerage_swim::overlay::ACTIVE_VIEW_MAX;
use peerage_types::backoff::Backoff;
use peerage_types::id::NodeId;
use peerage_types::token_bucket::{RateLimit, TokenBucket};
use rand::{Rng, RngExt};

/// Number of members that hold a replica of each inventory.
pub const REPLICA_COUNT: usize = 3;

/// Number of members queried for the guest inventory of a dead node. It is larger than
/// [`REPLICA_COUNT`] because nodes can disagree on which members are alive, and thus on which ones
/// hold the replicas.
pub const QUERY_FANOUT: usize = 5;

/// Rate limit for sending one node's inventory to one member that stores a replica: once per 30 s,
/// with a small burst.
const SEND_RATE_LIMIT: RateLimit = RateLimit { per_second: 1.0 / 30.0, burst: 4.0 };

/// Interval between checks that a member still stores its replica of an inventory.
const RENEW_EVERY: Duration = Duration::from_secs(300);

/// Backoff after a member fails to store a replica of an inventory.
const RETRY: Backoff = Backoff::new(Duration::from_secs(2), RENEW_EVERY);

/// Range of the random delay before a starting node first replicates its inventory in a large
/// cluster.
const FIRST_WAIT: Range<Duration> = Duration::from_secs(10)..Duration::from_secs(40);

/// Returns the delay between startup and the first replication of the inventory, given the number
/// of other members.
///
/// After a power failure, members come up one by one. A replica holder chosen too early is soon
/// replaced, which wastes a handshake. With at most [`ACTIVE_VIEW_MAX`] other members that waste is
/// small, so there is no delay.
pub fn first_wait(others: usize, rng: &mut impl Rng) -> Duration {
    if others > ACTIVE_VIEW_MAX { rng.random_range(FIRST_WAIT) } else { Duration::ZERO }
}

/// Returns the `count` members of `alive` that should store replicas of the inventory of `owner`,
/// highest-ranked first. Never includes `owner`.
pub fn replica_holders(
    owner: NodeId,
    alive: impl IntoIterator<Item = NodeId>,
    count: usize,
) -> Vec<NodeId> {
    let mut ranked: Vec<(u64, NodeId)> = alive
        .into_iter()
        .filter(|node| *node != owner)
        .map(|node| (rendezvous_weight(owner, node), node))
        .collect();

    // Select the lowest weights first, so that only `count` members need sorting.
    if ranked.len() > count {
        ranked.select_nth_unstable(count);
        ranked.truncate(count);
    }
    ranked.sort_unstable();
    ranked.into_iter().map(|(_, node)| node).collect()
}

/// Returns the rendezvous weight. Node ids are public keys and already random, so SplitMix64 mixing
/// is enough.
fn rendezvous_weight(owner: NodeId, candidate: NodeId) -> u64 {
    let mixed = id_prefix(owner).rotate_left(32) ^ id_prefix(candidate);
    let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Returns the first eight bytes of a node's ID.
fn id_prefix(node: NodeId) -> u64 {
    u64::from_be_bytes(*node.0.first_chunk().expect("an id has 32 bytes"))
}

/// An inventory stored on this node: its own, or a replica of another node's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeldInventory {
    /// The node that the inventory describes.
    pub node: NodeId,
    /// The digest of the inventory.
    pub digest: u64,
}

/// A replication request to send to a replica holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Offer {
    /// The member that should store the replica.
    pub to: NodeId,
    /// The inventory.
    pub holding: HeldInventory,
    /// Whether the full inventory is sent. Otherwise the request only checks that the holder has
    /// it.
    pub is_whole: bool,
}

/// Tracks which inventories this node has replicated to which members.
#[derive(Debug)]
pub struct InventoryPlacement {
    me: NodeId,
    /// Keyed by (inventory owner, replica holder).
    holders: BTreeMap<(NodeId, NodeId), HolderState>,
}

/// The state of the replication of one inventory to one holder.
#[derive(Debug)]
struct HolderState {
    /// How many times the holder's agent has started. When this changes, the holder has restarted
    /// and might have lost its replicas.
    boot: u64,
    /// The digest of the inventory that the holder is believed to store.
    known_digest: Option<u64>,
    /// Time of the next check or retry.
    next: Duration,
    sends: TokenBucket,
    failures: u32,
    /// When the next replication request is due: `next`, or for a full inventory the time that the
    /// rate limit and the backoff allow. `None` while one is in flight.
    due: Option<Duration>,
    is_in_flight: bool,
}

impl InventoryPlacement {
    /// Creates the state of a node that has sent no offers yet.
    pub fn new(me: NodeId) -> Self {
        Self { me, holders: BTreeMap::new() }
    }

    /// Returns the replication requests to send now. `alive` maps each other live member to the
    /// number of times that its agent has started. Pass the result of each request to
    /// [`on_offer_result`](Self::on_offer_result).
    pub fn offers(
        &mut self,
        now: Duration,
        holdings: &[HeldInventory],
        alive: &BTreeMap<NodeId, u64>,
    ) -> Vec<Offer> {
        let mut offers = Vec::new();
        let mut current_pairs = BTreeSet::new();
        for &holding in holdings {
            // Another node that is alive replicates its inventory itself.
            if alive.contains_key(&holding.node) {
                continue;
            }

            let members = alive.keys().copied().chain([self.me]);
            for to in replica_holders(holding.node, members, REPLICA_COUNT) {
                // This skips our own node, which is not in `alive`.
                let Some(&boot) = alive.get(&to) else { continue };
                current_pairs.insert((holding.node, to));

                // When replicating a dead node's inventory, first ask whether the member already
                // has it, because the other holders send the same inventory.
                let assumed_digest =
                    if holding.node == self.me { None } else { Some(holding.digest) };
                let holder = self
                    .holders
                    .entry((holding.node, to))
                    .or_insert_with(|| HolderState::new(boot, assumed_digest, now));
                if holder.boot != boot {
                    holder.on_restart(boot, now);
                }

                let is_whole = holder.known_digest != Some(holding.digest);
                if holder.poll_offer(now, is_whole) {
                    offers.push(Offer { to, holding, is_whole });
                }
            }
        }

        self.holders.retain(|pair, _| current_pairs.contains(pair));
        offers
    }

    /// Records the result of a replication request. `is_stored` is whether the member now has the
    /// inventory, or `None` if it did not respond.
    pub fn on_offer_result(&mut self, now: Duration, offer: Offer, is_stored: Option<bool>) {
        let Some(holder) = self.holders.get_mut(&(offer.holding.node, offer.to)) else { return };
        holder.is_in_flight = false;
        match is_stored {
            Some(true) => {
                holder.known_digest = Some(offer.holding.digest);
                holder.next = now + RENEW_EVERY;
                holder.failures = 0;
            }
            // A check has found the replica missing, so the next offer carries the full inventory.
            Some(false) if !offer.is_whole => {
                holder.known_digest = None;
                holder.failures = 0;
            }
            _ => {
                holder.next = now + RETRY.wait(holder.failures);
                holder.failures = holder.failures.saturating_add(1);
            }
        }
    }

    /// Returns when [`offers`](Self::offers) will next return an offer, if nothing changes until
    /// then.
    pub fn deadline(&self) -> Option<Duration> {
        self.holders.values().filter_map(|holder| holder.due).min()
    }
}

impl HolderState {
    fn new(boot: u64, assumed_digest: Option<u64>, now: Duration) -> Self {
        let sends = TokenBucket::full(SEND_RATE_LIMIT, now);
        Self {
            boot,
            known_digest: assumed_digest,
            next: now,
            sends,
            failures: 0,
            due: None,
            is_in_flight: false,
        }
    }

    /// Schedules an immediate check, because a restarted holder might have lost its replica.
    fn on_restart(&mut self, boot: u64, now: Duration) {
        self.boot = boot;
        self.next = now;
        self.failures = 0;
    }

    /// Returns whether a replication request is due now, and if so marks it as in flight.
    fn poll_offer(&mut self, now: Duration, is_whole: bool) -> bool {
        self.due = None;
        if self.is_in_flight {
            return false;
        }

        self.sends.refill(SEND_RATE_LIMIT, now);
        let due = if is_whole {
            // A full inventory waits for the rate limit, and after a failure also for the backoff.
            let allowed_at = now + self.sends.wait(SEND_RATE_LIMIT);
            if self.failures > 0 { self.next.max(allowed_at) } else { allowed_at }
        } else {
            self.next
        };
        if due > now {
            self.due = Some(due);
            return false;
        }

        self.is_in_flight = true;
        if is_whole {
            self.sends.take_with_debt(1);
        }
        true
    }
}
