//! Decides which nodes the Create VM form offers, and which of them it preselects.

use futures_util::future::join_all;
use peerage_api::cluster::members::MemberState;
use peerage_api::guests::vms::{Capabilities, GetVmHost, VmHost};
use peerage_api::guests::{GetTree, Kind};
use peerage_server::api::NodeOutline;
use tokio::time::timeout;

use super::offers::{ANSWER_TIMEOUT, nodes_with_images};
use crate::view::View;

/// Maximum number of nodes that are asked for their free memory, to preselect one.
const CANDIDATES_MAX: usize = 16;

/// Returns the nodes that are online, and on which the user may create VMs.
pub(super) fn eligible_nodes(view: &View) -> impl Iterator<Item = &NodeOutline> {
    view.permitted_nodes()
        .iter()
        .filter(|node| node.state == MemberState::Alive && view.can_create_vm_on(&node.id))
}

/// Returns the node with the most free memory among those that are best prepared for a guest.
pub(super) async fn preselect_node(view: &View, kind: Kind) -> Option<&NodeOutline> {
    let mut nodes: Vec<_> = eligible_nodes(view).collect();
    let fallback = nodes.first().copied();
    if nodes.len() < 2 {
        return fallback;
    }

    let usable_ids = nodes_in_service(view, kind).await;
    nodes.retain(|node| usable_ids.contains(&node.id));
    nodes.truncate(CANDIDATES_MAX);
    let candidates = query_hosts(view, nodes, kind).await;

    let names = Vec::from_iter(candidates.iter().map(|(node, _)| node.name.as_str()));
    let with_images = nodes_with_images(view, &names, kind).await;

    // Having a storage counts most, then a network, then an image, then the free memory.
    let best = candidates.into_iter().max_by_key(|(node, host)| {
        let has_images = with_images.contains(&node.name);
        (!host.storages.is_empty(), !host.networks.is_empty(), has_images, host.free_memory)
    });
    best.map(|(node, _)| node).or(fallback)
}

/// Returns the IDs of the nodes that have the engine for a guest, and are not in maintenance.
async fn nodes_in_service(view: &View, kind: Kind) -> Vec<String> {
    let engine = Capabilities::of(kind).engine;
    // An empty `target` selects everything, and `bare` leaves out the guests of each node.
    let mut nodes = view.visible_items(GetTree { target: String::new(), bare: true }).await;
    nodes.retain(|node| node.maintenance.is_none());
    nodes.retain(|node| node.engines.iter().any(|status| status.engine == engine));
    nodes.into_iter().map(|node| node.id).collect()
}

/// Asks the nodes concurrently what they offer. Leaves out a node that fails or times out,
/// so that it does not hold up the form.
async fn query_hosts<'n>(
    view: &View,
    nodes: Vec<&'n NodeOutline>,
    kind: Kind,
) -> Vec<(&'n NodeOutline, VmHost)> {
    let requests = nodes
        .iter()
        .map(|node| timeout(ANSWER_TIMEOUT, view.call(GetVmHost::new(node.id.clone(), kind))));
    let answers = join_all(requests).await;

    let mut candidates: Vec<(&NodeOutline, VmHost)> = Vec::new();
    for (node, answer) in nodes.into_iter().zip(answers) {
        if let Ok(Ok(host)) = answer {
            candidates.push((node, host));
        }
    }
    candidates
}
