//! Anti-entropy scheduling. A node starts a sync session when it connects to a member
//! ([`ConnectSyncTrigger`]), and when a member reports a different digest ([`DigestMismatches`]).
//!
//! The cost of a session grows with the two version vectors, so none is started if a push will
//! probably make it unnecessary.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerage_types::id::NodeId;

/// Number of peers that a node in a large cluster syncs with after it starts. One is not enough,
/// because that peer might have been offline too and missed the same changes.
const FIRST_PEERS: usize = 2;

/// Grace period for a digest mismatch, since a push in flight may resolve it.
const PUSH_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Maximum time that a node can go without matching any peer's digest. After that it starts a sync
/// even though pushes are still arriving. Each such sync restarts the timer.
const DISAGREEMENT_MAX: Duration = Duration::from_secs(10);

/// Maximum number of members with a mismatching digest that are tracked.
const DIFFERING_MAX: usize = 16;

/// A new connection to a member.
#[derive(Debug, Clone, Copy)]
pub struct PeerConnected {
    /// The member.
    pub peer: NodeId,
    /// Whether the member was down or stopped until now.
    pub was_away: bool,
    /// Whether the cluster is large enough that this node connects to only some members.
    pub is_among_many: bool,
}

/// Decides whether a new connection needs a sync because pushes may have been missed.
#[derive(Debug)]
pub struct ConnectSyncTrigger {
    me: NodeId,
    /// Number of peer connections since the node started.
    connections: usize,
    /// The members whose last connection broke. Bounded by [`retain`](Self::retain).
    broken_peers: BTreeSet<NodeId>,
}

impl ConnectSyncTrigger {
    /// Creates the trigger for a node that has just started.
    pub fn new(me: NodeId) -> Self {
        Self { me, connections: 0, broken_peers: BTreeSet::new() }
    }

    /// Records a new connection, and returns whether this node should start a sync.
    ///
    /// In a small cluster, the node with the lower ID always starts one. In a large cluster, nodes
    /// change peers routinely, so a sync starts only if this node has just started, the peer was
    /// down, or the previous connection broke.
    pub fn on_connected(
        &mut self,
        PeerConnected { peer, was_away, is_among_many }: PeerConnected,
    ) -> bool {
        let is_lower = self.me < peer;
        let was_broken = self.broken_peers.remove(&peer);
        self.connections += 1;
        match is_among_many {
            true => self.connections <= FIRST_PEERS || was_away || (was_broken && is_lower),
            false => is_lower,
        }
    }

    /// Records that the connection to a member broke, so pushes may have been lost.
    pub fn on_connection_lost(&mut self, peer: NodeId) {
        self.broken_peers.insert(peer);
    }

    /// Forgets nodes that are no longer members.
    pub fn retain(&mut self, is_member: impl Fn(&NodeId) -> bool) {
        self.broken_peers.retain(is_member);
    }
}

/// The peer to sync with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyncTarget {
    /// This member's digest differs, and no push has resolved that.
    Differing(NodeId),
    /// Sync with a random member, or with this member if no other is available. The choice is
    /// random so that one malicious member cannot attract every sync and deliver nothing.
    DrawnOr(NodeId),
}

/// Tracks the members whose digest differs from this node's. All times are relative to the creation
/// of this value.
#[derive(Debug, Default)]
pub struct DigestMismatches {
    mismatches: BTreeMap<NodeId, DigestMismatch>,
    /// When this node last matched a member's digest, or synced because it matched none.
    last_match: Duration,
}

#[derive(Debug)]
struct DigestMismatch {
    theirs: Vec<u8>,
    /// This node's digest when it received the peer's.
    ours: Vec<u8>,
    /// When to check the mismatch again.
    due: Duration,
}

impl DigestMismatches {
    /// Records that this node's digest matches that of another member. If `peer` is set, also
    /// clears the mismatch recorded for that member.
    pub fn record_match(&mut self, now: Duration, peer: Option<NodeId>) {
        self.last_match = now;
        self.mismatches.retain(|node, _| Some(*node) != peer);
    }

    /// Records that a member reported a digest other than `ours`.
    pub fn record_mismatch(&mut self, now: Duration, peer: NodeId, theirs: &[u8], ours: &[u8]) {
        if self.mismatches.len() < DIFFERING_MAX {
            self.mismatches.entry(peer).or_insert_with(|| DigestMismatch {
                theirs: theirs.into(),
                ours: ours.into(),
                due: now + PUSH_GRACE_PERIOD,
            });
        }
    }

    /// Returns when to call [`poll`](Self::poll) next.
    pub fn deadline(&self) -> Option<Duration> {
        self.mismatches.values().map(|mismatch| mismatch.due).min()
    }

    /// Returns the next peer to sync with, given the current local digest `ours`. `can_start` says
    /// whether a session could start now. If it is `false`, the periodic sync with a random member
    /// ([`SyncTarget::DrawnOr`]) is postponed.
    pub fn poll(&mut self, now: Duration, ours: &[u8], can_start: bool) -> Option<SyncTarget> {
        loop {
            let peer = *self.mismatches.iter().find(|(_, mismatch)| mismatch.due <= now)?.0;
            let mismatch = self.mismatches.remove(&peer)?;
            if mismatch.theirs == ours {
                continue;
            }
            // Sync only if the local digest is unchanged. A changed digest means that pushes are
            // arriving, which will probably resolve the mismatch.
            if mismatch.ours == ours {
                return Some(SyncTarget::Differing(peer));
            }
            if can_start && now > self.last_match + DISAGREEMENT_MAX {
                self.last_match = now;
                return Some(SyncTarget::DrawnOr(peer));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn node_id(index: u8) -> NodeId {
        NodeId([index; 32])
    }

    fn large_cluster_connection(peer: u8) -> PeerConnected {
        PeerConnected { peer: node_id(peer), was_away: false, is_among_many: true }
    }

    #[test]
    fn small_cluster_lower_id_syncs_on_every_connect() {
        let mut trigger = ConnectSyncTrigger::new(node_id(5));
        for (peer, syncs) in [(1, false), (6, true), (7, true), (6, true), (2, false)] {
            let connected =
                PeerConnected { is_among_many: false, ..large_cluster_connection(peer) };
            assert_eq!(trigger.on_connected(connected), syncs, "{peer}");
        }
    }

    #[test]
    fn large_cluster_syncs_after_start_absence_or_break() {
        let mut trigger = ConnectSyncTrigger::new(node_id(5));
        let first = [1, 6, 7, 2].map(|peer| trigger.on_connected(large_cluster_connection(peer)));
        assert_eq!(first, [true, true, false, false]);
        assert!(
            trigger.on_connected(PeerConnected { was_away: true, ..large_cluster_connection(1) })
        );

        [1, 6, 7].into_iter().for_each(|peer| trigger.on_connection_lost(node_id(peer)));
        trigger.retain(|peer| *peer != node_id(7));
        let again = [1, 6, 6, 7].map(|peer| trigger.on_connected(large_cluster_connection(peer)));
        assert_eq!(again, [false, true, false, false]);
    }

    #[test]
    fn mismatch_triggers_sync_after_grace_period() {
        let mut differences = DigestMismatches::default();
        (1..=2).for_each(|peer| differences.record_mismatch(SECOND, node_id(peer), b"b", b"a"));
        differences.record_match(SECOND, Some(node_id(1)));
        assert_eq!(differences.poll(SECOND, b"a", true), None);
        assert_eq!(differences.deadline(), Some(2 * SECOND));
        assert_eq!(
            differences.poll(2 * SECOND, b"a", true),
            Some(SyncTarget::Differing(node_id(2)))
        );

        differences.record_mismatch(20 * SECOND, node_id(2), b"b", b"a");
        assert_eq!(differences.poll(21 * SECOND, b"b", true), None, "a push has ended it");
        assert_eq!(differences.deadline(), None);
    }

    #[test]
    fn busy_node_syncs_once_in_ten_seconds() {
        let mut differences = DigestMismatches::default();
        let mut sessions = Vec::new();
        for second in 0..40_u8 {
            let now = SECOND * second.into();
            let can_start = second != 22;
            let due = iter::from_fn(|| differences.poll(now, &[second], can_start));
            sessions.extend(due.map(|partner| (second, matches!(partner, SyncTarget::DrawnOr(_)))));
            (1..=30).for_each(|peer| {
                differences.record_mismatch(now, node_id(peer), b"other", &[second])
            });
            assert_eq!(differences.mismatches.len(), DIFFERING_MAX);
        }
        assert_eq!(sessions, [(11, true), (23, true), (34, true)]);
    }
}
