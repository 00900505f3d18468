//! Member identity in SWIM: generations, incarnations, and the precedence of updates.

use peerage_types::id::NodeId;

use super::State;

/// Placeholder for the boot number (which identifies one run of a node's agent) of a member that
/// has not been seen yet. It is lower than any real one, so real information always replaces it. It
/// is used to address datagrams and is never gossiped.
pub(super) const BOOT_UNKNOWN: u64 = 0;

/// Base of the plausibility limit for boot numbers, which identify the runs of an agent: the limit
/// is this value plus the Unix time in milliseconds. Agents derive their boot numbers from the time
/// in seconds, and stay far below it.
pub(super) const BOOT_MAX_IN_1970: u64 = 1 << 40;

/// One period of a node's membership, from when it starts or rejoins until it is declared down. A
/// generation that is down stays down, so the node returns under a new one. The generation with the
/// larger `(boot, renewal)` wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Generation {
    /// The node.
    pub(super) node: NodeId,
    /// Identifies the run of the node's agent. It increases at each start.
    pub(super) boot: u64,
    /// How many times the node has rejoined since its agent started, after being wrongly declared
    /// down.
    pub(super) renewal: u32,
}

impl Generation {
    /// Returns the placeholder for addressing a node whose generation is unknown.
    pub(super) fn unknown(node: NodeId) -> Self {
        Self { node, boot: BOOT_UNKNOWN, renewal: 0 }
    }

    /// Returns whether this generation's counters are plausible at `wall_ms` (milliseconds since
    /// the Unix epoch).
    ///
    /// The limit on `boot` grows by one each millisecond. With a fixed limit, a malicious member
    /// could report a node's highest possible generation as down, and that node could never rejoin.
    pub(super) fn is_plausible(&self, wall_ms: u64) -> bool {
        let boot_max = BOOT_MAX_IN_1970.saturating_add(wall_ms);
        self.boot != BOOT_UNKNOWN && self.boot <= boot_max && self.renewal < u32::MAX
    }

    /// Returns the generation to rejoin with after this one was wrongly declared down. Increments
    /// `renewal`, or `boot` if `renewal` is exhausted.
    pub(super) fn successor(&self) -> Self {
        match self.renewal.saturating_add(1) {
            u32::MAX => Self { boot: self.boot.saturating_add(1), renewal: 0, ..*self },
            renewal => Self { renewal, ..*self },
        }
    }
}

/// SWIM's incarnation number: a node increments it within a generation to refute a suspicion.
pub(super) type Incarnation = u16;

/// The reserved incarnation number that marks an update as a graceful leave and not a failure. A
/// node never increments its incarnation this far.
pub(super) const INCARNATION_LEFT: Incarnation = Incarnation::MAX;

/// An update of a member's state. The state is never [`State::Unknown`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MemberUpdate {
    pub(super) generation: Generation,
    pub(super) incarnation: Incarnation,
    pub(super) state: State,
}

impl MemberUpdate {
    /// Returns the same update with another state.
    pub(super) fn with_state(self, state: State) -> Self {
        Self { state, ..self }
    }

    /// Returns whether this update takes precedence over the currently stored one (SWIM, section
    /// 4.2).
    pub(super) fn overrides(&self, current: &Self) -> bool {
        if self.generation != current.generation {
            return self.generation > current.generation;
        }
        match (current.state, self.state) {
            (State::Down | State::Left, _) => false,
            (_, State::Left) => true,
            _ => (self.incarnation, self.state) > (current.incarnation, current.state),
        }
    }
}
