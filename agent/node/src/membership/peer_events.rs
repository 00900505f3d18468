//! Handles connect and disconnect events: informs the failure detector and syncs with newly
//! connected members.

use std::sync::Arc;

use peerage_cluster::wire::CloseCode;
use peerage_crdt::sync_trigger::{self, PeerConnected};
use peerage_mesh::{DialError, DisconnectReason, Event, Mesh, Path};
use peerage_swim::liveness::{Evidence, State};
use peerage_types::id::NodeId;
use tokio::sync::Semaphore;
use tokio::sync::broadcast::error::RecvError;
use tracing::info;

use super::events::EventSink;
use super::liveness::LivenessHandle;
use super::members::Members;
use super::sessions::Sessions;
use super::stalls;
use super::tasks::Tasks;
use crate::notices::Notices;

/// Maximum number of concurrent sessions triggered by new connections.
const SESSIONS_MAX: usize = 8;

pub(super) struct PeerEventHandler {
    pub(super) members: Members,
    pub(super) mesh: Mesh,
    pub(super) liveness: LivenessHandle,
    pub(super) sessions: Sessions,
    pub(super) notices: Notices,
    pub(super) events: EventSink,
    pub(super) tasks: Tasks,
}

impl PeerEventHandler {
    /// Handles mesh events until the mesh ends.
    pub(super) async fn handle_mesh_events(self) {
        let session_slots = Arc::new(Semaphore::new(SESSIONS_MAX));
        let mut events = self.mesh.events();
        let mut trigger = sync_trigger::ConnectSyncTrigger::new(self.members.me);
        // Subscribing came first, so no connection is missed.
        for status in self.mesh.peers() {
            self.on_connected(status.peer, None, &session_slots, &mut trigger);
        }
        loop {
            let event = events.recv().await;
            if can_affect_black_holes(&event) {
                stalls::update_black_hole_notice(&self.members, &self.mesh, &self.notices);
            }
            match event {
                Ok(Event::Connected { peer, hello }) => {
                    self.on_connected(peer, hello.digest.clone(), &session_slots, &mut trigger);
                }
                Ok(Event::Moved { peer, from, to, lossy }) => {
                    self.report_path_change(peer, from, to);
                    if lossy {
                        // Pushes on the previous path may be lost.
                        self.spawn_sync(peer);
                    }
                }
                Ok(Event::Disconnected { peer, reason }) => {
                    self.on_disconnected(peer, &reason, &mut trigger)
                }
                Ok(Event::Refused { peer, .. }) => {
                    self.liveness.report_evidence(peer, Evidence::Refused);
                }
                // Only a failure to reach the peer suggests that it is down. A peer that rejects
                // the dial is alive.
                Ok(Event::Unreachable { peer, error: DialError::Unreachable { .. }, .. }) => {
                    self.liveness.report_evidence(peer, Evidence::Unreachable);
                }
                Ok(Event::Unreachable { .. } | Event::Stalled { .. })
                | Err(RecvError::Lagged(_)) => {}
                Ok(Event::Released { peer }) => self.spawn_sync(peer),
                Err(RecvError::Closed) => return,
            }
        }
    }

    /// Handles a new connection. `peer_digest` comes from the peer's hello, and `session_slots`
    /// limits the sync sessions started here.
    fn on_connected(
        &self,
        peer: NodeId,
        peer_digest: Option<String>,
        session_slots: &Arc<Semaphore>,
        trigger: &mut sync_trigger::ConnectSyncTrigger,
    ) {
        if !self.members.roster().is_current(&peer) {
            // The peer was removed after its hello.
            return self.mesh.close(peer, CloseCode::Removed, "no longer a member");
        }
        let state = self.members.status(&peer).map(|status| status.state);
        let was_away = matches!(state, Some(State::Down | State::Left));
        let is_among_many = self.members.watch_active_view().borrow().is_partial;
        let should_sync = trigger.on_connected(PeerConnected { peer, was_away, is_among_many });
        self.liveness.on_connected(peer);
        // Skip the session if the digests match. If many peers connect at once, only a few get a
        // session; the digest exchange repairs the rest.
        let sessions = self.sessions.clone();
        let permit =
            if should_sync { session_slots.clone().try_acquire_owned().ok() } else { None };
        self.tasks.spawn(async move {
            let is_in_sync = match &peer_digest {
                Some(peer_digest) => sessions.compare_digest(peer, peer_digest.as_bytes()).await,
                None => false,
            };
            if !is_in_sync && permit.is_some() {
                let _ = sessions.synchronise(peer).await;
            }
        });
    }

    /// Reports to the failure detector what a disconnect implies about the peer.
    fn on_disconnected(
        &self,
        peer: NodeId,
        reason: &DisconnectReason,
        trigger: &mut sync_trigger::ConnectSyncTrigger,
    ) {
        let roster = self.members.roster();
        trigger.retain(|node| roster.is_current(node));
        match reason {
            DisconnectReason::ByPeer { code: CloseCode::Shutdown | CloseCode::Leaving, .. } => {
                self.liveness.on_peer_left(peer)
            }
            // The peer's agent may have died without a leave message.
            DisconnectReason::ByPeer { code: CloseCode::Dropped, .. }
            | DisconnectReason::Silent
            | DisconnectReason::Failed(_) => {
                trigger.on_connection_lost(peer);
                self.liveness.report_evidence(peer, Evidence::Unreachable);
            }
            // The send queue overflowed, so queued pushes are lost. Start a sync from this side,
            // because the peer cannot detect that it missed changes.
            DisconnectReason::Here { code: CloseCode::Overrun, .. } => self.spawn_sync(peer),
            // None of these suggests that the peer is down. A reset comes from an agent that has
            // restarted.
            DisconnectReason::Here { .. }
            | DisconnectReason::ByPeer { .. }
            | DisconnectReason::Reset => {}
        }
    }

    fn report_path_change(&self, peer: NodeId, from: Path, to: Path) {
        let roster = self.members.roster();
        let name = roster.name_of(&peer);
        let [from, to] = [from, to].map(|path| match path {
            Path::Direct(address) => address.to_string(),
            Path::Through(other) => format!("through {}", roster.name_of(&other)),
        });
        let message = format!("the path to {name} changed to {to} (previously {from})");
        info!("{message}");
        self.events.publish_member_event(&name, "path", message);
    }

    /// Spawns a sync session with a member that might have missed pushed changes.
    fn spawn_sync(&self, peer: NodeId) {
        let sessions = self.sessions.clone();
        self.tasks.spawn(async move {
            let _ = sessions.synchronise(peer).await;
        });
    }
}

/// Returns whether this event can change the set of peers that only small packets reach (MTU black
/// holes).
fn can_affect_black_holes(event: &Result<Event, RecvError>) -> bool {
    match event {
        Ok(event) => matches!(
            event,
            Event::Stalled { .. }
                | Event::Released { .. }
                | Event::Moved { .. }
                | Event::Disconnected { .. }
        ),
        Err(_) => true,
    }
}
