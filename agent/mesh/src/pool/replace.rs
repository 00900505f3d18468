//! Chooses between duplicate connections to a node and retires the others.

use std::sync::Arc;
use std::time::Duration;

use peerage_base::task::spawn;
use peerage_cluster::mesh::{ExistingConnection, Precedence};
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
        let mut table = self.write_state();
        if table.stopped {
            return new.close(CloseCode::Shutdown, "the agent is shutting down");
        }
        self.counters.connections.add(1);
        let old = table.peers.get(&new.id).cloned();
        let existing = old.as_ref().map(|old| ExistingConnection {
            standing: old.connection_rank(self.own_id),
            age: old.connected_at.elapsed(),
            is_doubted: old.is_suspect(),
        });
        let precedence = table.routes.install(new.id, new.connection_rank(self.own_id), existing);
        let is_new = precedence.is_none_or(Precedence::new_wins);
        let current = old.clone().filter(|_| !is_new).unwrap_or_else(|| new.clone());
        table.peers.insert(new.id, current.clone());
        if precedence != Some(Precedence::Stale) {
            let roster = self.addresses.of(new.id);
            table.routes.record_hello(
                new.id,
                &new.hello.addresses,
                roster,
                new.path_condition(),
                |addresses| self.dialler.resolver.resolve_cached(addresses),
            );
        }
        table.errors.remove(&new.id);
        let dial = table.dials.remove(&new.id);
        let path = new.path();

        let peer = new.id;
        let hello = new.hello.clone();
        match (precedence, old) {
            (None, _) | (_, None) => {
                // Sending fails only if there are no subscribers, which is fine.
                let _ = self.events.send(Event::Connected { peer, hello });
            }
            (Some(Precedence::Restart), Some(old)) => {
                old.close(CloseCode::Replaced, "the peer restarted");
                let reason = DisconnectReason::Reset;
                let _ = self.events.send(Event::Disconnected { peer, reason });
                let _ = self.events.send(Event::Connected { peer, hello });
            }
            (Some(Precedence::Better), Some(old)) => {
                let from = old.path();
                let lossy = old.is_suspect() || old.black_hole.is_large_data_paused();
                if lossy || from != path {
                    let _ = self.events.send(Event::Moved { peer, from, to: path, lossy });
                }
                self.retire_connection(old);
            }
            (Some(Precedence::Worse), Some(_)) => self.retire_connection(new.clone()),
            (Some(Precedence::Stale), Some(_)) => {
                new.close(CloseCode::Replaced, "the connection predates the agent's restart");
            }
        }
        if let Some(dial) = dial {
            dial.flush_to_peer(&current);
            self.expect_ack(&current);
        }
        if is_new {
            self.check_path_locked(&mut table, peer);
        }
        drop(table);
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

    /// Closes a superseded connection once it has drained, or once the active connection is lost
    /// too.
    fn retire_connection(self: &Arc<Self>, peer: Arc<Peer>) {
        self.counters.duplicates.add(1);
        let pool = self.clone();
        spawn(async move {
            let until = Instant::now() + RETIREMENT_MAX;
            loop {
                let before = peer.connection.stats().udp_rx.datagrams;
                sleep(RETIREMENT).await;
                let after = peer.connection.stats().udp_rx.datagrams;
                let is_done = after == before && peer.outbox_bytes() == 0;
                if is_done
                    || peer.is_suspect()
                    || Instant::now() > until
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
        let mut table = self.write_state();
        let is_active = table.peers.get(&peer.id).is_some_and(|current| Arc::ptr_eq(current, peer));
        if !is_active {
            return;
        }
        table.peers.remove(&peer.id);
        tracing::debug!(peer = %peer.id.short(), %reason, "disconnected");
        let restarted = reason == DisconnectReason::Reset;
        let _ = self.events.send(Event::Disconnected { peer: peer.id, reason });
        if restarted {
            // A QUIC stateless reset means that the peer's agent has restarted and is up, so dial
            // it immediately. If that fails, it is dialled later on demand.
            let _ = self.ensure_dial(&mut table, peer.id, true);
        }
    }
}
