//! Dials removed nodes that may not know of their removal.
//!
//! A node that learns of its removal archives its data and is not dialled again. A node removed
//! during a partition keeps running, and may have removed this side in turn. Since non-members are
//! not dialled, neither side would ever find out. One node of each side therefore dials, with
//! backoff: the node that requested the removal or, if that one is gone, the one with the lowest
//! id. If it finds the other side, it lists that node in its metadata, and every member of its side
//! then dials the node once.

use std::collections::BTreeSet;
use std::time::Duration;

use peerage_cluster::roster::{MembershipState, Roster};
use peerage_mesh::{DialError, Mesh};
use peerage_types::backoff::Backoff;
use peerage_types::id::NodeId;
use tokio::time::{Instant, sleep};

use super::rejections::{MembershipRejections, has_left_cluster};
use crate::membership::members::Members;
use crate::membership::node_meta::NodeMetaHandle;

/// Interval for checking whether there are nodes to dial.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Initial delay between rounds of dialling removed nodes. It backs off up to [`DIAL_DELAY_MAX`].
const DIAL_DELAY_MIN: Duration = Duration::from_secs(10);
const DIAL_DELAY_MAX: Duration = Duration::from_secs(600);
const DIAL_BACKOFF: Backoff = Backoff::new(DIAL_DELAY_MIN, DIAL_DELAY_MAX);

/// Maximum number of nodes dialled per round.
const DIALS_PER_ROUND_MAX: usize = 8;

/// Decides when to dial removed nodes, and which ones.
#[derive(Debug)]
struct RemovedDialSchedule {
    due: Instant,
    /// The number of rounds since the backoff was reset.
    rounds: u32,
    /// The removed nodes that needed dialling at the last check.
    targets: BTreeSet<NodeId>,
    /// The node dialled last. The next round starts after its id.
    last_dialled: Option<NodeId>,
}

impl RemovedDialSchedule {
    fn new(now: Instant) -> Self {
        Self { due: now, rounds: 0, targets: BTreeSet::new(), last_dialled: None }
    }

    /// Returns up to `DIALS_PER_ROUND_MAX` of `targets` to dial now. A new node in `targets` resets the
    /// backoff.
    fn next_round(&mut self, targets: BTreeSet<NodeId>, now: Instant) -> Vec<NodeId> {
        if !targets.is_subset(&self.targets) {
            self.due = now;
            self.rounds = 0;
        }
        self.targets = targets;
        if now < self.due || self.targets.is_empty() {
            return Vec::new();
        }
        self.due = now + DIAL_BACKOFF.wait(self.rounds);
        self.rounds = self.rounds.saturating_add(1);
        let (dialled_before, rest): (Vec<_>, Vec<_>) =
            self.targets.iter().copied().partition(|node| Some(*node) <= self.last_dialled);
        let round: Vec<_> =
            rest.into_iter().chain(dialled_before).take(DIALS_PER_ROUND_MAX).collect();
        self.last_dialled = round.last().copied();
        round
    }
}

/// Dials removed nodes, periodically and when they dial this node.
#[derive(Clone)]
pub struct RemovalNotifier {
    pub(crate) members: Members,
    pub(crate) rejections: MembershipRejections,
    /// The other members' metadata lists the removed nodes that they have found.
    pub(crate) node_meta: NodeMetaHandle,
    pub(crate) mesh: Mesh,
}

impl RemovalNotifier {
    /// Periodically dials the removed nodes for which this node is responsible.
    pub(crate) async fn run(self) {
        let mut schedule = RemovedDialSchedule::new(Instant::now());
        // Nodes that know of their removal: they have left the cluster or have a new identity.
        let mut informed: BTreeSet<NodeId> = BTreeSet::new();
        loop {
            sleep(CHECK_INTERVAL).await;
            let targets = self.nodes_to_dial(&informed);
            for node in schedule.next_round(targets, Instant::now()) {
                // If the removed node rejects the dial,
                // [`NodeGate`](crate::peer_auth::gate::NodeGate) records that. If it accepts, this
                // node rejects it in turn, and it learns why when it dials back.
                match self.mesh.connect(node).await {
                    Err(DialError::WrongKey { is_self: false, .. }) => {
                        informed.insert(node);
                    }
                    Err(DialError::Refused(refusal)) if has_left_cluster(refusal.code) => {
                        informed.insert(node);
                    }
                    _ => {}
                }
            }
        }
    }

    /// Dials back a removed node that has connected as if it were a member, to find out whether it
    /// has removed this node in turn. Does nothing unless this node is responsible for dialling it.
    pub(crate) fn dial_back_removed_node(&self, peer: NodeId) {
        if !self.rejections.contains(&peer) && self.is_responsible_for(&self.members.roster(), peer)
        {
            // The handshake code records the peer's response, and the mesh applies its usual
            // backoff.
            self.mesh.connect_in_background(peer);
        }
    }

    /// Returns the removed nodes to dial: those for which this node is responsible, and those that
    /// another member has found.
    fn nodes_to_dial(&self, informed: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let roster = self.members.roster();
        let removed =
            roster.all().filter(|member| matches!(member.standing, MembershipState::Removed(_)));
        let mut targets: BTreeSet<_> = removed.map(|member| member.id).collect();
        targets.retain(|node| !informed.contains(node) && !self.rejections.contains(node));
        if targets.is_empty() {
            return targets;
        }
        let node_meta = self.node_meta.all().borrow().clone();
        let of_current_members = node_meta.iter().filter(|(node, _)| roster.is_current(node));
        let found: BTreeSet<_> =
            of_current_members.flat_map(|(_, entry)| entry.vitals.objectors.clone()).collect();
        targets.retain(|node| found.contains(node) || self.is_responsible_for(&roster, *node));
        targets
    }

    fn is_responsible_for(&self, roster: &Roster, node: NodeId) -> bool {
        let Some(MembershipState::Removed(ending)) =
            roster.member(&node).map(|member| &member.standing)
        else {
            return false;
        };
        let me = self.members.me;
        if ending.by == me {
            return true;
        }
        let alive = self.members.alive();
        !alive.contains(&ending.by) && alive.iter().all(|other| me < *other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node_ids(range: std::ops::Range<u8>) -> BTreeSet<NodeId> {
        range.map(|n| NodeId([n; 32])).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn rounds_back_off_and_reset_for_a_new_removal() {
        let begun = Instant::now();
        let mut rounds = RemovedDialSchedule::new(begun);
        let mut called = |hours: u64, wanted: BTreeSet<NodeId>, from: Instant| {
            let ticks = (0..hours * 360).map(|tick| from + CHECK_INTERVAL * tick as u32);
            ticks.filter(|now| !rounds.next_round(wanted.clone(), *now).is_empty()).count()
        };
        assert_eq!(called(1, BTreeSet::new(), begun), 0);
        let first_hour = called(1, node_ids(1..2), begun);
        let second_hour = called(1, node_ids(1..2), begun + Duration::from_secs(3_600));
        assert!((8..=14).contains(&first_hour), "{first_hour}");
        assert_eq!(second_hour, 6);
        let with_another = called(1, node_ids(1..3), begun + Duration::from_secs(7_200));
        assert_eq!(with_another, first_hour);
    }

    #[tokio::test(start_paused = true)]
    async fn targets_are_dialled_round_robin() {
        let mut now = Instant::now();
        let mut rounds = RemovedDialSchedule::new(now);
        let mut called = BTreeSet::new();
        for _ in 0..3 {
            let round = rounds.next_round(node_ids(0..20), now);
            assert!(round.len() <= DIALS_PER_ROUND_MAX);
            called.extend(round);
            now += DIAL_DELAY_MAX;
        }
        assert_eq!(called, node_ids(0..20));
    }
}
