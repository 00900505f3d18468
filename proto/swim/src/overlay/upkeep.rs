//! Which connections a node opens and closes, so that it holds the ones that it keeps.

use std::collections::BTreeSet;
use std::time::Duration;

use peerage_types::id::NodeId;

use super::Kept;

/// A connection that is not kept is closed when it carried nothing for so long. That is longer
/// than any caller waits on a stream without a word.
pub const IDLE: Duration = Duration::from_secs(120);

/// How long a node waits for a member that is to dial first, before it dials itself. A host that is
/// late waits longer by its multiplier.
pub const DIALLED_WITHIN: Duration = Duration::from_millis(250);

/// Whether node `me` dials a member that it keeps at once. Of two dials at the same time one would be
/// wasted, so the node with the higher id waits: see [`DIALLED_WITHIN`].
pub fn dials_first(me: NodeId, other: NodeId) -> bool {
    me < other
}

/// A connection that a node holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Held {
    /// The member at the other end.
    pub node: NodeId,
    /// Whether this node dialled.
    pub dialled: bool,
    /// For how long it has carried nothing.
    pub idle: Duration,
}

/// What is to be done about the connections.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Upkeep {
    /// The members that this node dials at once.
    pub dial: Vec<NodeId>,
    /// The members that are expected to dial. This node dials them if they have not done so after
    /// [`DIALLED_WITHIN`].
    pub expect: Vec<NodeId>,
    /// The members whose connections are closed.
    pub close: Vec<NodeId>,
}

impl Kept {
    /// What node `me` has to do where it holds these connections.
    ///
    /// Only the node that dialled closes a connection. If the other end keeps it, that end dials
    /// anew, and from then on the connection stays.
    pub fn upkeep(&self, me: NodeId, held: &[Held]) -> Upkeep {
        let connected: BTreeSet<NodeId> = held.iter().map(|held| held.node).collect();
        let missing = self.members.iter().filter(|node| !connected.contains(node));
        let (dial, expect) = missing.partition(|node| dials_first(me, **node));
        let is_unused = |held: &&Held| held.dialled && held.idle >= IDLE && !self.has(&held.node);
        let close = held.iter().filter(|_| self.is_partial).filter(is_unused);
        Upkeep { dial, expect, close: close.map(|held| held.node).collect() }
    }
}
