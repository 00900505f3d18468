//! Finds the documents whose `nodes` name hosts that are no longer members.

use peerage_cluster::roster::Roster;
use peerage_crdt::{Path, Replica};
use peerage_types::id::NodeId;
use serde_json::Value;

use super::{SECTIONS, Section};

/// Returns the enabled documents that are limited to some nodes, with those nodes.
pub fn documents_with_nodes(replica: &Replica) -> impl Iterator<Item = (&Path, Vec<NodeId>)> {
    let documents = SECTIONS.iter().flat_map(|section| {
        replica.documents(section.name).filter(move |(path, _)| {
            Section::of(path.as_str()).is_some_and(|owner| owner.name == section.name)
        })
    });
    documents.filter_map(|(path, document)| {
        if document.value("disable") == Some(&Value::Bool(true)) {
            return None;
        }
        let nodes = document.value("nodes")?.as_array()?.iter();
        Some((path, nodes.filter_map(|node| node.as_str()?.parse().ok()).collect()))
    })
}

/// Returns the former members among a document's `nodes`, if a host may be missing the document
/// because of them: none of its nodes is left, another host has such a name now, or the name is unknown.
pub fn former_nodes(nodes: &[NodeId], roster: &Roster) -> Vec<NodeId> {
    let former = nodes.iter().copied().filter(|node| !roster.is_current(node));
    let is_for_nobody = former.clone().count() == nodes.len();
    former.filter(|node| is_for_nobody || has_unlisted_successor(nodes, roster, node)).collect()
}

fn has_unlisted_successor(nodes: &[NodeId], roster: &Roster, node: &NodeId) -> bool {
    match roster.member(node) {
        Some(member) => {
            roster.holder_of(&member.given_name).is_some_and(|holder| !nodes.contains(&holder.id))
        }
        None => true,
    }
}
