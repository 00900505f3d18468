//! The overlay network: chooses the *active view*, the members that a node stays connected to.
//!
//! With up to [`ACTIVE_VIEW_MAX`] other members, the nodes form a full mesh. In a larger cluster each node
//! keeps about sixteen connections, and opens others on demand:
//!
//! - **Ring neighbours.** Its predecessor and successor on the ring of IDs. These and the node
//!   monitor each other.
//! - **Random neighbours.** Its two neighbours on each of seven more rings, which are ordered by
//!   hashes of the IDs (Law, Siu: "Distributed Construction of Random Expander Networks", 2003).
//! - **Nearby members.** Up to four members with a much shorter round-trip time than the others.
//!
//! A node that has just started connects only to its neighbours on the first three rings, and learns
//! about the other members by gossip. Handshakes are most of the work in a cold start.
//!
//! Guarantees:
//! - Both ends derive a connection from the roster alone, without negotiation, and a new member
//!   changes only its own neighbours' connections.
//! - Absent members are skipped on every ring, so members that see each other as alive stay
//!   connected, however many others fail.
//! - An input takes constant time, unless a member of the active view goes away or the roster
//!   changes.

mod ring;
#[cfg(test)]
mod tests;
mod tree;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerage_types::id::NodeId;
use rand::Rng;
use rand::seq::IndexedRandom;

pub use ring::{Ring, RingIndex, Side};
pub(crate) use ring::{leading_bits, mix64};
pub use tree::{BroadcastTree, OverlayGraph};
pub use upkeep::{DIALLED_WITHIN, IDLE_TIMEOUT, OpenConnection, Upkeep, dials_first};

/// Default maximum size of the active view.
pub const ACTIVE_VIEW_MAX: usize = 48;

/// The smallest configurable active view: the ring of IDs and one random ring.
pub const ACTIVE_VIEW_MIN: usize = 4;

/// Maximum number of members that exchange node metadata with each other. Larger clusters are split
/// into *circles* of IDs that share their leading bits.
pub const CIRCLE_MAX: usize = 384;

/// Maximum number of rings, including the ring of IDs.
const RINGS_MAX: usize = 8;

/// Number of rings in the active view of a node that has just started.
const STARTUP_RINGS: usize = 3;

/// Interval between the rings that place the members of a circle (a group with a common ID prefix)
/// next to each other. These rings let a circle exchange node metadata over existing connections.
const CIRCLE_RING_EVERY: usize = 3;

/// Maximum number of nearby members added to the active view.
const NEAR_MAX: usize = 4;

/// A member counts as nearby if the median round-trip time of the active view is at least this many
/// times its own, and also at least [`NEAR_MARGIN`] longer. The margin prevents distinctions
/// between members at the same site.
const NEAR_FACTOR: u32 = 3;
const NEAR_MARGIN: Duration = Duration::from_millis(5);

/// A member's state according to the failure detector, reduced to what the overlay needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// The member responds.
    Alive,
    /// The member has not been seen yet or is suspect. It stays in the active view until its state
    /// is known.
    Uncertain,
    /// The member is down or has left.
    Away,
}

/// The active view: the members that a node stays connected to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ActiveView {
    /// Whether the cluster is too large for a full mesh.
    pub is_partial: bool,
    /// The members of the view, sorted. Members that are down or have left are excluded.
    pub members: Vec<NodeId>,
    /// The subset of `members` that is alive, sorted.
    pub alive: Vec<NodeId>,
    /// The next live member on the ring of IDs.
    pub next: Option<NodeId>,
}

impl ActiveView {
    /// Returns whether `node` is in the active view.
    pub fn contains(&self, node: &NodeId) -> bool {
        self.members.binary_search(node).is_ok()
    }

    /// Returns up to `count` members to gossip to: the ring successor, plus random members of the
    /// view. The successor ensures that an update reaches every member. The random ones make it
    /// spread in log N steps.
    pub fn gossip_targets(&self, count: usize, rng: &mut impl Rng) -> Vec<NodeId> {
        let next = self.next.filter(|next| self.contains(next) || self.alive.is_empty());
        let random = self.alive.sample(rng, count).copied().filter(|node| Some(*node) != next);
        next.into_iter().chain(random).take(count).collect()
    }
}

/// Computes the active view of one node.
#[derive(Debug)]
pub struct Overlay {
    ring: Ring,
    me: RingIndex,
    view_max: usize,
    /// Whether the view is limited to [`STARTUP_RINGS`].
    is_starting: bool,
    /// The presence of each member, by ring index. This node counts as away, so that it is never its own
    /// neighbour.
    presences: Vec<Presence>,
    /// The successor and predecessor on each ring; empty in a full mesh.
    neighbours: Vec<[Option<RingIndex>; 2]>,
    /// The nearest live successor and predecessor on the ring of IDs.
    monitored: [Option<RingIndex>; 2],
    /// Members that could not be dialed. The next members on their rings replace them.
    undialable: BTreeSet<NodeId>,
    /// The measured round-trip time to each member that this node has been connected to.
    rtts: BTreeMap<NodeId, Duration>,
    view: ActiveView,
    /// The ring indexes of the active view, sorted.
    view_indexes: Vec<RingIndex>,
    /// The work needed to bring the active view up to date.
    pending: PendingRefresh,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PendingRefresh {
    Nothing,
    /// Rebuild the view from the known neighbours.
    List,
    /// Search all members for the ring neighbours, then rebuild the view.
    Search,
}

/// Both sides, in the order in which pairs of neighbours are stored.
pub(crate) const SIDES: [Side; 2] = [Side::After, Side::Before];

impl Overlay {
    /// Creates the overlay of a lone node. `view_max` limits the active view, and is raised to at
    /// least [`ACTIVE_VIEW_MIN`].
    pub fn new(me: NodeId, view_max: usize) -> Self {
        Self {
            ring: Ring::from_iter([me]),
            me: 0,
            view_max: view_max.max(ACTIVE_VIEW_MIN),
            is_starting: false,
            presences: vec![Presence::Away],
            neighbours: Vec::new(),
            monitored: [None; 2],
            undialable: BTreeSet::new(),
            rtts: BTreeMap::new(),
            view: ActiveView::default(),
            view_indexes: Vec::new(),
            pending: PendingRefresh::Nothing,
        }
    }

    /// Replaces the member set. `presence` gives the state for each ring index.
    pub fn set_members(&mut self, ring: Ring, presence: impl Fn(RingIndex) -> Presence) {
        (self.ring, self.me) = ring.with_node(self.ring.ids()[self.me]);
        self.presences = (0..self.ring.ids().len())
            .map(|index| if index == self.me { Presence::Away } else { presence(index) })
            .collect();
        self.undialable.retain(|node| self.ring.index_of(node).is_some());
        self.rtts.retain(|node, _| self.ring.index_of(node).is_some());
        self.monitored = SIDES.map(|side| self.nearest_live_member(side));
        self.pending = PendingRefresh::Search;
        self.refresh();
    }

    /// Limits the active view to a few members while this node starts, or lifts that limit.
    pub(crate) fn set_starting(&mut self, is_starting: bool) {
        self.is_starting = is_starting;
        self.pending = PendingRefresh::Search;
    }

    /// Returns whether the active view is limited because this node is starting.
    pub(crate) fn is_starting(&self) -> bool {
        self.is_starting
    }

    /// Updates the presence of the member at this ring index, which must not be the local node's.
    pub fn set_presence(&mut self, ring_index: RingIndex, presence: Presence) {
        let before = std::mem::replace(&mut self.presences[ring_index], presence);
        for (slot, side) in SIDES.into_iter().enumerate() {
            let monitored = self.monitored[slot];
            let is_nearer = monitored.is_none_or(|monitored| {
                self.ring.distance(self.me, ring_index, side)
                    <= self.ring.distance(self.me, monitored, side)
            });
            if monitored == Some(ring_index) {
                self.monitored[slot] = self.nearest_live_member(side);
            } else if is_nearer && presence == Presence::Alive {
                self.monitored[slot] = Some(ring_index);
            } else {
                continue;
            }
            self.pending = self.pending.max(PendingRefresh::List);
        }

        if presence == Presence::Away {
            self.undialable.remove(&self.ring.ids()[ring_index]);
        } else if before == Presence::Away {
            self.consider_neighbour(ring_index);
        }
        // Check both the neighbours and the view, because a member that appeared since the last
        // rebuild can be a neighbour without being in the view yet.
        let is_neighbour = self.neighbours.iter().any(|pair| pair.contains(&Some(ring_index)));
        if is_neighbour || self.view_indexes.binary_search(&ring_index).is_ok() {
            let needed = match presence {
                Presence::Away => PendingRefresh::Search,
                _ => PendingRefresh::List,
            };
            self.pending = self.pending.max(needed);
        }
    }

    /// Records an established connection to a member and its round-trip time.
    pub fn record_rtt(&mut self, node: NodeId, rtt: Duration) {
        let Some(ring_index) = self.ring.index_of(&node).filter(|index| *index != self.me) else {
            return;
        };
        if self.undialable.remove(&node) && self.presences[ring_index] != Presence::Away {
            self.consider_neighbour(ring_index);
        }
        if self.rtts.insert(node, rtt).is_none() {
            self.pending = self.pending.max(PendingRefresh::List);
        }
    }

    /// Records that dialing a member failed.
    pub fn record_dial_failure(&mut self, node: NodeId) {
        if self.view.is_partial && self.view.contains(&node) && self.undialable.insert(node) {
            self.pending = PendingRefresh::Search;
        }
    }

    /// Returns the round-trip time to a member, if it was ever measured.
    pub fn rtt(&self, node: &NodeId) -> Option<Duration> {
        self.rtts.get(node).copied()
    }

    /// Returns the nearest live member on one side of the ring of IDs.
    pub fn monitored_neighbour(&self, side: Side) -> Option<NodeId> {
        let [successor, predecessor] = self.monitored;
        let neighbour = if side == Side::After { successor } else { predecessor };
        neighbour.map(|ring_index| self.ring.ids()[ring_index])
    }

    /// Returns the active view as of the last [`Overlay::refresh`].
    pub fn active_view(&self) -> &ActiveView {
        &self.view
    }

    /// Brings the active view up to date. Call it once after a batch of inputs.
    pub fn refresh(&mut self) {
        let is_partial = self.ring.ids().len() - 1 > self.view_max;
        match self.pending {
            PendingRefresh::Nothing => return,
            PendingRefresh::List => {}
            PendingRefresh::Search => self.search_neighbours(is_partial),
        }
        self.pending = PendingRefresh::Nothing;

        let mut indexes: BTreeSet<RingIndex> = if is_partial || self.is_starting {
            self.neighbours.iter().flatten().flatten().copied().collect()
        } else {
            (0..self.presences.len())
                .filter(|&index| self.presences[index] != Presence::Away)
                .collect()
        };
        if !self.is_starting {
            indexes.extend(self.nearby_members(&indexes));
        }

        let ids = self.ring.ids();
        let alive = indexes.iter().filter(|&&index| self.presences[index] == Presence::Alive);
        self.view = ActiveView {
            is_partial,
            members: indexes.iter().map(|&index| ids[index]).collect(),
            alive: alive.map(|&index| ids[index]).collect(),
            next: self.monitored_neighbour(Side::After),
        };
        self.view_indexes = indexes.into_iter().collect();
    }

    /// Finds this node's neighbours on each ring among all members that are not away.
    fn search_neighbours(&mut self, is_partial: bool) {
        let rings = match (self.is_starting, is_partial) {
            (true, _) => ring_count(self.view_max).min(STARTUP_RINGS),
            (false, true) => ring_count(self.view_max),
            (false, false) => 0,
        };
        self.neighbours = vec![[None; 2]; rings];
        for ring_index in 0..self.presences.len() {
            if self.presences[ring_index] != Presence::Away {
                self.consider_neighbour(ring_index);
            }
        }
    }

    fn nearest_live_member(&self, side: Side) -> Option<RingIndex> {
        self.ring
            .around(self.me, side)
            .find(|ring_index| self.presences[*ring_index] == Presence::Alive)
    }

    /// Makes a member the neighbour on each ring on which it is closer than the current one.
    fn consider_neighbour(&mut self, ring_index: RingIndex) {
        self.pending = self.pending.max(PendingRefresh::List);
        // A member that could not be dialed is considered only for the first ring, the ring of IDs.
        // It must stay a neighbour there, because that ring decides who monitors it.
        let is_undialable = self.undialable.contains(&self.ring.ids()[ring_index]);
        let rings =
            if is_undialable { self.neighbours.len().min(1) } else { self.neighbours.len() };
        for ring in 0..rings {
            // The successor is the fewest steps ahead, and the predecessor the most.
            let origin = position_on_ring(&self.ring, ring, self.me);
            let steps_to = |index| position_on_ring(&self.ring, ring, index).wrapping_sub(origin);
            let [successor, predecessor] = &mut self.neighbours[ring];
            if successor.is_none_or(|current| steps_to(ring_index) < steps_to(current)) {
                *successor = Some(ring_index);
            }
            if predecessor.is_none_or(|current| steps_to(ring_index) > steps_to(current)) {
                *predecessor = Some(ring_index);
            }
        }
    }

    /// Returns the members with a short round-trip time to add to the view, excluding those already
    /// selected.
    fn nearby_members(&self, selected: &BTreeSet<RingIndex>) -> Vec<RingIndex> {
        let mut rtts: Vec<Duration> =
            selected.iter().filter_map(|&index| self.rtt(&self.ring.ids()[index])).collect();
        rtts.sort_unstable();
        let Some(median) = rtts.get(rtts.len() / 2) else { return Vec::new() };

        let mut near = Vec::new();
        for (node, &rtt) in &self.rtts {
            if (rtt * NEAR_FACTOR).max(rtt + NEAR_MARGIN) <= *median
                && !self.undialable.contains(node)
                && let Some(ring_index) = self.ring.index_of(node)
                && self.presences[ring_index] == Presence::Alive
                && !selected.contains(&ring_index)
            {
                near.push((rtt, ring_index));
            }
        }
        near.sort_unstable();
        let capacity = NEAR_MAX.min(self.view_max.saturating_sub(selected.len()));
        near.into_iter().take(capacity).map(|(_, ring_index)| ring_index).collect()
    }
}

/// Returns the number of rings in a partial view of at most `view_max` members.
fn ring_count(view_max: usize) -> usize {
    RINGS_MAX.min(view_max.max(ACTIVE_VIEW_MIN) / 2)
}

/// Returns a member's position on one ring. All nodes compute the same value.
fn position_on_ring(members: &Ring, ring: usize, ring_index: RingIndex) -> u64 {
    if ring == 0 {
        return ring_index as u64;
    }
    let id = leading_bits(&members.ids()[ring_index]);
    let hash = mix64(id ^ mix64(ring as u64));
    // On a circle ring, the position keeps the prefix of the ID, so the members of a circle are adjacent.
    let bits = circle_bits(members.ids().len());
    let prefix_mask = if ring.is_multiple_of(CIRCLE_RING_EVERY) { !(u64::MAX >> bits) } else { 0 };
    (id & prefix_mask) | (hash & !prefix_mask)
}

/// Returns the length of the ID prefix that divides a cluster of this size into circles: groups of
/// about [`CIRCLE_MAX`] members or fewer that exchange node metadata.
pub fn circle_bits(members: usize) -> u32 {
    members.div_ceil(CIRCLE_MAX).next_power_of_two().ilog2()
}
