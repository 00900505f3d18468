//! Keeps connections open to the members that this node gossips with (its active view), and closes
//! other idle connections.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use peerage_cluster::wire::{CloseCode, StreamKind};
use peerage_mesh::{Mesh, RpcError};
use peerage_swim::liveness::State;
use peerage_swim::overlay::{ActiveView, DIALLED_WITHIN, OpenConnection};
use peerage_types::id::NodeId;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::debug;

use super::members::Members;
use super::tasks::Tasks;

/// Interval for re-checking which connections should be open, when the set of gossip peers has not
/// changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Dials the members of the active view and closes unneeded connections.
pub(super) async fn keep_connections(members: Members, mesh: Mesh, tasks: Tasks) {
    let (mut changes, mut before) = (members.watch_active_view(), ActiveView::default());
    let mut used = BTreeMap::new();
    let mut look_at = Instant::now() + CHECK_INTERVAL;
    loop {
        let kept = changes.borrow_and_update().clone();
        let is_look = Instant::now() >= look_at;
        if is_look || kept.members != before.members {
            let upkeep = kept.upkeep(members.me, &open_connections(&mesh, &mut used));
            let dials = upkeep.dial.into_iter().map(|node| (node, Duration::ZERO));
            for (node, wait) in
                dials.chain(upkeep.expect.into_iter().map(|it| (it, DIALLED_WITHIN)))
            {
                if !before.contains(&node) {
                    tasks.spawn(dial(mesh.clone(), node, wait * mesh.lateness()));
                } else if is_look {
                    mesh.connect_in_background(node);
                }
            }
            upkeep.close.into_iter().for_each(|node| mesh.close(node, CloseCode::Done, "idle"));
        }
        if is_look {
            look_at = Instant::now() + CHECK_INTERVAL;
        }
        before = kept;
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = sleep_until(look_at) => {}
        }
    }
}

/// Returns the open connections with their idle times. `activity` carries state between calls: each
/// connection's frame count and when it last changed.
fn open_connections(
    mesh: &Mesh,
    used: &mut BTreeMap<NodeId, (u64, Instant)>,
) -> Vec<OpenConnection> {
    let (before, now) = (std::mem::take(used), Instant::now());
    let held = mesh.peers().into_iter().map(|peer| {
        let unchanged = before.get(&peer.peer).filter(|(carried, _)| *carried == peer.carried);
        let since = unchanged.map_or(now, |(_, since)| *since);
        used.insert(peer.peer, (peer.carried, since));
        OpenConnection { node: peer.peer, dialled: peer.dialled, idle: peer.age.min(now - since) }
    });
    held.collect()
}

async fn dial(mesh: Mesh, node: NodeId, wait: Duration) {
    if !wait.is_zero() {
        sleep(wait).await;
    }
    if let Err(error) = mesh.connect(node).await {
        debug!(peer = %node.short(), %error, "not connected");
    }
}

/// Sends a GC request to a member. Dials it if it is alive, and fails immediately if it is offline.
pub(super) async fn send_gc_request(
    (members, mesh): (&Members, &Mesh),
    peer: NodeId,
    question: &[u8],
    time_limit: Duration,
) -> Result<Bytes, RpcError> {
    let is_alive = members.status(&peer).is_some_and(|it| it.state == State::Alive);
    if !is_alive && !mesh.is_connected(peer) {
        return Err(RpcError::NotConnected);
    }
    let asking = mesh.dial_and_request(peer, StreamKind::Cut, question);
    timeout(time_limit, asking).await.unwrap_or(Err(RpcError::NoAnswer))
}
