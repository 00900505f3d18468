//! Reacts to changes in member liveness and local health: publishes events, and has the mesh open
//! or close connections and look for other paths.

use std::collections::{BTreeMap, BTreeSet};

use peerage_mesh::Mesh;
use peerage_swim::liveness::{State, StateReason};
use peerage_types::id::NodeId;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch;
use tracing::{debug, info, warn};

use super::events::EventSink;
use super::liveness::{LivenessHandle, MemberStatuses};
use super::members::Members;
use super::tasks::Tasks;
use crate::feed::FeedEvent;

/// How much one local stall raises the local health multiplier, the factor by which a slow node
/// stretches its timeouts.
const HEALTH_PER_STALL: u32 = 2;

/// Maximum cluster size at which the first contact with each member is logged at info level.
const FIRST_CONTACT_LOG_MAX: usize = 64;

/// Publishes liveness changes and updates the mesh accordingly.
pub(super) async fn handle_liveness_events(
    liveness: LivenessHandle,
    members: Members,
    mesh: Mesh,
    sink: EventSink,
    tasks: Tasks,
) {
    let mut events = liveness.events();
    loop {
        match events.recv().await {
            Ok(event) => {
                let roster = members.roster();
                let feed_event = FeedEvent::of_liveness(&event, &roster);
                // After startup, every member causes a first-contact event.
                let is_notable =
                    event.why != StateReason::Met || roster.count() <= FIRST_CONTACT_LOG_MAX;
                match is_notable {
                    true => info!("{}", feed_event.message),
                    false => debug!("{}", feed_event.message),
                }
                sink.publish(feed_event);
                update_connection(&members, &mesh, &tasks, event.node, event.from, event.to);
            }
            Err(RecvError::Lagged(missed)) => {
                warn!(missed, "some liveness events were dropped");
                for (node, status) in members.statuses().iter() {
                    update_connection(&members, &mesh, &tasks, *node, State::Unknown, status.state);
                }
            }
            Err(RecvError::Closed) => return,
        }
    }
}

/// Drops the connection to a member that is down. Reconnects to a member that has come back, if
/// this node monitors it (it is in the active view).
fn update_connection(
    members: &Members,
    mesh: &Mesh,
    tasks: &Tasks,
    node: NodeId,
    from: State,
    to: State,
) {
    match (from, to) {
        (_, State::Down) => mesh.abandon(node),
        (State::Unknown | State::Down | State::Left, State::Alive | State::Suspect) => {
            mesh.reset_backoff(node);
            if !mesh.is_connected(node) && members.watch_active_view().borrow().contains(&node) {
                let mesh = mesh.clone();
                tasks.spawn(async move {
                    // A failure is harmless: the next use dials again.
                    let _ = mesh.connect(node).await;
                });
            }
        }
        _ => {}
    }
}

/// Passes the local health multiplier, by which a slow node stretches its timeouts, to the mesh. A
/// single stall is ignored, since it should not delay failover.
pub(super) async fn forward_local_health(mut health: watch::Receiver<u32>, mesh: Mesh) {
    loop {
        let multiplier = *health.borrow_and_update();
        mesh.slow_down(multiplier.saturating_sub(HEALTH_PER_STALL).max(1));
        if health.changed().await.is_err() {
            return mesh.slow_down(1);
        }
    }
}

/// Suggests relays to the mesh for members that respond only to indirect probes, since their direct
/// path may be broken.
pub(super) async fn forward_relay_hints(mut statuses: watch::Receiver<MemberStatuses>, mesh: Mesh) {
    let mut before = BTreeMap::new();
    loop {
        let current: BTreeMap<NodeId, NodeId> = statuses
            .borrow_and_update()
            .iter()
            .filter_map(|(node, status)| Some((*node, status.through?)))
            .collect();
        for (node, through) in &current {
            if before.get(node) != Some(through) {
                mesh.suggest_relay(*node, *through);
            }
        }
        before = current;
        if statuses.changed().await.is_err() {
            return;
        }
    }
}

/// Publishes the members that are down or have left.
pub(super) async fn publish_absent_members(
    mut statuses: watch::Receiver<MemberStatuses>,
    absent: watch::Sender<BTreeSet<NodeId>>,
) {
    loop {
        let current: BTreeSet<NodeId> = statuses
            .borrow_and_update()
            .iter()
            .filter(|(_, status)| matches!(status.state, State::Down | State::Left))
            .map(|(node, _)| *node)
            .collect();
        if *absent.borrow() != current {
            absent.send_replace(current);
        }
        if statuses.changed().await.is_err() {
            return;
        }
    }
}
