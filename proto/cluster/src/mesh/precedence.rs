//! Tie-breaking between two connections to the same node.

use std::cmp::Ordering;
use std::time::Duration;

use peerage_types::id::NodeId;

/// Timeout for a dial, across all addresses of a node.
pub const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Two dials count as simultaneous if they complete within this interval.
const SIMULTANEOUS: Duration = DIAL_TIMEOUT;

/// The properties that decide between two connections to one node. Both ends know all of them.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionRank {
    /// The peer's boot counter, which increases each time its agent restarts.
    pub boot: u64,
    /// The node that dialled.
    pub dialler: NodeId,
    /// Whether the path has no relay.
    pub is_direct: bool,
    /// The connection ID. Both ends derive the same value from the connection's secrets.
    pub name: u64,
    /// The ID of the connection that the dialler replaced with this one.
    pub supersedes: Option<u64>,
}

/// How a new connection compares with the existing one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Precedence {
    /// The peer restarted, so the old connection is dead.
    Restart,
    /// The new connection wins; the old one is closed soon.
    Better,
    /// The old connection wins; the new one is closed soon.
    Worse,
    /// The new connection was made before the peer's latest restart.
    Stale,
}

impl Precedence {
    /// Whether the new connection replaces the old one.
    pub fn new_wins(self) -> bool {
        matches!(self, Self::Restart | Self::Better)
    }
}

/// Decides which of two connections wins. Both ends must reach the same result from shared facts.
///
/// A connection that supersedes the other wins, because its dialler found the other broken or on a
/// worse path. Of two simultaneous dials the direct one wins, then the one from the lower key. A
/// much later dial always wins, because its dialler has lost the first connection.
pub(super) fn precedence(old: ConnectionRank, new: ConnectionRank, age: Duration) -> Precedence {
    match new.boot.cmp(&old.boot) {
        Ordering::Greater => return Precedence::Restart,
        Ordering::Less => return Precedence::Stale,
        Ordering::Equal => {}
    }
    if new.supersedes == Some(old.name) {
        return Precedence::Better;
    }
    if old.supersedes == Some(new.name) {
        // The two connections were installed here in the opposite order to the peer's.
        return Precedence::Worse;
    }
    if new.dialler == old.dialler || age >= SIMULTANEOUS {
        return Precedence::Better;
    }
    match (new.is_direct, old.is_direct) {
        (true, false) => Precedence::Better,
        (false, true) => Precedence::Worse,
        _ if new.dialler > old.dialler => Precedence::Worse,
        _ => Precedence::Better,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOW: NodeId = NodeId([1; 32]);
    const HIGH: NodeId = NodeId([2; 32]);
    const SOON: Duration = Duration::from_millis(1);

    fn rank_dialled_by(dialler: NodeId, boot: u64) -> ConnectionRank {
        ConnectionRank { boot, dialler, is_direct: true, name: 1, supersedes: None }
    }

    #[test]
    fn simultaneous_dials_keep_the_lower_key() {
        let low = rank_dialled_by(LOW, 1);
        let high = rank_dialled_by(HIGH, 1);
        assert_eq!(precedence(high, low, SOON), Precedence::Better);
        assert_eq!(precedence(low, high, SOON), Precedence::Worse);
        // A second dial by the same node wins, because that node must have lost its first
        // connection.
        assert_eq!(precedence(low, low, SOON), Precedence::Better);
        // A much later dial wins even from the node with the higher key, because that node must
        // have lost the old connection.
        assert_eq!(precedence(low, high, SIMULTANEOUS), Precedence::Better);
        // A connection made after the peer restarted wins over one made before, regardless of who
        // dialled.
        assert_eq!(precedence(low, rank_dialled_by(HIGH, 2), SOON), Precedence::Restart);
        assert_eq!(precedence(rank_dialled_by(LOW, 2), low, SIMULTANEOUS), Precedence::Stale);
    }

    #[test]
    fn superseding_connection_wins_in_any_order() {
        let first = rank_dialled_by(LOW, 1);
        let moved = ConnectionRank { name: 2, supersedes: Some(1), ..rank_dialled_by(HIGH, 1) };
        for age in [SOON, SIMULTANEOUS] {
            assert_eq!(precedence(first, moved, age), Precedence::Better);
            assert_eq!(precedence(moved, first, age), Precedence::Worse);
        }
        // A relayed connection wins too: its dialler found the direct path broken.
        let relayed = ConnectionRank { is_direct: false, ..moved };
        assert_eq!(precedence(first, relayed, SOON), Precedence::Better);
    }

    #[test]
    fn both_ends_agree_on_simultaneous_replacements() {
        let of_low = ConnectionRank { name: 2, supersedes: Some(1), ..rank_dialled_by(LOW, 1) };
        let of_high = ConnectionRank { name: 3, supersedes: Some(1), ..rank_dialled_by(HIGH, 1) };
        assert_eq!(precedence(of_high, of_low, SOON), Precedence::Better);
        assert_eq!(precedence(of_low, of_high, SOON), Precedence::Worse);
        let relayed = ConnectionRank { is_direct: false, ..of_low };
        assert_eq!(precedence(of_high, relayed, SOON), Precedence::Worse);
        assert_eq!(precedence(relayed, of_high, SOON), Precedence::Better);
    }
}
