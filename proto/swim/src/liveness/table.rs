//! What a node believes of each member: a short row for every member, and a note for the few with
//! which it has had to do.

use std::time::Duration;

use peerage_types::allowance::Bucket;
use peerage_types::id::NodeId;

use super::identity::{BOOT_UNMET, Claim, Incarnation, Life};
use super::{Evidence, Standing, State, Tried, Why};
use crate::overlay::{Presence, Ring, Seat, leading_bits, mixed};

/// One member. A Data Center has as many rows as its members squared, so a row is kept small.
#[derive(Debug, Clone, Copy)]
struct Row {
    boot: u64,
    since_us: u64,
    renewal: u32,
    incarnation: Incarnation,
    state: State,
    flags: u8,
}

/// The member was alive at some time.
const WAS_ALIVE: u8 = 1;

/// The row waits to be passed on.
const QUEUED: u8 = 2;

/// What else is known of a member.
#[derive(Debug, Default)]
pub(super) struct Note {
    /// Why it stands as it does; `None` where it was just taught or met.
    pub(super) why: Option<Why>,
    /// When it was heard from directly.
    pub(super) heard: Option<Duration>,
    /// When it was visited.
    pub(super) visited: Option<Duration>,
    /// When it was sent the whole table.
    pub(super) fed: Option<Duration>,
    /// The member through which it answered, while it does not answer directly.
    pub(super) through: Option<NodeId>,
    /// Since when it was asked in vain, and how. `over` is not filled in.
    pub(super) tried: Option<(Duration, Tried)>,
    /// The evidence against it, while this node looks into it or until the member is alive again.
    pub(super) doubt: Option<Evidence>,
    /// When a peer last said that the port of this member refuses it.
    pub(super) refused_peer: Option<Duration>,
    /// Until when evidence against it is ignored, because it answered in spite of earlier evidence.
    pub(super) trusted_until: Duration,
    /// The first peer that said too early, in the present suspicion, that it is down. It is not noted
    /// where all members are kept: there a node checks each verdict at little cost.
    pub(super) condemned_by: Option<NodeId>,
    /// Whether it took this node for lost while it was away.
    pub(super) missed_us: bool,
    /// How often the verdict on it was put off.
    pub(super) reprieves: u8,
    /// The latest of its lives whose goodbye was passed on.
    pub(super) goodbye: Option<Life>,
    /// How many goodbyes it may bring.
    pub(super) goodbyes: Option<Bucket>,
    /// How many of its questions may be passed on to members that are not kept.
    pub(super) forwards: Option<Bucket>,
}

/// The rows of all members, by seat. The row of this node itself says nothing.
#[derive(Debug)]
pub(super) struct Table {
    ring: Ring,
    me: Seat,
    rows: Vec<Row>,
    /// How many other members are in each state.
    counts: [usize; 5],
    /// The sum of the hashes of the lives that are alive or suspect.
    view: u32,
}

impl Table {
    pub(super) fn new(me: NodeId) -> Self {
        let rows = vec![Row::unknown(Duration::ZERO)];
        Self { ring: Ring::from_iter([me]), me: 0, rows, counts: [0; 5], view: 0 }
    }

    /// Takes over the members of a ring. New members are unknown. Returns the members that are gone.
    pub(super) fn reseat(&mut self, ring: Ring, now: Duration) -> Vec<NodeId> {
        let (ring, me) = ring.with(self.id(self.me));
        let row = |id| self.ring.seat(id).map_or(Row::unknown(now), |seat| self.rows[seat]);
        let rows = ring.ids().iter().map(row).collect();
        let gone = self.ring.ids().iter().filter(|id| ring.seat(id).is_none()).copied().collect();
        *self = Self { ring, me, rows, counts: [0; 5], view: 0 };
        for seat in self.others() {
            self.counts[self.state(seat) as usize] += 1;
            self.view = self.view.wrapping_add(self.share_of_view(seat));
        }
        gone
    }

    pub(super) fn ring(&self) -> &Ring {
        &self.ring
    }

    /// The seat of this node.
    pub(super) fn me(&self) -> Seat {
        self.me
    }

    /// How many members there are, this node included.
    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn id(&self, seat: Seat) -> NodeId {
        self.ring.ids()[seat]
    }

    /// The seat of another member.
    pub(super) fn seat(&self, node: &NodeId) -> Option<Seat> {
        self.ring.seat(node).filter(|seat| *seat != self.me)
    }

    /// The seats of the other members.
    pub(super) fn others(&self) -> impl Iterator<Item = Seat> + use<> {
        (0..self.me).chain(self.me + 1..self.len())
    }

    pub(super) fn count(&self, state: State) -> usize {
        self.counts[state as usize]
    }

    pub(super) fn state(&self, seat: Seat) -> State {
        self.rows[seat].state
    }

    pub(super) fn since(&self, seat: Seat) -> Duration {
        Duration::from_micros(self.rows[seat].since_us)
    }

    pub(super) fn presence(&self, seat: Seat) -> Presence {
        match self.state(seat) {
            State::Alive => Presence::Alive,
            State::Unknown | State::Suspect => Presence::Uncertain,
            State::Down | State::Left => Presence::Away,
        }
    }

    /// What is believed of a member, if one of its lives is known.
    pub(super) fn claim(&self, seat: Seat) -> Option<Claim> {
        let Row { boot, renewal, incarnation, state, .. } = self.rows[seat];
        let life = Life { node: self.id(seat), boot, renewal };
        (boot != BOOT_UNMET).then_some(Claim { life, incarnation, state })
    }

    /// Believes a claim from now on.
    pub(super) fn put(&mut self, seat: Seat, claim: Claim) {
        self.view = self.view.wrapping_sub(self.share_of_view(seat));
        let row = &mut self.rows[seat];
        self.counts[row.state as usize] -= 1;
        self.counts[claim.state as usize] += 1;
        (row.boot, row.renewal) = (claim.life.boot, claim.life.renewal);
        (row.incarnation, row.state) = (claim.incarnation, claim.state);
        row.flags |= if claim.state.is_active() { WAS_ALIVE } else { 0 };
        self.view = self.view.wrapping_add(self.share_of_view(seat));
    }

    /// Notes that a member came to stand as it does at this time.
    pub(super) fn date(&mut self, seat: Seat, now: Duration) {
        self.rows[seat].since_us = now.as_micros() as u64;
    }

    /// Notes whether a row waits to be passed on. Answers whether it did before.
    pub(super) fn queue(&mut self, seat: Seat, is_queued: bool) -> bool {
        let flags = &mut self.rows[seat].flags;
        let before = *flags & QUEUED != 0;
        *flags = *flags & !QUEUED | if is_queued { QUEUED } else { 0 };
        before
    }

    /// A number that is the same on all nodes which take the same lives for alive or suspect, where
    /// this node lives its life `own`.
    pub(super) fn view(&self, own: &Life) -> u32 {
        self.view.wrapping_add(hash(own))
    }

    pub(super) fn standing(&self, seat: Seat, note: Option<&Note>) -> Standing {
        let row = &self.rows[seat];
        let plain = if row.state == State::Unknown { Why::Taught } else { Why::Met };
        Standing {
            state: row.state,
            since: self.since(seat),
            why: note.and_then(|note| note.why.clone()).unwrap_or(plain),
            boot: (row.boot != BOOT_UNMET).then_some(row.boot),
            was_alive: row.flags & WAS_ALIVE != 0,
            heard: note.and_then(|note| note.heard),
            through: note.and_then(|note| note.through),
        }
    }

    fn share_of_view(&self, seat: Seat) -> u32 {
        self.claim(seat).filter(|claim| claim.state.is_active()).map_or(0, |it| hash(&it.life))
    }
}

impl Row {
    fn unknown(now: Duration) -> Self {
        Self {
            boot: BOOT_UNMET,
            since_us: now.as_micros() as u64,
            renewal: 0,
            incarnation: 0,
            state: State::Unknown,
            flags: 0,
        }
    }
}

fn hash(life: &Life) -> u32 {
    mixed(mixed(leading_bits(&life.node) ^ life.boot) ^ u64::from(life.renewal)) as u32
}
