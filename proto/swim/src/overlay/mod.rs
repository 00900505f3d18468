//! With which members a node keeps a connection.
//!
//! Up to [`KEPT_MAX`] other members, each node keeps a connection with each. Among more members it
//! keeps about sixteen, and opens others when it needs them:
//!
//! - **Watched ones.** On the ring of ids, the member before it and the member after it. The
//!   failure detector watches these two, and they watch this node.
//! - **Random ones.** The members stand on seven further rings, each in an order that is a hash of
//!   their ids. The node keeps its two neighbours on each ring (Law, Siu: "Distributed Construction
//!   of Random Expander Networks", 2003).
//! - **Near ones.** Up to four members whose round trip is much shorter than that of the others.
//!
//! What this module promises:
//! - Both ends find each other from the roster alone, so no message negotiates a connection, and a
//!   new member moves only the connections of its own neighbours.
//! - Members that are away are skipped on every ring. So the members that know each other to be
//!   alive are always connected, however many others die.
//! - An input takes constant time, except when a kept member goes away or the roster changes.

mod ring;
#[cfg(test)]
mod tests;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerage_types::id::NodeId;
use rand::Rng;
use rand::seq::IndexedRandom;

pub use ring::{Ring, Seat, Side};
pub(crate) use ring::{leading_bits, mixed};
pub use upkeep::{DIALLED_WITHIN, Held, IDLE, Upkeep, dials_first};

/// With how many members a node keeps connections at most, unless its configuration says otherwise.
pub const KEPT_MAX: usize = 48;

/// The least that a configuration may say: the ring of ids and one random ring.
pub const KEPT_MIN: usize = 4;

/// How many members exchange vitals with each other at most. Beyond, the members form circles of ids
/// that begin with the same bits.
pub const CIRCLE_MAX: usize = 384;

/// On how many rings the members stand, the ring of ids included.
const RINGS_MAX: usize = 8;

/// On every third ring the members of one circle stand together, so that vitals find their way over
/// kept connections.
const CIRCLE_RING_EVERY: usize = 3;

/// How many members are kept because they are near.
const NEAR_MAX: usize = 4;

/// A member is near if the usual round trip to the kept members is so many times as long, and at
/// least so much longer. Within one site, no member is nearer than another.
const NEAR_FACTOR: u32 = 3;
const NEAR_BY: Duration = Duration::from_millis(5);

/// What the failure detector says of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// It answers.
    Alive,
    /// It was not met yet, or it is suspected. It stays kept until that is settled.
    Uncertain,
    /// It is down, or has stopped.
    Away,
}

/// The members with which a node keeps a connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Kept {
    /// Whether there are more members than this node keeps.
    pub is_partial: bool,
    /// The kept members, sorted. None of them is known to be away.
    pub members: Vec<NodeId>,
    /// The kept members that are alive, sorted.
    pub alive: Vec<NodeId>,
    /// The member that is alive and comes next by id.
    pub next: Option<NodeId>,
}

impl Kept {
    /// Whether a member is kept.
    pub fn has(&self, node: &NodeId) -> bool {
        self.members.binary_search(node).is_ok()
    }

    /// The members to which news are passed on: the next one, and others at random, `count` in all.
    /// The ring brings the news to every member, and the random ones bring them in log N steps.
    pub fn relays(&self, count: usize, rng: &mut impl Rng) -> Vec<NodeId> {
        let next = self.next.filter(|next| self.has(next) || self.alive.is_empty());
        let random = self.alive.sample(rng, count).copied().filter(|node| Some(*node) != next);
        next.into_iter().chain(random).take(count).collect()
    }
}

/// Decides whom one node keeps.
#[derive(Debug)]
pub struct Overlay {
    ring: Ring,
    me: Seat,
    kept_max: usize,
    /// By seat.
    presences: Vec<Presence>,
    /// The neighbours on each ring, after and before this node; none while all members are kept.
    neighbours: Vec<[Option<Seat>; 2]>,
    /// The nearest members by id that are alive, after and before this node.
    watched: [Option<Seat>; 2],
    /// The members that were dialled in vain. The next ones on their rings are kept in their place.
    unreached: BTreeSet<NodeId>,
    /// Bounded by the roster.
    rtts: BTreeMap<NodeId, Duration>,
    kept: Kept,
    /// The seats of the kept members, sorted.
    seats: Vec<Seat>,
    /// What has to be done before `kept` is true again.
    due: Due,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    Nothing,
    /// The list has to be made from the neighbours.
    List,
    /// The neighbours have to be looked for among all members.
    Search,
}

const SIDES: [Side; 2] = [Side::After, Side::Before];

impl Overlay {
    /// The overlay of a node that is alone. It will keep at most `kept_max` members, and at least
    /// [`KEPT_MIN`].
    pub fn new(me: NodeId, kept_max: usize) -> Self {
        Self {
            ring: Ring::from_iter([me]),
            me: 0,
            kept_max: kept_max.max(KEPT_MIN),
            presences: vec![Presence::Away],
            neighbours: Vec::new(),
            watched: [None; 2],
            unreached: BTreeSet::new(),
            rtts: BTreeMap::new(),
            kept: Kept::default(),
            seats: Vec::new(),
            due: Due::Nothing,
        }
    }

    /// The roster names these members, each of which stands as `presence` says of its seat.
    pub fn members(&mut self, ring: Ring, presence: impl Fn(Seat) -> Presence) {
        (self.ring, self.me) = ring.with(self.ring.ids()[self.me]);
        let of = |seat| if seat == self.me { Presence::Away } else { presence(seat) };
        self.presences = (0..self.ring.ids().len()).map(of).collect();
        self.unreached.retain(|node| self.ring.seat(node).is_some());
        self.rtts.retain(|node, _| self.ring.seat(node).is_some());
        self.watched = SIDES.map(|side| self.nearest_alive(side));
        self.due = Due::Search;
        self.settle();
    }

    /// The member at this seat, which is not this node's, stands differently now.
    pub fn stands(&mut self, seat: Seat, presence: Presence) {
        let before = std::mem::replace(&mut self.presences[seat], presence);
        for (index, side) in SIDES.into_iter().enumerate() {
            let steps = |seat| self.ring.steps(self.me, seat, side);
            self.watched[index] = match self.watched[index] {
                Some(watched) if watched == seat => self.nearest_alive(side),
                Some(watched) if steps(watched) < steps(seat) => continue,
                _ if presence == Presence::Alive => Some(seat),
                _ => continue,
            };
            self.due = self.due.max(Due::List);
        }
        if presence == Presence::Away {
            self.unreached.remove(&self.ring.ids()[seat]);
        } else if before == Presence::Away {
            self.offer(seat);
        }
        // A member that has come since the list was made is a neighbour, and not on the list yet.
        let is_neighbour = self.neighbours.iter().any(|pair| pair.contains(&Some(seat)));
        if is_neighbour || self.seats.binary_search(&seat).is_ok() {
            let due = if presence == Presence::Away { Due::Search } else { Due::List };
            self.due = self.due.max(due);
        }
    }

    /// A connection with a member stands, with this round trip.
    pub fn measured(&mut self, node: NodeId, rtt: Duration) {
        let Some(seat) = self.ring.seat(&node).filter(|seat| *seat != self.me) else { return };
        if self.unreached.remove(&node) && self.presences[seat] != Presence::Away {
            self.offer(seat);
        }
        if self.rtts.insert(node, rtt).is_none() {
            self.due = self.due.max(Due::List);
        }
    }

    /// A dial of a member failed.
    pub fn unreached(&mut self, node: NodeId) {
        if self.kept.is_partial && self.kept.has(&node) && self.unreached.insert(node) {
            self.due = Due::Search;
        }
    }

    /// The round trip to a member, if it was ever measured.
    pub fn rtt(&self, node: &NodeId) -> Option<Duration> {
        self.rtts.get(node).copied()
    }

    /// The nearest member by id that is alive, on one side.
    pub fn watched(&self, side: Side) -> Option<NodeId> {
        self.watched[usize::from(side == Side::Before)].map(|seat| self.ring.ids()[seat])
    }

    /// Whom this node keeps, as of the last [`Overlay::settle`].
    pub fn kept(&self) -> &Kept {
        &self.kept
    }

    /// Draws the conclusions from the inputs so far. It is called once after many inputs.
    pub fn settle(&mut self) {
        let is_partial = self.ring.ids().len() - 1 > self.kept_max;
        match std::mem::replace(&mut self.due, Due::Nothing) {
            Due::Nothing => return,
            Due::List => {}
            Due::Search => {
                let rings = if is_partial { RINGS_MAX.min(self.kept_max / 2) } else { 0 };
                self.neighbours = vec![[None; 2]; rings];
                for seat in 0..self.presences.len() {
                    if self.presences[seat] != Presence::Away {
                        self.offer(seat);
                    }
                }
                self.due = Due::Nothing;
            }
        }
        let is_there = |seat: &Seat| self.presences[*seat] != Presence::Away;
        let mut seats: BTreeSet<Seat> = match is_partial {
            true => self.neighbours.iter().flatten().flatten().copied().collect(),
            false => (0..self.presences.len()).filter(is_there).collect(),
        };
        seats.extend(self.near(&seats));
        let id = |seat: &Seat| self.ring.ids()[*seat];
        let is_alive = |seat: &&Seat| self.presences[**seat] == Presence::Alive;
        self.kept = Kept {
            is_partial,
            members: seats.iter().map(id).collect(),
            alive: seats.iter().filter(is_alive).map(id).collect(),
            next: self.watched(Side::After),
        };
        self.seats = seats.into_iter().collect();
    }

    fn nearest_alive(&self, side: Side) -> Option<Seat> {
        self.ring.around(self.me, side).find(|seat| self.presences[*seat] == Presence::Alive)
    }

    /// Makes a member the neighbour on each ring on which it stands nearer than the present one.
    fn offer(&mut self, seat: Seat) {
        self.due = self.due.max(Due::List);
        // The watched ones stay, also where they are reached through others only.
        let is_unreached = self.unreached.contains(&self.ring.ids()[seat]);
        let rings = if is_unreached { self.neighbours.len().min(1) } else { self.neighbours.len() };
        for ring in 0..rings {
            let own = self.position(ring, self.me);
            let ahead = |seat| self.position(ring, seat).wrapping_sub(own);
            let [after, before] = self.neighbours[ring];
            let after = after.filter(|after| ahead(*after) <= ahead(seat)).or(Some(seat));
            let before = before.filter(|before| ahead(*before) >= ahead(seat)).or(Some(seat));
            self.neighbours[ring] = [after, before];
        }
    }

    /// Where a member stands on one of the rings. All nodes compute the same.
    fn position(&self, ring: usize, seat: Seat) -> u64 {
        if ring == 0 {
            return seat as u64;
        }
        let id = leading_bits(&self.ring.ids()[seat]);
        let hash = mixed(id ^ mixed(ring as u64));
        let bits = circle_bits(self.ring.ids().len());
        let of_circle =
            if ring.is_multiple_of(CIRCLE_RING_EVERY) { !(u64::MAX >> bits) } else { 0 };
        (id & of_circle) | (hash & !of_circle)
    }

    /// The members that are kept because they are near, besides these.
    fn near(&self, kept: &BTreeSet<Seat>) -> Vec<Seat> {
        let rtt = |seat: &Seat| self.rtt(&self.ring.ids()[*seat]);
        let mut usual: Vec<Duration> = kept.iter().filter_map(rtt).collect();
        usual.sort_unstable();
        let Some(usual) = usual.get(usual.len() / 2) else { return Vec::new() };
        let is_near = |(node, rtt): &(&NodeId, &Duration)| {
            (**rtt * NEAR_FACTOR).max(**rtt + NEAR_BY) <= *usual && !self.unreached.contains(node)
        };
        let mut near: Vec<(Duration, Seat)> = (self.rtts.iter().filter(is_near))
            .filter_map(|(node, rtt)| Some((*rtt, self.ring.seat(node)?)))
            .filter(|(_, seat)| self.presences[*seat] == Presence::Alive && !kept.contains(seat))
            .collect();
        near.sort_unstable();
        let room = NEAR_MAX.min(self.kept_max.saturating_sub(kept.len()));
        near.into_iter().take(room).map(|(_, seat)| seat).collect()
    }
}

/// How many leading bits the ids of one circle share, among so many members.
pub fn circle_bits(members: usize) -> u32 {
    members.div_ceil(CIRCLE_MAX).next_power_of_two().ilog2()
}
