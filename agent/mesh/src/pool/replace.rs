//! Chooses between duplicate connections to a node and retires the others.

use std::sync::Arc;
use std::time::Duration;

use peerage_base::task::spawn;
use peerage_cluster::mesh::{ExistingConnection, Path, Precedence};
use peerage_cluster::wire::CloseCode;
use quinn::ConnectionError;
use tokio::time::{Instant, sleep};

use super::Pool;
use crate::peer::Peer;
use crate::peer::router::dispatch_incoming;
use crate::peer::stats::Event;
use crate::wire::disconnect::DisconnectReason;

/// Idle time after which a superseded connection is closed. The delay allows in-flight data to
/// arrive. [`RETIREMENT_MAX`] limits the total wait.
const RETIREMENT: Duration = Duration::from_secs(1);
const RETIREMENT_MAX: Duration = Duration::from_secs(15);

impl Pool {
    /// Adds a connection that has completed the hello. If there already is one, decides which stays
    /// active.
    pub(crate) fn install_connection(self: &Arc<Self>, new: Peer) {
        let new = Arc::new(new);
        let mut state = self.write_state();
        if state.stopped {
            return new.close(CloseCode::Shutdown, "the agent is shutting down");
        }
        self.counters.connections.add(1);

        let old = state.peers.get(&new.id).cloned();
        let existing = old.as_ref().map(|old| ExistingConnection {
            standing: old.connection_rank(self.own_id),
            age: old.connected_at.elapsed(),
            is_doubted: old.is_suspect(),
        });
        // `None` if there is no other connection.
        let precedence = state.routes.install(new.id, new.connection_rank(self.own_id), existing);
        let new_wins = precedence.is_none_or(Precedence::new_wins);
        let current = match &old {
            Some(old) if !new_wins => old.clone(),
            _ => new.clone(),
        };
        state.peers.insert(new.id, current.clone());
        if precedence != Some(Precedence::Stale) {
            let roster = self.addresses.of(new.id);
            state.routes.record_hello(
                new.id,
                &new.hello.addresses,
                roster,
                new.path_condition(),
                |addresses| self.dialler.resolver.resolve_cached(addresses),
            );
        }
        state.errors.remove(&new.id);
        let dial = state.dials.remove(&new.id);

        // The lock is still held, so the events of a peer stay in order, and the buffered data is
        // queued before any later send.
        let peer = new.id;
        let path = new.path();
        self.resolve_duplicate(&new, path, old.zip(precedence));
        if let Some(dial) = dial {
            dial.flush_to_peer(&current);
            self.expect_ack(&current);
        }
        if new_wins {
            self.check_path_locked(&mut state, peer);
        }
        drop(state);

        tracing::debug!(
            peer = %peer.short(), dialled = new.dialled, boot = new.hello.boot, %path, ?precedence,
            "connected"
        );
        let pool = self.clone();
        spawn(async move {
            let router = pool.router.clone();
            let counters = pool.counters.clone();
            let error = dispatch_incoming(new.connection.clone(), new.id, router, counters).await;
            pool.on_connection_lost(&new, &error);
        });
    }

    /// Emits the events for a new connection. If the node already had one, ends whichever lost.
    fn resolve_duplicate(
        self: &Arc<Self>,
        new: &Arc<Peer>,
        path: Path,
        existing: Option<(Arc<Peer>, Precedence)>,
    ) {
        let peer = new.id;
        let hello = new.hello.clone();
        match existing {
            None => self.emit(Event::Connected { peer, hello }),
            Some((old, Precedence::Restart)) => {
                old.close(CloseCode::Replaced, "the peer restarted");
                self.emit(Event::Disconnected { peer, reason: DisconnectReason::Reset });
                self.emit(Event::Connected { peer, hello });
            }
            Some((old, Precedence::Better)) => {
                let from = old.path();
                let lossy = old.is_suspect() || old.black_hole.is_large_data_paused();
                if lossy || from != path {
                    self.emit(Event::Moved { peer, from, to: path, lossy });
                }
                self.retire_connection(old);
            }
            Some((_, Precedence::Worse)) => self.retire_connection(new.clone()),
            Some((_, Precedence::Stale)) => {
                new.close(CloseCode::Replaced, "the connection predates the agent's restart");
            }
        }
    }

    /// Closes a superseded connection once it has drained, or once the active connection is lost
    /// too.
    fn retire_connection(self: &Arc<Self>, peer: Arc<Peer>) {
        self.counters.duplicates.add(1);
        let pool = self.clone();
        spawn(async move {
            let deadline = Instant::now() + RETIREMENT_MAX;
            loop {
                let before = peer.connection.stats().udp_rx.datagrams;
                sleep(RETIREMENT).await;
                let after = peer.connection.stats().udp_rx.datagrams;
                let is_drained = after == before && peer.outbox_bytes() == 0;
                if is_drained
                    || peer.is_suspect()
                    || Instant::now() > deadline
                    || pool.peer(peer.id).is_none()
                {
                    break;
                }
            }
            peer.close(
                CloseCode::Duplicate,
                "the two nodes are already connected by another connection",
            );
        });
    }

    fn on_connection_lost(self: &Arc<Self>, peer: &Arc<Peer>, error: &ConnectionError) {
        let stats = peer.connection.stats();
        self.counters.bytes_in.add(stats.udp_rx.bytes);
        self.counters.bytes_out.add(stats.udp_tx.bytes);
        let reason = peer.disconnect_reason(error);
        let mut state = self.write_state();
        let is_active = state.peers.get(&peer.id).is_some_and(|current| Arc::ptr_eq(current, peer));
        if !is_active {
            return;
        }
        state.peers.remove(&peer.id);
        tracing::debug!(peer = %peer.id.short(), %reason, "disconnected");
        let restarted = reason == DisconnectReason::Reset;
        self.emit(Event::Disconnected { peer: peer.id, reason });
        if restarted {
            // A QUIC stateless reset means that the peer's agent has restarted and is up, so dial
            // it immediately. If that fails, it is dialled later on demand.
            let skip_backoff = true;
            let _ = self.ensure_dial(&mut state, peer.id, skip_backoff);
        }
    }
}
