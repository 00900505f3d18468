//! When a node begins a session of anti-entropy: after it meets a member ([`Meetings`]), and after a
//! member tells another digest ([`Differences`]).
//!
//! A session costs as much as the two vectors are long. So none begins where a push is probably about
//! to do the same.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerage_types::id::NodeId;

/// With how many of the peers that it meets first a node among many members runs a session. One of them
/// may have been away as long as this node.
const FIRST_PEERS: usize = 2;

/// How long a difference between two digests is left alone, since a push may be about to end it.
const PUSH_TIME: Duration = Duration::from_secs(1);

/// How long a node may agree with nobody, while what it holds goes on changing, before it runs a
/// session all the same. The time begins anew with each such session.
const DISAGREEMENT_MAX: Duration = Duration::from_secs(10);

/// How many members with another digest are kept in mind.
const DIFFERING_MAX: usize = 16;

/// A member with which a node is connected now.
#[derive(Debug, Clone, Copy)]
pub struct Meeting {
    /// The member.
    pub peer: NodeId,
    /// Whether it was down or stopped until now.
    pub was_away: bool,
    /// Whether there are more members than the node keeps connections with.
    pub is_among_many: bool,
}

/// Knows whether a node and a member may have missed each other's pushes.
#[derive(Debug)]
pub struct Meetings {
    me: NodeId,
    /// How many peers the node has met since its start.
    met: usize,
    /// The members whose last connection broke. Bounded by [`retain`](Self::retain).
    broken: BTreeSet<NodeId>,
}

impl Meetings {
    /// The meetings of a node that has just started.
    pub fn new(me: NodeId) -> Self {
        Self { me, met: 0, broken: BTreeSet::new() }
    }

    /// Takes note of a meeting, and answers whether this node begins a session. Of two nodes the one
    /// with the lower id does. Among many members, a new connection mostly means that the overlay has
    /// moved, and that nothing was missed: there a session follows only a start, an absence, or a
    /// connection that broke.
    pub fn meet(&mut self, Meeting { peer, was_away, is_among_many }: Meeting) -> bool {
        let (is_lower, was_broken) = (self.me < peer, self.broken.remove(&peer));
        self.met += 1;
        match is_among_many {
            true => self.met <= FIRST_PEERS || was_away || (was_broken && is_lower),
            false => is_lower,
        }
    }

    /// The connection with a member broke. What was pushed on it may be lost.
    pub fn broke(&mut self, peer: NodeId) {
        self.broken.insert(peer);
    }

    /// Forgets the nodes that are no members any more.
    pub fn retain(&mut self, is_member: impl Fn(&NodeId) -> bool) {
        self.broken.retain(is_member);
    }
}

/// With whom a session is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Partner {
    /// This member holds something else, and no push came.
    Differing(NodeId),
    /// A member that is drawn at random, or else this one. Without the draw, one member could take
    /// every turn, and bring nothing.
    DrawnOr(NodeId),
}

/// The members that told another digest than this node's. All times count from when this was made.
#[derive(Debug, Default)]
pub struct Differences {
    differing: BTreeMap<NodeId, Difference>,
    /// When this node last agreed with a member, or ran a session because it agreed with none.
    agreed: Duration,
}

#[derive(Debug)]
struct Difference {
    theirs: Vec<u8>,
    /// This node's digest when it heard theirs.
    ours: Vec<u8>,
    /// When the difference is looked at again.
    due: Duration,
}

impl Differences {
    /// Some member is known to hold what this node holds; `peer` is that member, where it has just said so.
    pub fn agreed(&mut self, now: Duration, peer: Option<NodeId>) {
        self.agreed = now;
        self.differing.retain(|node, _| Some(*node) != peer);
    }

    /// A member told another digest than `ours`.
    pub fn differs(&mut self, now: Duration, peer: NodeId, theirs: &[u8], ours: &[u8]) {
        if self.differing.len() < DIFFERING_MAX {
            let new =
                || Difference { theirs: theirs.into(), ours: ours.into(), due: now + PUSH_TIME };
            self.differing.entry(peer).or_insert_with(new);
        }
    }

    /// When [`due`](Self::due) has to be called next.
    pub fn deadline(&self) -> Option<Duration> {
        self.differing.values().map(|difference| difference.due).min()
    }

    /// The next session that is due, where this node's digest is `ours` now. `has_room` says whether
    /// the node could begin one: a turn of [`Partner::DrawnOr`] is not used up in vain.
    pub fn due(&mut self, now: Duration, ours: &[u8], has_room: bool) -> Option<Partner> {
        loop {
            let peer = *self.differing.iter().find(|(_, difference)| difference.due <= now)?.0;
            let difference = self.differing.remove(&peer)?;
            if difference.theirs == ours {
                continue;
            }
            // If this node's digest has changed meanwhile, a push is probably about to end the difference.
            if difference.ours == ours {
                return Some(Partner::Differing(peer));
            }
            if has_room && now > self.agreed + DISAGREEMENT_MAX {
                self.agreed = now;
                return Some(Partner::DrawnOr(peer));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn node(n: u8) -> NodeId {
        NodeId([n; 32])
    }

    fn among_many(peer: u8) -> Meeting {
        Meeting { peer: node(peer), was_away: false, is_among_many: true }
    }

    #[test]
    fn among_few_members_the_lower_id_begins_a_session_at_every_meeting() {
        let mut meetings = Meetings::new(node(5));
        let mut meet = |peer| meetings.meet(Meeting { is_among_many: false, ..among_many(peer) });
        assert_eq!([1, 6, 7, 6, 2].map(&mut meet), [false, true, true, true, false]);
    }

    #[test]
    fn among_many_members_a_session_follows_only_a_start_an_absence_or_a_break() {
        let mut meetings = Meetings::new(node(5));
        let first = [1, 6, 7, 2].map(|peer| meetings.meet(among_many(peer)));
        assert_eq!(first, [true, true, false, false]);
        assert!(meetings.meet(Meeting { was_away: true, ..among_many(1) }));

        [1, 6, 7].into_iter().for_each(|peer| meetings.broke(node(peer)));
        meetings.retain(|peer| *peer != node(7));
        let again = [1, 6, 6, 7].map(|peer| meetings.meet(among_many(peer)));
        assert_eq!(again, [false, true, false, false]);
    }

    #[test]
    fn a_difference_brings_a_session_only_if_it_stands_for_a_second() {
        let mut differences = Differences::default();
        (1..=2).for_each(|peer| differences.differs(SECOND, node(peer), b"b", b"a"));
        differences.agreed(SECOND, Some(node(1)));
        assert_eq!(differences.due(SECOND, b"a", true), None);
        assert_eq!(differences.deadline(), Some(2 * SECOND));
        assert_eq!(differences.due(2 * SECOND, b"a", true), Some(Partner::Differing(node(2))));

        differences.differs(20 * SECOND, node(2), b"b", b"a");
        assert_eq!(differences.due(21 * SECOND, b"b", true), None, "a push has ended it");
        assert_eq!(differences.deadline(), None);
    }

    #[test]
    fn a_node_that_changes_all_the_time_runs_one_session_in_ten_seconds() {
        let mut differences = Differences::default();
        let mut sessions = Vec::new();
        for second in 0..40_u8 {
            let (now, has_room) = (SECOND * second.into(), second != 22);
            let due = iter::from_fn(|| differences.due(now, &[second], has_room));
            sessions.extend(due.map(|partner| (second, matches!(partner, Partner::DrawnOr(_)))));
            (1..=30).for_each(|peer| differences.differs(now, node(peer), b"other", &[second]));
            assert_eq!(differences.differing.len(), DIFFERING_MAX);
        }
        assert_eq!(sessions, [(11, true), (23, true), (34, true)]);
    }
}
