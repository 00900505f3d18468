//! The path manager: fails a connection over from an unresponsive path, and upgrades it to the best
//! working path.
//!
//! To change paths, this node opens a new connection whose hello names the connection that it
//! replaces. The old one stays open until the new one is established. There is one task per peer
//! that needs it, and none for a responsive peer on its best path.

use std::sync::Arc;
use std::time::Duration;

use peerage_cluster::mesh::{Attempts, BETTERMENT_WAIT_MAX, Path, Want};
use peerage_cluster::wire::CloseCode;
use peerage_types::address::Address;
use peerage_types::id::NodeId;
use quinn::Connection;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::{BETTERMENTS_MAX, Pool, RESCUES_MAX, Table};
use crate::paths::dial::{DialError, Pace};
use crate::paths::ways::Way;
use crate::peer::Peer;

/// Timeout for one failover attempt. The goal is a replacement connection within two seconds of the
/// first lost packet.
const RESCUE_TIMEOUT: Duration = Duration::from_secs(3);

/// Timing for path upgrade dials. No traffic waits for them.
const BETTERMENT: Pace = Pace { timeout: Duration::from_secs(3), detours_after: Duration::ZERO };

impl Pool {
    /// Wakes the peer's path manager task, or starts it if the path needs attention.
    pub(crate) fn tend(self: &Arc<Self>, id: NodeId) {
        self.tend_in(&mut self.write(), id);
    }

    pub(crate) fn tend_in(self: &Arc<Self>, table: &mut Table, id: NodeId) {
        let Some(peer) = table.peers.get(&id).filter(|_| !table.stopped) else { return };
        match table.tended.get(&id) {
            Some(wake) => wake.notify_one(),
            None if self.want(table, peer) == Want::Nothing => {}
            None => {
                let wake = Arc::new(Notify::new());
                table.tended.insert(id, wake.clone());
                tokio::spawn(look_after(self.clone(), id, wake));
            }
        }
    }

    /// Re-evaluates all paths, because member addresses may have changed.
    pub(crate) fn review(self: &Arc<Self>) {
        for peer in self.peers() {
            self.tend(peer.id);
        }
    }

    /// Records that member `through` reached a peer that did not respond to this node.
    pub(crate) fn heard_through(self: &Arc<Self>, id: NodeId, through: NodeId) {
        match self.peer(id) {
            Some(peer) => self.expect_answer(&peer),
            None => self.seek(id),
        }
        self.write().routes.heard_through(id, through);
        self.detours_due.notify_waiters();
    }

    /// Handles a relay's report that it cannot reach the peer. A connection through that relay
    /// becomes suspect immediately.
    pub(crate) fn refused_detour(self: &Arc<Self>, id: NodeId, through: NodeId) {
        self.detours.refuse(id, through);
        let peer = self.peer(id);
        if let Some(peer) = peer.filter(|peer| peer.path() == Path::Through(through)) {
            peer.watch.doubt(peer.watch.answers());
            self.tend(id);
        }
    }

    /// Clears the backoff of a node that is known to be back.
    pub(crate) fn forgive(&self, id: NodeId) {
        let mut table = self.write();
        table.routes.forgive(id);
        if let Some(peer) = table.peers.get(&id) {
            peer.watch.abandon(false);
        }
    }

    /// Marks the peer as presumed dead. Its connection is closed as soon as it is suspect, so that
    /// the next send dials again.
    pub(crate) fn abandon(&self, id: NodeId) {
        let Some(peer) = self.peer(id) else { return };
        peer.watch.abandon(true);
        if peer.is_doubted() {
            peer.close(CloseCode::Done, "no answer");
        }
    }

    fn want(&self, table: &Table, peer: &Peer) -> Want {
        let known = |addresses: &[Address]| self.dialler.names.known(addresses);
        table.routes.want(peer.id, peer.condition(), self.addresses.of(peer.id), known)
    }

    /// Returns the peer, the action that its path needs, and the number of consecutive path
    /// failures. If no action is needed, deregisters the path manager task and returns `None`.
    fn wanting(&self, id: NodeId) -> Option<(Arc<Peer>, Want, u32)> {
        let mut table = self.write();
        let peer = table.peers.get(&id).filter(|_| !table.stopped);
        match peer.map(|peer| (peer, self.want(&table, peer))) {
            None | Some((_, Want::Nothing)) => {
                table.tended.remove(&id);
                None
            }
            Some((peer, want)) => Some((peer.clone(), want, table.routes.falls(id))),
        }
    }

    /// Exchanges hellos on a new connection and replaces the old one with it. Returns whether that
    /// succeeded.
    async fn replace(
        self: &Arc<Self>,
        old: &Arc<Peer>,
        reached: Result<Connection, DialError>,
    ) -> bool {
        let greeted = match reached {
            Ok(connection) => self.greeted(old.id, connection, Some(old.name)).await,
            Err(error) => Err(error),
        };
        match greeted {
            Ok(new) => {
                if old.is_doubted() && new.path() == old.path() {
                    // The same path works, so the ACK timeout was a false alarm.
                    self.patience().widen();
                }
                self.install(new);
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
    async fn rescue(self: &Arc<Self>, old: &Arc<Peer>, not_through: Option<NodeId>) -> bool {
        let other_path = async {
            let mut turn = self.turn(&self.rescues, RESCUES_MAX).await;
            let pace = Pace { timeout: RESCUE_TIMEOUT, detours_after: self.detours_after() };
            let ways = self.other_ways(old, not_through);
            turn.make_room(self.race(old.id, &ways, pace)).await
        };
        let reached = tokio::select! {
            reached = other_path => reached,
            answers = old.watch.answers_again() => {
                if answers {
                    self.patience().widen();
                }
                return answers;
            }
        };
        self.replace(old, reached).await
    }

    /// Returns all candidates for a peer except the current path.
    fn wider_ways(&self, peer: &Peer) -> Vec<Way> {
        let path = peer.path();
        let ways = self.other_ways(peer, path.between());
        ways.into_iter().filter(|way| way.path() != Some(path)).collect()
    }

    fn other_ways(&self, old: &Peer, not_through: Option<NodeId>) -> Vec<Way> {
        let addresses = self.known_addresses(old.id).into_iter().map(Way::from);
        let detours = self.detours_to(old.id, not_through);
        // For a relayed peer, the direct paths are already being retried without success, so try
        // other relays first.
        match not_through {
            Some(_) => detours.into_iter().chain(addresses).collect(),
            None => addresses.chain(detours).collect(),
        }
    }
}

/// Manages a peer's path until no action is needed.
async fn look_after(pool: Arc<Pool>, id: NodeId, wake: Arc<Notify>) {
    let mut attempts = Attempts::default();
    while let Some((peer, want, falls)) = pool.wanting(id) {
        match want {
            Want::Nothing => return,
            Want::Rescue { not_through } => {
                let is_reached = pool.rescue(&peer, not_through).await;
                let Some(wait) = attempts.after_rescue(is_reached, rand::random()) else {
                    continue;
                };
                tokio::select! {
                    _ = peer.connection.closed() => {}
                    () = sleep(wait) => {}
                }
            }
            Want::Wider | Want::Better { .. } => {
                let (ways, wait_max) = match want {
                    Want::Better { addresses, wait_max } => (Way::to_each(&addresses), wait_max),
                    _ => (pool.wider_ways(&peer), BETTERMENT_WAIT_MAX),
                };
                let wait = attempts.before_betterment(wait_max, falls, rand::random());
                tokio::select! {
                    () = wake.notified() => continue,
                    () = sleep(wait) => {}
                }
                let better_path = async {
                    let mut turn = pool.turn(&pool.betterments, BETTERMENTS_MAX).await;
                    turn.make_room(pool.race(id, &ways, BETTERMENT)).await
                };
                let reached = tokio::select! {
                    reached = better_path => reached,
                    () = more_urgent(&peer, &wake) => continue,
                };
                attempts.after_betterment(pool.replace(&peer, reached).await);
            }
        }
    }
}

/// Waits until the connection becomes suspect.
async fn more_urgent(peer: &Peer, wake: &Notify) {
    loop {
        wake.notified().await;
        if peer.is_doubted() {
            return;
        }
    }
}
