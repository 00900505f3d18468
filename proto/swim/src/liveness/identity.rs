//! What SWIM takes for a member: a node in one of its lives.

use peerage_types::id::NodeId;

use super::State;

/// The boot number of a node that the roster names and that was not met yet. No agent starts with
/// it, so the node's real life always wins. It is used to address a node, and never spread.
pub(super) const BOOT_UNMET: u64 = 0;

/// The largest boot number that is believed while the clock shows 1970. Agents count their starts
/// from the seconds of their clocks, and stay far below it.
pub(super) const BOOT_MAX_IN_1970: u64 = 1 << 40;

/// A node in one of its lives. Down is terminal for a life and never for a node: the life with the
/// larger (boot, renewal) wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Life {
    /// The node.
    pub(super) node: NodeId,
    /// The node's boot number, larger at each start.
    pub(super) boot: u64,
    /// How often the node was declared down wrongly in this boot, and came back.
    pub(super) renewal: u32,
}

impl Life {
    /// The address of a node of which no life is known.
    pub(super) fn unmet(node: NodeId) -> Self {
        Self { node, boot: BOOT_UNMET, renewal: 0 }
    }

    /// Whether this life is believed when the clock shows `wall_ms`, in milliseconds since 1970.
    ///
    /// The largest boot number grows by one each millisecond. If it were fixed, a member could spread
    /// the last life of another as down, and that node could take up no later one.
    pub(super) fn is_credible(&self, wall_ms: u64) -> bool {
        let boot_max = BOOT_MAX_IN_1970.saturating_add(wall_ms);
        self.boot != BOOT_UNMET && self.boot <= boot_max && self.renewal < u32::MAX
    }

    /// The life that the node takes up when this one was declared down wrongly. After the last
    /// renewal comes the next boot number.
    pub(super) fn successor(&self) -> Self {
        match self.renewal.saturating_add(1) {
            u32::MAX => Self { boot: self.boot.saturating_add(1), renewal: 0, ..*self },
            renewal => Self { renewal, ..*self },
        }
    }
}

/// How often a node objected to a suspicion in one of its lives.
pub(super) type Incarnation = u16;

/// The incarnation under which a node that said goodbye is told as down. No node reaches it by
/// objecting.
pub(super) const INCARNATION_LEFT: Incarnation = Incarnation::MAX;

/// What is said of a member. The state is never [`State::Unknown`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Claim {
    pub(super) life: Life,
    pub(super) incarnation: Incarnation,
    pub(super) state: State,
}

impl Claim {
    /// The same claim with another state.
    pub(super) fn but(self, state: State) -> Self {
        Self { state, ..self }
    }

    /// Whether this claim counts in place of the `known` one (SWIM, section 4.2).
    pub(super) fn overrides(&self, known: &Self) -> bool {
        if self.life != known.life {
            return self.life > known.life;
        }
        match (known.state, self.state) {
            (State::Down | State::Left, _) => false,
            (_, State::Left) => true,
            _ => (self.incarnation, self.state) > (known.incarnation, known.state),
        }
    }
}
