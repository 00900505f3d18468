//! Broadcast trees: for each member, a breadth-first spanning tree of the overlay with that member as
//! its root.
//!
//! The overlay's rings depend only on the roster and on who is absent, so every node computes the same
//! trees without exchanging a message. A broadcast along a tree reaches each member once, in the fewest
//! hops, over connections that are open anyway.
//!
//! No tree uses the link from a member to its successor on the ring of IDs. A node that forwards to its
//! children and to that successor thus gives every member two different senders.
//! That successor link alone completes a broadcast where nodes disagree on the trees: for a moment after
//! a failure, or if their views have different numbers of rings.

use std::collections::VecDeque;

use peerage_types::id::NodeId;

use super::{Ring, RingIndex, position_on_ring, ring_count};

/// The links between all members that are present, in a cluster too large for a full mesh.
#[derive(Debug)]
pub struct OverlayGraph {
    members: Ring,
    /// The members that each member can forward to, by ring index. Empty for an absent member.
    links: Vec<Vec<u32>>,
}

/// A spanning tree of an [`OverlayGraph`].
#[derive(Debug)]
pub struct BroadcastTree<'graph> {
    graph: &'graph OverlayGraph,
    /// The parent of each member, by ring index. The root is its own parent.
    parents: Vec<Option<RingIndex>>,
}

impl OverlayGraph {
    /// Computes the graph for active views of at most `view_max` members. `is_present` is false for
    /// members that are down or have left.
    pub fn new(members: Ring, view_max: usize, is_present: impl Fn(&NodeId) -> bool) -> Self {
        let ids = members.ids();
        let mut order = Vec::from_iter((0..ids.len()).filter(|index| is_present(&ids[*index])));
        let mut links = vec![Vec::new(); ids.len()];
        let mut successors = vec![0; ids.len()];
        for ring in 0..ring_count(view_max) {
            order.sort_by_cached_key(|index| position_on_ring(&members, ring, *index));
            for (&before, &after) in order.iter().zip(order.iter().cycle().skip(1)) {
                if ring == 0 {
                    successors[before] = after;
                }
                for (from, to) in [(before, after), (after, before)] {
                    if successors[from] != to && !links[from].contains(&(to as u32)) {
                        links[from].push(to as u32);
                    }
                }
            }
        }
        Self { members, links }
    }

    /// Returns the tree for broadcasts from `root`, or `None` if that is not a present member.
    pub fn tree(&self, root: &NodeId) -> Option<BroadcastTree<'_>> {
        let root = self.members.index_of(root).filter(|root| !self.links[*root].is_empty())?;
        let mut parents = vec![None; self.links.len()];
        let mut queue = VecDeque::from([root]);
        parents[root] = Some(root);
        while let Some(parent) = queue.pop_front() {
            for child in self.links_of(parent) {
                if parents[child].is_none() {
                    parents[child] = Some(parent);
                    queue.push_back(child);
                }
            }
        }
        Some(BroadcastTree { graph: self, parents })
    }

    fn links_of(&self, index: RingIndex) -> impl Iterator<Item = RingIndex> {
        self.links[index].iter().map(|link| *link as RingIndex)
    }
}

impl BroadcastTree<'_> {
    /// Returns the members that `node` forwards a broadcast to.
    pub fn children(&self, node: &NodeId) -> Vec<NodeId> {
        let members = &self.graph.members;
        let Some(index) = members.index_of(node) else { return Vec::new() };
        let children =
            self.graph.links_of(index).filter(|neighbour| self.parents[*neighbour] == Some(index));
        children.map(|child| members.ids()[child]).collect()
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::overlay::{ACTIVE_VIEW_MAX, ACTIVE_VIEW_MIN, Overlay, Presence};

    fn random_members(count: usize) -> Ring {
        let mut rng = StdRng::seed_from_u64(count as u64);
        (0..count).map(|_| NodeId(rng.random())).collect()
    }

    #[test]
    fn tree_reaches_each_present_member_once_over_open_connections() {
        for (count, view_max) in
            [(7, ACTIVE_VIEW_MIN), (64, ACTIVE_VIEW_MAX), (500, ACTIVE_VIEW_MAX)]
        {
            let members = random_members(count);
            let is_present = |node: &NodeId| members.index_of(node).unwrap() % 5 != 2;
            let present = Vec::from_iter(members.ids().iter().copied().filter(is_present));
            let graph = OverlayGraph::new(members.clone(), view_max, is_present);
            let tree = graph.tree(&present[1]).unwrap();
            let mut reached = vec![present[1]];
            for node in &present {
                let mut overlay = Overlay::new(*node, view_max);
                overlay.set_members(members.clone(), |index| {
                    match is_present(&members.ids()[index]) {
                        true => Presence::Alive,
                        false => Presence::Away,
                    }
                });
                let view = overlay.active_view();
                let children = tree.children(node);
                assert!(
                    children.iter().all(|child| view.contains(child) && view.next != Some(*child))
                );
                reached.extend(children);
            }
            reached.sort();
            assert_eq!(reached, present, "{count} members");
        }
    }

    #[test]
    fn tree_of_1000_members_is_four_hops_deep() {
        let members = random_members(1_000);
        let graph = OverlayGraph::new(members.clone(), ACTIVE_VIEW_MAX, |_| true);
        let tree = graph.tree(&members.ids()[0]).unwrap();
        let levels = std::iter::successors(Some(vec![members.ids()[0]]), |level| {
            Some(Vec::from_iter(level.iter().flat_map(|node| tree.children(node))))
        });
        assert_eq!(levels.skip(1).take_while(|level| !level.is_empty()).count(), 4);
    }

    #[test]
    fn absent_or_unknown_root_has_no_tree() {
        let members = random_members(64);
        let absent = members.ids()[3];
        let graph = OverlayGraph::new(members, ACTIVE_VIEW_MAX, |node| *node != absent);
        assert!(graph.tree(&absent).is_none() && graph.tree(&NodeId([0; 32])).is_none());
    }
}
