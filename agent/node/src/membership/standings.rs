//! Reacts to changes in member liveness and local health: publishes events, and has the mesh open
//! or close connections and look for other paths.

use std::collections::BTreeMap;

use peerage_mesh::Mesh;
use peerage_swim::liveness::{State, Why};
use peerage_types::id::NodeId;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch;
use tracing::{debug, info, warn};

use super::chronicle::Chronicle;
use super::liveness::{LivenessHandle, Standings};
use super::members::Members;
use super::tasks::Tasks;
use crate::feed::Happening;

/// The increase in the local health multiplier caused by one stall.
const OF_ONE_STALL: u32 = 2;

/// Maximum cluster size at which the first contact with each member is logged at info level.
const MET_TOLD_MAX: usize = 64;

/// Publishes liveness changes and updates the mesh accordingly.
pub(super) async fn follow_liveness(
    liveness: LivenessHandle,
    members: Members,
    mesh: Mesh,
    chronicle: Chronicle,
    tasks: Tasks,
) {
    let mut events = liveness.events();
    loop {
        match events.recv().await {
            Ok(event) => {
                let roster = members.roster();
                let happening = Happening::of_liveness(&event, &roster);
                // After startup, every member causes a first-contact event.
                let is_news = event.why != Why::Met || roster.count() <= MET_TOLD_MAX;
                match is_news {
                    true => info!("{}", happening.message),
                    false => debug!("{}", happening.message),
                }
                chronicle.tell(happening);
                follow_up(&members, &mesh, &tasks, event.node, (event.from, event.to));
            }
            Err(RecvError::Lagged(missed)) => {
                warn!(missed, "some liveness events were dropped");
                for (node, standing) in members.standings().iter() {
                    follow_up(&members, &mesh, &tasks, *node, (State::Unknown, standing.state));
                }
            }
            Err(RecvError::Closed) => return,
        }
    }
}

/// Abandons the connection to a member that is down, and reconnects to a returning member of the
/// active view.
fn follow_up(
    members: &Members,
    mesh: &Mesh,
    tasks: &Tasks,
    node: NodeId,
    (from, to): (State, State),
) {
    match (from, to) {
        (_, State::Down) => mesh.abandon(node),
        (State::Unknown | State::Down | State::Left, State::Alive | State::Suspect) => {
            mesh.forgive(node);
            if !mesh.is_connected(node) && members.changing_kept().borrow().has(&node) {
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

/// Passes the local health multiplier to the mesh. A single stall is ignored, since it should not
/// delay failover.
pub(super) async fn follow_health(mut health: watch::Receiver<u32>, mesh: Mesh) {
    loop {
        let multiplier = *health.borrow_and_update();
        mesh.slow_down(multiplier.saturating_sub(OF_ONE_STALL).max(1));
        if health.changed().await.is_err() {
            return mesh.slow_down(1);
        }
    }
}

/// Suggests relays to the mesh for members that respond only to indirect probes, since their direct
/// path may be broken.
pub(super) async fn follow_standings(mut standings: watch::Receiver<Standings>, mesh: Mesh) {
    let mut before = BTreeMap::new();
    loop {
        let now: BTreeMap<NodeId, NodeId> = standings
            .borrow_and_update()
            .iter()
            .filter_map(|(node, standing)| Some((*node, standing.through?)))
            .collect();
        for (node, through) in &now {
            if before.get(node) != Some(through) {
                mesh.heard_through(*node, *through);
            }
        }
        before = now;
        if standings.changed().await.is_err() {
            return;
        }
    }
}
