//! The membership table: a compact row for every member, and extra state for the few that this node
//! has interacted with.

use std::time::Duration;

use peerage_types::id::NodeId;
use peerage_types::token_bucket::TokenBucket;

use super::identity::{BOOT_UNKNOWN, Generation, Incarnation, MemberUpdate};
use super::{Evidence, MemberStatus, ProbeAttempts, State, StateReason};
use crate::overlay::{Presence, Ring, RingIndex, leading_bits, mix64};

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
pub(super) struct MemberDetails {
    /// The reason for the member's state; `None` if it was only added to the roster or seen for the
    /// first time.
    pub(super) reason: Option<StateReason>,
    /// When the member was last heard from directly.
    pub(super) last_heard: Option<Duration>,
    /// When this node last sent the member an extra heartbeat to test the connection.
    pub(super) last_extra_heartbeat: Option<Duration>,
    /// When this node last sent the member the whole membership table.
    pub(super) table_sent: Option<Duration>,
    /// The node that relays this member's responses while the direct path to it is broken.
    pub(super) relayed_by: Option<NodeId>,
    /// When the current series of unanswered probes began, and the probes sent so far.
    /// [`ProbeAttempts::over`] is not filled in.
    pub(super) attempts: Option<(Duration, ProbeAttempts)>,
    /// The evidence that the member has failed. Set when probing starts, and cleared when the
    /// member proves to be alive.
    pub(super) evidence: Option<Evidence>,
    /// When a peer last reported that this member's port refused the peer's connection.
    pub(super) refusal_reported: Option<Duration>,
    /// The time until which evidence that the member has failed is ignored, because earlier
    /// evidence proved false.
    pub(super) trusted_until: Duration,
    /// The first peer that reported this member as down during the current suspicion, before the
    /// member had time to refute. Unused in a full mesh, where each report is verified by probing.
    pub(super) first_down_reporter: Option<NodeId>,
    /// Whether the member considered this node down during its own absence, which points to a
    /// network partition.
    pub(super) considered_us_down: bool,
    /// How many times the member's suspicion timeout was extended.
    pub(super) suspicion_extensions: u8,
    /// The generation in the member's last leave message that this node forwarded. It prevents
    /// forwarding the same message twice.
    pub(super) forwarded_leave: Option<Generation>,
    /// Rate limiter for the leave messages that this member sends or forwards.
    pub(super) leave_limiter: Option<TokenBucket>,
    /// Rate limiter for relaying this member's indirect probes to nodes outside the active view.
    pub(super) forward_limiter: Option<TokenBucket>,
}

/// The rows of all members, by ring index. This node's own row is unused.
#[derive(Debug)]
pub(super) struct Table {
    ring: Ring,
    me: RingIndex,
    rows: Vec<Row>,
    /// The number of other members in each state, indexed by `State as usize`.
    counts: [usize; 5],
    /// An order-independent hash of the other members that are alive or suspect: the sum of the
    /// hashes of their generations.
    view_hash_sum: u32,
}

impl Table {
    pub(super) fn new(me: NodeId) -> Self {
        let rows = vec![Row::unknown(Duration::ZERO)];
        Self { ring: Ring::from_iter([me]), me: 0, rows, counts: [0; 5], view_hash_sum: 0 }
    }

    /// Replaces the member set. New members start as unknown. Returns the removed members.
    pub(super) fn set_ring(&mut self, ring: Ring, now: Duration) -> Vec<NodeId> {
        let (ring, me) = ring.with_node(self.node_id_at(self.me));
        let old_indexes = ring.ids().iter().map(|id| self.ring.index_of(id));
        let rows = old_indexes
            .map(|old| old.map_or(Row::unknown(now), |index| self.rows[index]))
            .collect();
        let removed =
            self.ring.ids().iter().filter(|id| ring.index_of(id).is_none()).copied().collect();
        *self = Self { ring, me, rows, counts: [0; 5], view_hash_sum: 0 };
        for index in self.other_indexes() {
            self.counts[self.state(index) as usize] += 1;
            self.view_hash_sum =
                self.view_hash_sum.wrapping_add(self.view_hash_contribution(index));
        }
        removed
    }

    pub(super) fn ring(&self) -> &Ring {
        &self.ring
    }

    /// Returns this node's ring index.
    pub(super) fn own_index(&self) -> RingIndex {
        self.me
    }

    /// Returns the number of members, including this node.
    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn node_id_at(&self, index: RingIndex) -> NodeId {
        self.ring.ids()[index]
    }

    /// Returns the ring index of another member.
    pub(super) fn index_of(&self, node: &NodeId) -> Option<RingIndex> {
        self.ring.index_of(node).filter(|index| *index != self.me)
    }

    /// Iterates over the ring indexes of the other members.
    pub(super) fn other_indexes(&self) -> impl Iterator<Item = RingIndex> + use<> {
        (0..self.me).chain(self.me + 1..self.len())
    }

    pub(super) fn count_in_state(&self, state: State) -> usize {
        self.counts[state as usize]
    }

    /// Returns whether any member has not been seen yet.
    pub(super) fn has_unknown(&self) -> bool {
        self.counts[State::Unknown as usize] != 0
    }

    pub(super) fn state(&self, index: RingIndex) -> State {
        self.rows[index].state
    }

    pub(super) fn state_since(&self, index: RingIndex) -> Duration {
        Duration::from_micros(self.rows[index].since_us)
    }

    pub(super) fn presence(&self, index: RingIndex) -> Presence {
        match self.state(index) {
            State::Alive => Presence::Alive,
            State::Unknown | State::Suspect => Presence::Uncertain,
            State::Down | State::Left => Presence::Away,
        }
    }

    /// Returns a member's current state as an update, or `None` if this node has never heard of it
    /// running.
    pub(super) fn current_update(&self, index: RingIndex) -> Option<MemberUpdate> {
        let Row { boot, renewal, incarnation, state, .. } = self.rows[index];
        let generation = Generation { node: self.node_id_at(index), boot, renewal };
        (boot != BOOT_UNKNOWN).then_some(MemberUpdate { generation, incarnation, state })
    }

    /// Stores an update in a member's row.
    pub(super) fn store_update(&mut self, index: RingIndex, update: MemberUpdate) {
        self.view_hash_sum = self.view_hash_sum.wrapping_sub(self.view_hash_contribution(index));
        let row = &mut self.rows[index];
        self.counts[row.state as usize] -= 1;
        self.counts[update.state as usize] += 1;
        row.boot = update.generation.boot;
        row.renewal = update.generation.renewal;
        row.incarnation = update.incarnation;
        row.state = update.state;
        if update.state.is_active() {
            row.flags |= WAS_ALIVE;
        }
        self.view_hash_sum = self.view_hash_sum.wrapping_add(self.view_hash_contribution(index));
    }

    /// Records when a member entered its current state.
    pub(super) fn set_since(&mut self, index: RingIndex, now: Duration) {
        self.rows[index].since_us = now.as_micros() as u64;
    }

    /// Sets whether a row is queued for gossip, and returns the previous value.
    pub(super) fn set_queued(&mut self, index: RingIndex, is_queued: bool) -> bool {
        let flags = &mut self.rows[index].flags;
        let was_queued = *flags & QUEUED != 0;
        if is_queued {
            *flags |= QUEUED;
        } else {
            *flags &= !QUEUED;
        }
        was_queued
    }

    /// Returns a hash of the members that are alive or suspect, which is equal on all nodes that
    /// agree on them. `own` is this node's generation, which is included.
    pub(super) fn view_hash(&self, own: &Generation) -> u32 {
        self.view_hash_sum.wrapping_add(generation_hash(own))
    }

    pub(super) fn status(&self, index: RingIndex, details: Option<&MemberDetails>) -> MemberStatus {
        let row = &self.rows[index];
        let default_reason =
            if row.state == State::Unknown { StateReason::Taught } else { StateReason::Met };
        MemberStatus {
            state: row.state,
            since: self.state_since(index),
            why: details.and_then(|details| details.reason.clone()).unwrap_or(default_reason),
            boot: (row.boot != BOOT_UNKNOWN).then_some(row.boot),
            was_alive: row.flags & WAS_ALIVE != 0,
            heard: details.and_then(|details| details.last_heard),
            through: details.and_then(|details| details.relayed_by),
        }
    }

    fn view_hash_contribution(&self, index: RingIndex) -> u32 {
        self.current_update(index)
            .filter(|update| update.state.is_active())
            .map_or(0, |update| generation_hash(&update.generation))
    }
}

impl Row {
    fn unknown(now: Duration) -> Self {
        Self {
            boot: BOOT_UNKNOWN,
            since_us: now.as_micros() as u64,
            renewal: 0,
            incarnation: 0,
            state: State::Unknown,
            flags: 0,
        }
    }
}

fn generation_hash(generation: &Generation) -> u32 {
    mix64(mix64(leading_bits(&generation.node) ^ generation.boot) ^ u64::from(generation.renewal))
        as u32
}
