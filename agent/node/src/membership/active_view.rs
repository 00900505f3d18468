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

/// Interval between dials to members that are already known to be alive. Dozens enter the view at once
/// shortly after a start, and a message that needs one of those connections dials at once anyway.
const DIAL_SPACING: Duration = Duration::from_millis(100);

/// Dials the members of the active view and closes unneeded connections.
pub(super) async fn maintain_connections(members: Members, mesh: Mesh, tasks: Tasks) {
    let mut changes = members.watch_active_view();
    let mut previous_view = ActiveView::default();
    let mut activity = BTreeMap::new();
    let mut next_check = Instant::now() + CHECK_INTERVAL;
    loop {
        let active_view = changes.borrow_and_update().clone();
        let is_check_due = Instant::now() >= next_check;
        if is_check_due || active_view.members != previous_view.members {
            let upkeep =
                active_view.upkeep(members.me, &list_open_connections(&mesh, &mut activity));
            // A member that is expected to dial this node gets time to do so first.
            let ours_to_dial = upkeep.dial.into_iter().map(|node| (node, Duration::ZERO));
            let expected = upkeep.expect.into_iter().map(|node| (node, DIALLED_WITHIN));
            let mut spacing = Duration::ZERO;
            for (node, mut wait) in ours_to_dial.chain(expected) {
                if !previous_view.contains(&node) {
                    if active_view.alive.contains(&node) {
                        wait += spacing;
                        spacing += DIAL_SPACING;
                    }
                    tasks.spawn(dial_after_delay(mesh.clone(), node, wait * mesh.lateness()));
                } else if is_check_due {
                    mesh.connect_in_background(node);
                }
            }
            for node in upkeep.close {
                mesh.close(node, CloseCode::Done, "idle");
            }
        }
        if is_check_due {
            next_check = Instant::now() + CHECK_INTERVAL;
        }
        previous_view = active_view;
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = sleep_until(next_check) => {}
        }
    }
}

/// Returns the open connections with their idle times. `activity` carries state between calls: each
/// connection's frame count and when it last changed.
fn list_open_connections(
    mesh: &Mesh,
    activity: &mut BTreeMap<NodeId, (u64, Instant)>,
) -> Vec<OpenConnection> {
    let previous_activity = std::mem::take(activity);
    let now = Instant::now();
    let connections = mesh.peers().into_iter().map(|peer| {
        let unchanged =
            previous_activity.get(&peer.peer).filter(|(carried, _)| *carried == peer.carried);
        let idle_since = unchanged.map_or(now, |(_, since)| *since);
        activity.insert(peer.peer, (peer.carried, idle_since));
        OpenConnection {
            node: peer.peer,
            dialled: peer.dialled,
            idle: peer.age.min(now - idle_since),
        }
    });
    connections.collect()
}

pub(super) async fn dial_after_delay(mesh: Mesh, node: NodeId, wait: Duration) {
    if !wait.is_zero() {
        sleep(wait).await;
    }
    if let Err(error) = mesh.connect(node).await {
        debug!(peer = %node.short(), %error, "not connected");
    }
}

/// Sends a GC request to a member. Dials it if it is alive, and fails immediately if it is offline.
pub(super) async fn send_gc_request(
    members: &Members,
    mesh: &Mesh,
    peer: NodeId,
    request: &[u8],
    time_limit: Duration,
) -> Result<Bytes, RpcError> {
    let is_alive = members.status(&peer).is_some_and(|status| status.state == State::Alive);
    if !is_alive && !mesh.is_connected(peer) {
        return Err(RpcError::NotConnected);
    }
    let exchange = mesh.dial_and_request(peer, StreamKind::Cut, request);
    timeout(time_limit, exchange).await.unwrap_or(Err(RpcError::NoAnswer))
}
