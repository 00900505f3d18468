//! The membership table: a compact row for every member, and extra state for the few that this node
//! has interacted with.

use std::time::Duration;

use peerage_types::allowance::Bucket;
use peerage_types::id::NodeId;

use super::identity::{BOOT_UNMET, Claim, Incarnation, Life};
use super::{Evidence, Standing, State, Tried, Why};
use crate::overlay::{Presence, Ring, Seat, leading_bits, mixed};

/// The state of one member. It is kept small, because the cluster-wide number of rows is quadratic
/// in the number of members.
#[derive(Debug, Clone, Copy)]
struct Row {
    boot: u64,
    since_us: u64,
    renewal: u32,
    incarnation: Incarnation,
    state: State,
    flags: u8,
}

/// Flag: the member has been alive at some point.
const WAS_ALIVE: u8 = 1;

/// Flag: the row is queued for gossip.
const QUEUED: u8 = 2;

/// Extra per-member state, allocated on demand.
#[derive(Debug, Default)]
pub(super) struct Note {
    /// The reason for its state; `None` if it was only added to the roster or seen for the first
    /// time.
    pub(super) why: Option<Why>,
    /// When it was last heard from directly.
    pub(super) heard: Option<Duration>,
    /// When this node last sent it a periodic visit.
    pub(super) visited: Option<Duration>,
    /// When it was last sent the whole table.
    pub(super) fed: Option<Duration>,
    /// The member through which it responds, while it does not respond directly.
    pub(super) through: Option<NodeId>,
    /// When the unanswered probes began, and their record. `over` is not filled in.
    pub(super) tried: Option<(Duration, Tried)>,
    /// The evidence against it, kept while it is being probed and until it is alive again.
    pub(super) doubt: Option<Evidence>,
    /// When a peer last reported that this member's port refused it.
    pub(super) refused_peer: Option<Duration>,
    /// The end of the cooldown in which evidence is ignored, because it responded despite earlier
    /// evidence.
    pub(super) trusted_until: Duration,
    /// The first peer that prematurely reported it as down during the current suspicion. Unused
    /// with a full view, where verifying each report is cheap.
    pub(super) condemned_by: Option<NodeId>,
    /// Whether it considered this node down while it was away.
    pub(super) missed_us: bool,
    /// How many times its suspicion timeout was extended.
    pub(super) reprieves: u8,
    /// Its latest generation whose leave message was forwarded.
    pub(super) goodbye: Option<Life>,
    /// Rate limiter for the leave messages that it sends or forwards.
    pub(super) goodbyes: Option<Bucket>,
    /// Rate limiter for forwarding its probes to members outside the active view.
    pub(super) forwards: Option<Bucket>,
}

/// The rows of all members, by ring index. This node's own row is unused.
#[derive(Debug)]
pub(super) struct Table {
    ring: Ring,
    me: Seat,
    rows: Vec<Row>,
    /// The number of other members in each state.
    counts: [usize; 5],
    /// The sum of the hashes of all alive or suspect generations.
    view: u32,
}

impl Table {
    pub(super) fn new(me: NodeId) -> Self {
        let rows = vec![Row::unknown(Duration::ZERO)];
        Self { ring: Ring::from_iter([me]), me: 0, rows, counts: [0; 5], view: 0 }
    }

    /// Replaces the member set. New members start as unknown. Returns the removed members.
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

    /// Returns this node's ring index.
    pub(super) fn me(&self) -> Seat {
        self.me
    }

    /// Returns the number of members, including this node.
    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn id(&self, seat: Seat) -> NodeId {
        self.ring.ids()[seat]
    }

    /// Returns the ring index of another member.
    pub(super) fn seat(&self, node: &NodeId) -> Option<Seat> {
        self.ring.seat(node).filter(|seat| *seat != self.me)
    }

    /// Iterates over the ring indexes of the other members.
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

    /// Returns a member's row as an update, if one of its generations is known.
    pub(super) fn claim(&self, seat: Seat) -> Option<Claim> {
        let Row { boot, renewal, incarnation, state, .. } = self.rows[seat];
        let life = Life { node: self.id(seat), boot, renewal };
        (boot != BOOT_UNMET).then_some(Claim { life, incarnation, state })
    }

    /// Stores an update in a member's row.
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

    /// Records when a member entered its current state.
    pub(super) fn date(&mut self, seat: Seat, now: Duration) {
        self.rows[seat].since_us = now.as_micros() as u64;
    }

    /// Sets whether a row is queued for gossip, and returns the previous value.
    pub(super) fn queue(&mut self, seat: Seat, is_queued: bool) -> bool {
        let flags = &mut self.rows[seat].flags;
        let before = *flags & QUEUED != 0;
        *flags = *flags & !QUEUED | if is_queued { QUEUED } else { 0 };
        before
    }

    /// Returns a hash that is equal on all nodes that consider the same generations alive or
    /// suspect. `own` is this node's generation.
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
