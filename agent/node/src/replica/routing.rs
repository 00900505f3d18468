//! Chooses the recipients of each change in a cluster too large for a full mesh.
//!
//! A setting travels along its writer's broadcast tree and along the ring, so each member gets two
//! copies. System records are gossiped to random members instead: they include the roster, and nodes
//! with different rosters compute different trees.

use std::collections::{BTreeMap, BTreeSet};

use peerage_crdt::SignedChange;
use peerage_crdt::sync::{push_targets, tree_targets};
use peerage_swim::overlay::{ActiveView, OverlayGraph};
use peerage_types::id::NodeId;
use rand::Rng;
use tokio::sync::watch;

/// This node's place in the broadcast trees, computed on demand.
pub(crate) struct TreeRouter {
    me: NodeId,
    active_view_max: usize,
    /// The members that are down or have left.
    absent: watch::Receiver<BTreeSet<NodeId>>,
    graph: Option<OverlayGraph>,
    /// This node's children in the tree of each present member that has written since the graph was
    /// computed.
    children: BTreeMap<NodeId, Vec<NodeId>>,
}

impl TreeRouter {
    pub(crate) fn new(
        me: NodeId,
        active_view_max: usize,
        absent: watch::Receiver<BTreeSet<NodeId>>,
    ) -> Self {
        Self { me, active_view_max, absent, graph: None, children: BTreeMap::new() }
    }

    /// Discards the trees. Call it when the roster has changed.
    pub(super) fn clear(&mut self) {
        self.graph = None;
        self.children.clear();
    }

    /// Returns groups of recipients, each with its changes in their original order. `others` lists the
    /// other members.
    pub(super) fn route(
        &mut self,
        changes: &[SignedChange],
        others: &[NodeId],
        active_view: &ActiveView,
        rng: &mut impl Rng,
    ) -> Vec<(Vec<NodeId>, Vec<SignedChange>)> {
        let mut targets_by_root = BTreeMap::new();
        let mut indexes_by_recipient: BTreeMap<NodeId, Vec<usize>> = BTreeMap::new();
        for (index, change) in changes.iter().enumerate() {
            // System records have no tree, and so no root.
            let root = (!change.path.is_reserved()).then_some(change.dot.writer.node);
            let targets = targets_by_root.entry(root).or_insert_with(|| {
                match root.and_then(|root| self.children_in_tree_of(root, others)) {
                    Some(children) => tree_targets(children, active_view, rng),
                    None => {
                        let (targets, _relay) = push_targets(others, active_view, rng);
                        targets
                    }
                }
            });
            for node in targets {
                indexes_by_recipient.entry(*node).or_default().push(index);
            }
        }

        // Recipients of the same changes share the encoded frames.
        let mut groups: BTreeMap<Vec<usize>, Vec<NodeId>> = BTreeMap::new();
        for (node, indexes) in indexes_by_recipient {
            groups.entry(indexes).or_default().push(node);
        }
        let select =
            |indexes: Vec<usize>| indexes.into_iter().map(|index| changes[index].clone()).collect();
        groups.into_iter().map(|(indexes, nodes)| (nodes, select(indexes))).collect()
    }

    /// Returns this node's children in the tree of `root`, or `None` if `root` has no tree.
    fn children_in_tree_of(&mut self, root: NodeId, others: &[NodeId]) -> Option<&[NodeId]> {
        if self.absent.has_changed().unwrap_or(false) {
            self.clear();
        }
        if !self.children.contains_key(&root) {
            let graph = self.graph.get_or_insert_with(|| {
                let members = others.iter().copied().chain([self.me]);
                let absent = self.absent.borrow_and_update();
                OverlayGraph::new(members.collect(), self.active_view_max, |node| {
                    !absent.contains(node)
                })
            });
            self.children.insert(root, graph.tree(&root)?.children(&self.me));
        }
        self.children.get(&root).map(Vec::as_slice)
    }
}

#[cfg(test)]
mod tests {
    use peerage_crdt::sync::FANOUT;
    use peerage_crdt::{Actor, Edit, Limits, Path, Replica};
    use peerage_swim::overlay::{ACTIVE_VIEW_MAX, Overlay, Presence, Ring};
    use peerage_types::id::DataCenterId;
    use peerage_types::identity::Keypair;
    use peerage_types::time::Now;
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    const MEMBERS: u8 = 64;

    fn node_id(node: u8) -> NodeId {
        Keypair::from_seed([node; 32]).node_id()
    }

    fn change_by(writer: u8, path: Path) -> SignedChange {
        let mut replica = Replica::new(
            DataCenterId([1; 16]),
            Keypair::from_seed([writer; 32]),
            Limits::default(),
        );
        let edit = Edit { set: [("f".parse().unwrap(), 1.into())].into(), ..Edit::default() };
        let now = Now { mono: Default::default(), wall_ms: 1_000 };
        replica.write(&path, edit, Actor::agent(), 1, now).unwrap().0.change.unwrap()
    }

    struct Cluster {
        members: Ring,
        absent: watch::Sender<BTreeSet<NodeId>>,
        routers: Vec<TreeRouter>,
    }

    impl Cluster {
        fn new() -> Self {
            let members = Ring::from_iter((0..MEMBERS).map(node_id));
            let absent = watch::Sender::default();
            let routers = members
                .ids()
                .iter()
                .map(|id| TreeRouter::new(*id, ACTIVE_VIEW_MAX, absent.subscribe()))
                .collect();
            Self { members, absent, routers }
        }

        /// Lets every present member forward `changes`, and counts the copies by recipient and writer.
        fn count_copies(&mut self, changes: &[SignedChange]) -> BTreeMap<(NodeId, NodeId), usize> {
            let ids = self.members.ids();
            let absent = self.absent.borrow().clone();
            let mut copies = BTreeMap::new();
            let mut rng = StdRng::seed_from_u64(1);
            for router in self.routers.iter_mut().filter(|router| !absent.contains(&router.me)) {
                let mut overlay = Overlay::new(router.me, ACTIVE_VIEW_MAX);
                overlay.set_members(self.members.clone(), |index| {
                    match absent.contains(&ids[index]) {
                        true => Presence::Away,
                        false => Presence::Alive,
                    }
                });
                let others = Vec::from_iter(ids.iter().copied().filter(|id| *id != router.me));
                for (nodes, changes) in
                    router.route(changes, &others, overlay.active_view(), &mut rng)
                {
                    for (node, change) in nodes
                        .iter()
                        .flat_map(|node| changes.iter().map(move |change| (node, change)))
                    {
                        *copies.entry((*node, change.dot.writer.node)).or_default() += 1;
                    }
                }
            }
            copies
        }
    }

    #[test]
    fn each_present_member_gets_two_copies_of_each_setting() {
        let mut cluster = Cluster::new();
        let changes = [0, 1].map(|writer| change_by(writer, "x/y".parse().unwrap()));
        for absent in [0, 9] {
            cluster.absent.send_replace((MEMBERS - absent..MEMBERS).map(node_id).collect());
            let copies = cluster.count_copies(&changes);
            assert_eq!(copies.len(), 2 * usize::from(MEMBERS - absent));
            assert!(copies.iter().all(|((node, writer), count)| *count == 2 || node == writer));
        }
    }

    #[test]
    fn system_records_and_changes_of_absent_writers_are_gossiped() {
        let mut cluster = Cluster::new();
        cluster.absent.send_replace([node_id(1)].into());
        for change in
            [change_by(0, Path::of_member(&node_id(0))), change_by(1, "x/y".parse().unwrap())]
        {
            let copies: usize = cluster.count_copies(&[change]).values().sum();
            assert_eq!(copies, FANOUT * usize::from(MEMBERS - 1));
        }
    }
}
