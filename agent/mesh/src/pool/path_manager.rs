//! The path manager: fails a connection over from an unresponsive path, and upgrades it to the best
//! working path.
//!
//! To change paths, this node opens a new connection whose hello names the connection that it
//! replaces. The old one stays open until the new one is established. There is one task per peer
//! that needs it, and none for a responsive peer on its best path.

use std::sync::Arc;
use std::time::Duration;

use peerage_base::task::spawn;
use peerage_cluster::mesh::{Attempts, Path, PathAction, UPGRADE_DELAY_MAX};
use peerage_cluster::wire::CloseCode;
use peerage_types::id::NodeId;
use quinn::Connection;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::{FAILOVERS_MAX, Pool, PoolState, UPGRADES_MAX};
use crate::paths::candidates::DialCandidate;
use crate::paths::dial::{DialError, DialTiming};
use crate::peer::Peer;

/// Timeout for one failover attempt. The goal is a replacement connection within two seconds of the
/// first lost packet.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// Timing for dials that look for a better path. They can be slow, because traffic continues on the
/// current path.
const UPGRADE_TIMING: DialTiming =
    DialTiming { timeout: Duration::from_secs(3), relay_delay: Duration::ZERO };

impl Pool {
    /// Wakes the peer's path manager task, or starts one if the path is broken or a better one
    /// could exist.
    pub(crate) fn check_path(self: &Arc<Self>, id: NodeId) {
        self.check_path_locked(&mut self.write_state(), id);
    }

    pub(crate) fn check_path_locked(self: &Arc<Self>, state: &mut PoolState, id: NodeId) {
        if state.stopped {
            return;
        }
        let Some(peer) = state.peers.get(&id) else { return };
        match state.path_managers.get(&id) {
            Some(wake) => wake.notify_one(),
            None if self.path_action(state, peer) == PathAction::Nothing => {}
            None => {
                let wake = Arc::new(Notify::new());
                state.path_managers.insert(id, wake.clone());
                spawn(manage_path(self.clone(), id, wake));
            }
        }
    }

    /// Re-evaluates the paths to all peers. Called when member addresses change.
    pub(crate) fn review_paths(self: &Arc<Self>) {
        for peer in self.peers() {
            self.check_path(peer.id);
        }
    }

    /// Records that member `through` reached a peer that did not respond to this node.
    pub(crate) fn suggest_relay(self: &Arc<Self>, id: NodeId, through: NodeId) {
        match self.peer(id) {
            Some(peer) => self.expect_ack(&peer),
            None => self.dial_in_background(id),
        }
        self.write_state().routes.set_relay_hint(id, through);
        self.relays_due.notify_waiters();
    }

    /// Handles a relay's report that it cannot reach the peer. A connection through that relay is
    /// treated as unresponsive immediately.
    pub(crate) fn on_relay_refused(self: &Arc<Self>, id: NodeId, through: NodeId) {
        self.relays.notify_relay_refused(id, through);
        let peer = self.peer(id);
        if let Some(peer) = peer.filter(|peer| peer.path() == Path::Through(through)) {
            peer.ack_state.mark_suspect(peer.ack_state.ack_count());
            self.check_path(id);
        }
    }

    /// Clears the dial backoff of a node that is known to be online again.
    pub(crate) fn reset_backoff(&self, id: NodeId) {
        let mut state = self.write_state();
        state.routes.reset_backoff(id);
        if let Some(peer) = state.peers.get(&id) {
            peer.ack_state.set_abandoned(false);
        }
    }

    /// Marks the peer as presumed dead. Its connection is closed as soon as an ACK times out, so
    /// that the next send dials again.
    pub(crate) fn mark_presumed_dead(&self, id: NodeId) {
        let Some(peer) = self.peer(id) else { return };
        peer.ack_state.set_abandoned(true);
        if peer.is_suspect() {
            peer.close(CloseCode::Done, "no answer");
        }
    }

    fn path_action(&self, state: &PoolState, peer: &Peer) -> PathAction {
        // Another task is about to remove the peer. Every wait of a failover would end at once, so
        // the path manager would keep that task, and all others, from running.
        if peer.connection.close_reason().is_some() {
            return PathAction::Nothing;
        }
        state.routes.path_action(
            peer.id,
            peer.path_condition(),
            self.addresses.of(peer.id),
            |addresses| self.dialler.resolver.resolve_cached(addresses),
        )
    }

    /// Returns the peer, the action that its path needs, and the number of consecutive path
    /// failures. If no action is needed, deregisters the path manager task and returns `None`.
    fn next_path_action(&self, id: NodeId) -> Option<(Arc<Peer>, PathAction, u32)> {
        let mut state = self.write_state();
        if !state.stopped
            && let Some(peer) = state.peers.get(&id)
        {
            let action = self.path_action(&state, peer);
            if action != PathAction::Nothing {
                return Some((peer.clone(), action, state.routes.flap_count(id)));
            }
        }
        state.path_managers.remove(&id);
        None
    }

    /// Exchanges hellos on a new connection and replaces the old one with it. Returns whether that
    /// succeeded.
    async fn replace_connection(
        self: &Arc<Self>,
        old: &Arc<Peer>,
        dial_result: Result<Connection, DialError>,
    ) -> bool {
        let hello_result = match dial_result {
            Ok(connection) => {
                self.exchange_hellos(old.id, connection, Some(old.connection_id)).await
            }
            Err(error) => Err(error),
        };
        match hello_result {
            Ok(new) => {
                if old.is_suspect() && new.path() == old.path() {
                    // The same path works, so the ACK timeout was a false alarm.
                    self.lock_ack_timeout().widen();
                }
                self.install_connection(new);
                true
            }
            Err(error) => {
                self.counters.dials_failed.add(1);
                tracing::debug!(peer = %old.id.short(), %error, "no other path");
                false
            }
        }
    }

    /// Looks for another path to an unresponsive peer. Returns whether the peer is reachable again,
    /// on a new path or the old one.
    async fn fail_over(self: &Arc<Self>, old: &Arc<Peer>, excluded_relay: Option<NodeId>) -> bool {
        let other_path = async {
            let mut permit = self.acquire_dial_permit(&self.failovers, FAILOVERS_MAX).await;
            let timing = DialTiming { timeout: FAILOVER_TIMEOUT, relay_delay: self.relay_delay() };
            let candidates = self.failover_candidates(old, excluded_relay);
            permit.run_dial(self.race_to_member(old.id, &candidates, timing)).await
        };
        let dial_result = tokio::select! {
            dial_result = other_path => dial_result,
            has_recovered = old.ack_state.wait_for_recovery() => {
                if has_recovered {
                    self.lock_ack_timeout().widen();
                }
                return has_recovered;
            }
        };
        self.replace_connection(old, dial_result).await
    }

    fn candidates_except_current(&self, peer: &Peer) -> Vec<DialCandidate> {
        let path = peer.path();
        let candidates = self.failover_candidates(peer, path.relay());
        candidates.into_iter().filter(|candidate| candidate.path() != Some(path)).collect()
    }

    fn failover_candidates(
        &self,
        old: &Peer,
        excluded_relay: Option<NodeId>,
    ) -> Vec<DialCandidate> {
        let addresses = self.known_addresses(old.id).into_iter().map(DialCandidate::from);
        let relays = self.relay_candidates(old.id, excluded_relay);
        // If the failed path was relayed, other relays are tried before direct addresses, because
        // the direct ones are already known to fail.
        match excluded_relay {
            Some(_) => relays.into_iter().chain(addresses).collect(),
            None => addresses.chain(relays).collect(),
        }
    }
}

/// Manages a peer's path until no action is needed.
async fn manage_path(pool: Arc<Pool>, id: NodeId, wake: Arc<Notify>) {
    let mut attempts = Attempts::default();
    while let Some((peer, action, flap_count)) = pool.next_path_action(id) {
        match action {
            PathAction::Nothing => return,
            PathAction::Rescue { not_through: excluded_relay } => {
                let is_reached = pool.fail_over(&peer, excluded_relay).await;
                let Some(wait) = attempts.record_failover_result(is_reached, rand::random()) else {
                    continue;
                };
                tokio::select! {
                    _ = peer.connection.closed() => {}
                    () = sleep(wait) => {}
                }
            }
            // `Wider` takes any other path, because the current one drops large packets.
            PathAction::Wider | PathAction::Better { .. } => {
                let (candidates, wait_max) = match action {
                    PathAction::Better { addresses, wait_max } => {
                        (DialCandidate::from_addresses(&addresses), wait_max)
                    }
                    _ => (pool.candidates_except_current(&peer), UPGRADE_DELAY_MAX),
                };
                let wait = attempts.upgrade_delay(wait_max, flap_count, rand::random());
                tokio::select! {
                    () = wake.notified() => continue,
                    () = sleep(wait) => {}
                }
                let better_path = async {
                    let mut permit = pool.acquire_dial_permit(&pool.upgrades, UPGRADES_MAX).await;
                    permit.run_dial(pool.race_to_member(id, &candidates, UPGRADE_TIMING)).await
                };
                let dial_result = tokio::select! {
                    dial_result = better_path => dial_result,
                    () = wait_until_suspect(&peer, &wake) => continue,
                };
                attempts.record_upgrade_result(pool.replace_connection(&peer, dial_result).await);
            }
        }
    }
}

/// Waits until an ACK times out on the peer's connection.
async fn wait_until_suspect(peer: &Peer, wake: &Notify) {
    loop {
        wake.notified().await;
        if peer.is_suspect() {
            return;
        }
    }
}
