//! A barrier: after it, the online members know what this node and some others have done so far.
//!
//! Settings and inventories spread in the background. A client that writes through one node and at once
//! reads through another needs the writer to wait for that.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use peerage_cluster::wire::StreamKind;
use peerage_crdt::Dot;
use peerage_inventory::{GuestRpcRequest, GuestRpcResponse};
use peerage_node::membership::Membership;
use peerage_types::features::Feature;
use peerage_types::id::NodeId;
use tokio::time::{sleep, timeout};

use super::Guests;

/// How long a node waits for changes that are on their way.
const CHANGES_TIMEOUT: Duration = Duration::from_secs(2);
/// How long one round of requests may take. A member that misses it catches up by itself.
const ROUND_TIMEOUT: Duration = Duration::from_secs(4);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const CONCURRENCY: usize = 64;
/// Maximum number of changes, and of nodes, that one request is acted on for.
const ITEMS_MAX: usize = 1024;

impl Guests {
    /// Waits until this node and the other online members have each other's changes so far, and until
    /// all of them have the changes and the guests of `nodes`.
    pub async fn catch_up(&self, nodes: &[NodeId]) {
        let Some(membership) = self.node.membership() else { return };
        let mut peers = Vec::from_iter(membership.members.alive());
        peers.retain(|peer| {
            *peer != membership.me && !membership.lacks_feature(peer, Feature::Vmids)
        });

        let writers = Vec::from_iter(peers.iter().copied().filter(|peer| nodes.contains(peer)));
        let mut changes = ask_all(&membership, &writers, Vec::new(), &[]).await;
        changes.extend(last_changes(&membership).await);
        let theirs = ask_all(&membership, &peers, changes, nodes).await;
        self.answer_catch_up(theirs, nodes).await;
    }

    /// Waits for `changes`, refreshes the guests of `nodes`, and returns this node's last changes.
    pub(super) async fn answer_catch_up(
        &self,
        mut changes: Vec<Dot>,
        nodes: &[NodeId],
    ) -> Vec<Dot> {
        let Some(membership) = self.node.membership() else { return Vec::new() };
        for node in nodes.iter().take(ITEMS_MAX) {
            self.refresh(*node);
        }

        changes.truncate(ITEMS_MAX * 8);
        let mut progress = membership.replica.progress();
        let arrival = async {
            while !changes.is_empty() {
                let missing = membership.replica.read(move |replica| {
                    Vec::from_iter(changes.into_iter().filter(|dot| !replica.knows(dot)))
                });
                changes = missing.await.unwrap_or_default();
                if !changes.is_empty() && progress.changed().await.is_err() {
                    return;
                }
            }
        };
        // After the timeout, anti-entropy delivers the rest.
        let _ = timeout(CHANGES_TIMEOUT, arrival).await;
        last_changes(&membership).await
    }
}

/// Returns the last change of each of this node's writers.
async fn last_changes(membership: &Membership) -> Vec<Dot> {
    let me = membership.me;
    let read = membership.replica.read(move |replica| {
        let own = replica.vector().iter().filter(|(writer, _)| writer.node == me);
        own.map(|(writer, seq)| Dot { writer: *writer, seq: *seq }).collect()
    });
    read.await.unwrap_or_default()
}

/// Asks `peers` to catch up, and returns the last changes of those that answer.
async fn ask_all(
    membership: &Membership,
    peers: &[NodeId],
    changes: Vec<Dot>,
    nodes: &[NodeId],
) -> Vec<Dot> {
    let request = GuestRpcRequest::CatchUp { changes, nodes: nodes.to_vec() }.encode();
    let requests = Vec::from_iter(peers.iter().map(|peer| ask(membership, *peer, &request)));
    let responses = stream::iter(requests).buffer_unordered(CONCURRENCY);
    responses.take_until(sleep(ROUND_TIMEOUT)).concat().await
}

/// Repeats the request until it is answered, because a busy member refuses it.
async fn ask(membership: &Membership, peer: NodeId, request: &[u8]) -> Vec<Dot> {
    loop {
        let response = membership.mesh.dial_and_request(peer, StreamKind::Guests, request).await;
        if let Ok(bytes) = response
            && let Ok(GuestRpcResponse::CaughtUp(changes)) = GuestRpcResponse::decode(&bytes)
        {
            return changes;
        }
        sleep(RETRY_INTERVAL).await;
    }
}
