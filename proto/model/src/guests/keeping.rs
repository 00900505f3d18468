//! Who keeps the inventory of a node for the time when the node is dead.
//!
//! All nodes rank the living members in the same way for each node (rendezvous hashing: Thaler and Ravishankar, 1998).
//! A node offers its inventory to the first [`KEEPERS`]. While it is dead, each of them does so in its place. So a keeper
//! that dies is replaced, and an inventory is lost only if all its keepers die at once.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use peerage_swim::overlay::KEPT_MAX;
use peerage_types::allowance::{Allowance, Bucket};
use peerage_types::backoff::Backoff;
use peerage_types::id::NodeId;
use rand::{Rng, RngExt};

/// How many members keep an inventory.
pub const KEEPERS: usize = 3;

/// How many members are asked for the inventory of a dead node. They are more than keep it, since nodes may see
/// different members alive.
pub const ASKED: usize = 5;

/// How often one keeper is sent one inventory: every 30 s, and a few times at once after a quiet time.
const SENDS: Allowance = Allowance { per_second: 1.0 / 30.0, burst: 4.0 };

/// How often a keeper is asked whether it still has an inventory.
const RENEW_EVERY: Duration = Duration::from_secs(300);

/// How long a keeper that did not take an offer is left alone.
const RETRY: Backoff = Backoff::new(Duration::from_secs(2), RENEW_EVERY);

/// Among many members, the first offers wait for a time in this range.
const FIRST_WAIT: Range<Duration> = Duration::from_secs(10)..Duration::from_secs(40);

/// How long a node waits after its start before it offers anything, among so many other members. After a power
/// cut the members appear one by one, and each keeper that is chosen too early costs a handshake. Up to
/// [`KEPT_MAX`] members these are few, also where a node keeps fewer connections.
pub fn first_wait(others: usize, rng: &mut impl Rng) -> Duration {
    if others > KEPT_MAX { rng.random_range(FIRST_WAIT) } else { Duration::ZERO }
}

/// The first `count` of these members in the ranking for a node. The node itself is never among them.
pub fn keepers(of: NodeId, alive: impl IntoIterator<Item = NodeId>, count: usize) -> Vec<NodeId> {
    let ranked = alive.into_iter().filter(|node| *node != of).map(|node| (weight(of, node), node));
    let mut ranked: Vec<(u64, NodeId)> = ranked.collect();
    if ranked.len() > count {
        ranked.select_nth_unstable(count);
        ranked.truncate(count);
    }
    ranked.sort_unstable();
    ranked.into_iter().map(|(_, node)| node).collect()
}

/// Ids are keys, and so random already. They only need mixing: these are the steps of SplitMix64.
fn weight(of: NodeId, keeper: NodeId) -> u64 {
    let start =
        |node: NodeId| u64::from_be_bytes(*node.0.first_chunk().expect("an id has 32 bytes"));
    let mixed = start(of).rotate_left(32) ^ start(keeper);
    let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// An inventory that this node holds: its own, or one that it keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Holding {
    /// Whose it is.
    pub node: NodeId,
    /// Its digest.
    pub digest: u64,
}

/// What is to be said to a keeper.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Offer {
    /// The keeper.
    pub to: NodeId,
    /// The inventory.
    pub holding: Holding,
    /// Whether the inventory itself is sent. Otherwise the keeper is asked whether it has it.
    pub is_whole: bool,
}

/// What this node has offered to whom.
#[derive(Debug)]
pub struct Keeping {
    me: NodeId,
    /// By the node whose inventory it is, and the keeper.
    duties: BTreeMap<(NodeId, NodeId), Duty>,
}

#[derive(Debug)]
struct Duty {
    /// The boot number of the keeper. One that has started anew may have lost what it kept.
    boot: u64,
    /// The digest that the keeper is believed to have.
    has: Option<u64>,
    /// When the keeper is asked next.
    next: Duration,
    sends: Bucket,
    failures: u32,
    /// When something is to be said next; `None` while an offer is under way.
    due: Option<Duration>,
    is_under_way: bool,
}

impl Keeping {
    /// A node that has offered nothing yet.
    pub fn new(me: NodeId) -> Self {
        Self { me, duties: BTreeMap::new() }
    }

    /// What is to be said now. `alive` are the other members that answer, with their boot numbers. Each offer is to be
    /// [`settle`](Self::settle)d.
    pub fn offers(
        &mut self,
        now: Duration,
        holdings: &[Holding],
        alive: &BTreeMap<NodeId, u64>,
    ) -> Vec<Offer> {
        let (mut offers, mut wanted) = (Vec::new(), BTreeSet::new());
        for &holding in holdings.iter().filter(|holding| !alive.contains_key(&holding.node)) {
            let members = alive.keys().copied().chain([self.me]);
            for to in keepers(holding.node, members, KEEPERS) {
                let Some(&boot) = alive.get(&to) else { continue };
                wanted.insert((holding.node, to));
                // A keeper in a dead node's place asks first: the other keepers offer the same.
                let has = (holding.node != self.me).then_some(holding.digest);
                let duty = self.duties.entry((holding.node, to));
                let duty = duty.or_insert_with(|| Duty::new(boot, has, now));
                if duty.boot != boot {
                    (duty.boot, duty.next, duty.failures) = (boot, now, 0);
                }
                if let Some(is_whole) = duty.step(now, holding.digest) {
                    offers.push(Offer { to, holding, is_whole });
                }
            }
        }
        self.duties.retain(|pair, _| wanted.contains(pair));
        offers
    }

    /// Takes in whether a keeper has the inventory after an offer; `None` where it did not answer.
    pub fn settle(&mut self, now: Duration, offer: Offer, keeps: Option<bool>) {
        let Some(duty) = self.duties.get_mut(&(offer.holding.node, offer.to)) else { return };
        duty.is_under_way = false;
        match keeps {
            Some(true) => {
                (duty.has, duty.next, duty.failures) =
                    (Some(offer.holding.digest), now + RENEW_EVERY, 0);
            }
            Some(false) if !offer.is_whole => (duty.has, duty.failures) = (None, 0),
            _ => {
                duty.next = now + RETRY.wait(duty.failures);
                duty.failures = duty.failures.saturating_add(1);
            }
        }
    }

    /// When [`offers`](Self::offers) has something next, if nothing changes until then.
    pub fn deadline(&self) -> Option<Duration> {
        self.duties.values().filter_map(|duty| duty.due).min()
    }
}

impl Duty {
    fn new(boot: u64, has: Option<u64>, now: Duration) -> Self {
        let sends = Bucket::full(SENDS, now);
        Self { boot, has, next: now, sends, failures: 0, due: None, is_under_way: false }
    }

    /// Whether something is said now, and if so whether it is the whole inventory.
    fn step(&mut self, now: Duration, digest: u64) -> Option<bool> {
        self.due = None;
        if self.is_under_way {
            return None;
        }
        self.sends.refill(SENDS, now);
        let is_whole = self.has != Some(digest);
        let due = match is_whole {
            true if self.failures > 0 => self.next.max(now + self.sends.wait(SENDS)),
            true => now + self.sends.wait(SENDS),
            false => self.next,
        };
        if due > now {
            self.due = Some(due);
            return None;
        }
        if is_whole {
            self.sends.owe(1);
        }
        self.is_under_way = true;
        Some(is_whole)
    }
}
