//! The replicated index from a VM's UUID to the nodes that have it, and to its restored copies.
//!
//! It spares each node from asking all others whether they have one of its VMs. An entry is only a
//! hint at whom to ask, and changes only when a VM comes or goes. Each entry is a document of its
//! own, `@vm-node/UUID/NODE` or `@vm-copy/ORIGINAL/COPY`, so concurrent writes never conflict.
//!
//! `@vm-stale/UUID/NODE` is more than a hint: it says that the guest was restored as itself while
//! that node was off, so the original there must not run.
//!
//! `@vm-replica/UUID/NODE` says that the node has a replica of the guest. With `@vm-obsolete/UUID/NODE`,
//! the guest's node asks it to delete that.

use std::collections::BTreeSet;
use std::str::FromStr;

use peerage_crdt::{Edit, Path, Replica};
use peerage_settings::system_record;
use peerage_types::id::NodeId;

/// The path prefix of the entries that name the nodes of VMs.
pub const NODES: &str = "@vm-node/";
const COPIES: &str = "@vm-copy/";
const STALE: &str = "@vm-stale/";
const REPLICAS: &str = "@vm-replica/";
const OBSOLETE: &str = "@vm-obsolete/";

/// Returns the nodes that have listed a VM.
pub fn nodes_of(replica: &Replica, uuid: &str) -> Vec<NodeId> {
    values_of(replica, NODES, uuid)
}

/// Returns the UUID and the node of each entry.
pub fn entries(replica: &Replica) -> impl Iterator<Item = (&str, NodeId)> {
    entries_below(replica, NODES)
}

/// Returns the UUIDs of the VMs that were restored from the backups of `original`.
pub fn copies_of<T: FromStr>(replica: &Replica, original: &str) -> Vec<T> {
    values_of(replica, COPIES, original)
}

/// Returns the edits after which `me` lists exactly the VMs `uuids`, and no former member lists one
/// of them.
pub fn listing_edits(
    replica: &Replica,
    me: NodeId,
    uuids: &BTreeSet<String>,
    is_member: impl Fn(&NodeId) -> bool,
) -> Vec<(Path, Edit)> {
    let me = me.to_string();
    let mut unlisted = uuids.clone();
    let mut edits = removal_edits(replica, NODES, |uuid, node| {
        if node == me {
            let is_still_here = unlisted.remove(uuid);
            return !is_still_here;
        }
        uuids.contains(uuid) && !node.parse::<NodeId>().is_ok_and(|node| is_member(&node))
    });
    edits.extend(unlisted.iter().filter_map(|uuid| entry_edit(NODES, uuid, &me)));
    edits
}

/// Returns the edit that records a restored copy.
pub fn link_edit(original: &str, copy: &str) -> Option<(Path, Edit)> {
    entry_edit(COPIES, original, copy)
}

/// Returns the edits that remove each pair of an original and its copy that `is_selected`.
pub fn unlink_edits(
    replica: &Replica,
    is_selected: impl FnMut(&str, &str) -> bool,
) -> Vec<(Path, Edit)> {
    removal_edits(replica, COPIES, is_selected)
}

/// Returns the nodes on which a guest is a stale original.
pub fn stale_nodes_of(replica: &Replica, uuid: &str) -> Vec<NodeId> {
    values_of(replica, STALE, uuid)
}

/// Returns the UUIDs of the stale originals on a node.
pub fn stale_on<T: FromStr + Ord>(replica: &Replica, node: NodeId) -> BTreeSet<T> {
    uuids_on(replica, STALE, node)
}

/// Returns the edit that marks the guest on a node as stale.
pub fn stale_edit(uuid: &str, node: NodeId) -> Option<(Path, Edit)> {
    entry_edit(STALE, uuid, &node.to_string())
}

/// Returns the edits after which a guest is no longer stale on `node`, or else on any node.
pub fn unmark_edits(replica: &Replica, uuid: &str, node: Option<NodeId>) -> Vec<(Path, Edit)> {
    let node = node.map(|node| node.to_string());
    removal_edits(replica, STALE, |marked, on| {
        marked == uuid && node.as_ref().is_none_or(|node| node == on)
    })
}

/// Returns the nodes that have a replica of a guest.
pub fn replica_nodes_of(replica: &Replica, uuid: &str) -> Vec<NodeId> {
    values_of(replica, REPLICAS, uuid)
}

/// Returns the UUID of each replica's guest, with the node that has the replica.
pub fn replicas(replica: &Replica) -> impl Iterator<Item = (&str, NodeId)> {
    entries_below(replica, REPLICAS)
}

/// Returns the edits after which `me` lists exactly the replicas of the guests `uuids`.
pub fn replica_listing_edits(
    replica: &Replica,
    me: NodeId,
    uuids: &BTreeSet<String>,
) -> Vec<(Path, Edit)> {
    let listed: BTreeSet<String> = uuids_on(replica, REPLICAS, me);
    let me = me.to_string();
    let mut edits = Vec::from_iter(
        uuids.difference(&listed).filter_map(|uuid| entry_edit(REPLICAS, uuid, &me)),
    );
    for root in [REPLICAS, OBSOLETE] {
        edits
            .extend(removal_edits(replica, root, |uuid, node| node == me && !uuids.contains(uuid)));
    }
    edits
}

/// Returns the guests whose replicas a node is asked to delete.
pub fn obsolete_on<T: FromStr + Ord>(replica: &Replica, node: NodeId) -> BTreeSet<T> {
    uuids_on(replica, OBSOLETE, node)
}

/// Returns the edits after which exactly those replicas of a guest are obsolete that are not on `kept`.
pub fn obsolete_edits(replica: &Replica, uuid: &str, kept: &[NodeId]) -> Vec<(Path, Edit)> {
    let marked: Vec<NodeId> = values_of(replica, OBSOLETE, uuid);
    let mut edits = Vec::new();
    for node in replica_nodes_of(replica, uuid) {
        let Some(mark) = entry_edit(OBSOLETE, uuid, &node.to_string()) else { continue };
        match (kept.contains(&node), marked.contains(&node)) {
            (false, false) => edits.push(mark),
            (true, true) => edits.push(system_record::remove(mark.0)),
            _ => {}
        }
    }
    edits
}

fn entries_below<'r>(
    replica: &'r Replica,
    root: &'static str,
) -> impl Iterator<Item = (&'r str, NodeId)> {
    replica.documents(root).filter_map(move |(path, _)| {
        let (uuid, node) = path.as_str().strip_prefix(root)?.split_once('/')?;
        Some((uuid, node.parse().ok()?))
    })
}

fn uuids_on<T: FromStr + Ord>(replica: &Replica, root: &str, node: NodeId) -> BTreeSet<T> {
    let suffix = format!("/{node}");
    let entries = replica.documents(root).filter_map(|(path, _)| path.as_str().strip_prefix(root));
    entries.filter_map(|entry| entry.strip_suffix(&suffix)?.parse().ok()).collect()
}

fn values_of<T: FromStr>(replica: &Replica, root: &str, uuid: &str) -> Vec<T> {
    let prefix = format!("{root}{uuid}/");
    replica
        .documents(&prefix)
        .filter_map(|(path, _)| path.as_str().strip_prefix(&prefix)?.parse().ok())
        .collect()
}

fn entry_edit(root: &str, uuid: &str, value: &str) -> Option<(Path, Edit)> {
    let path = format!("{root}{uuid}/{value}").parse().ok()?;
    Some(system_record::set(path, "listed", &true))
}

fn removal_edits(
    replica: &Replica,
    root: &str,
    mut is_selected: impl FnMut(&str, &str) -> bool,
) -> Vec<(Path, Edit)> {
    let mut edits = Vec::new();
    for (path, _) in replica.documents(root) {
        if let Some(entry) = path.as_str().strip_prefix(root)
            && let Some((uuid, value)) = entry.split_once('/')
            && is_selected(uuid, value)
        {
            edits.push(system_record::remove(path.clone()));
        }
    }
    edits
}
