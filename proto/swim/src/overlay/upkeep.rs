//! Connection upkeep: decides which connections to open and close so that they match the active
//! view.

use std::collections::BTreeSet;
use std::time::Duration;

use peerage_types::id::NodeId;

use super::ActiveView;

/// Idle time after which a connection outside the active view is closed. It exceeds every stream
/// timeout, so a connection is not closed while a request is waiting on it.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// How long a node waits for the other side to dial before dialing itself. It is scaled by the
/// local health multiplier.
pub const DIALLED_WITHIN: Duration = Duration::from_millis(250);

/// Returns whether `me` dials `other` immediately. To avoid duplicate dials, the node with the
/// higher ID waits; see [`DIALLED_WITHIN`].
pub fn dials_first(me: NodeId, other: NodeId) -> bool {
    me < other
}

/// An open connection to a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenConnection {
    /// The member at the other end.
    pub node: NodeId,
    /// Whether this node opened the connection.
    pub dialled: bool,
    /// How long the connection has been idle.
    pub idle: Duration,
}

/// The connections to open and close.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Upkeep {
    /// The members to dial now.
    pub dial: Vec<NodeId>,
    /// The members that are expected to dial this node. This node dials them if they have not done
    /// so after [`DIALLED_WITHIN`].
    pub expect: Vec<NodeId>,
    /// The members to disconnect from.
    pub close: Vec<NodeId>,
}

impl ActiveView {
    /// Returns the connections that node `me` must open and close to match this view, given its
    /// open connections.
    ///
    /// Only the node that dialed a connection closes it. If the other node still needs it, that
    /// node dials again, and the connection then stays open.
    pub fn upkeep(&self, me: NodeId, open: &[OpenConnection]) -> Upkeep {
        let connected: BTreeSet<NodeId> = open.iter().map(|open| open.node).collect();
        let missing = self.members.iter().filter(|node| !connected.contains(node));
        let (dial, expect) = missing.partition(|node| dials_first(me, **node));
        let close = open.iter().filter(|open| {
            self.is_partial
                && open.dialled
                && open.idle >= IDLE_TIMEOUT
                && !self.contains(&open.node)
        });
        Upkeep { dial, expect, close: close.map(|open| open.node).collect() }
    }
}
