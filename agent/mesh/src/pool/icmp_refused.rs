//! Maps ICMP port-unreachable errors to nodes.
//!
//! An error counts against a node only if it is for the node's current address, or for the only
//! address at which it is being dialled. If one of several addresses refuses, another may still
//! work.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use peerage_types::id::NodeId;
use peerage_types::links::canonical;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

use super::Pool;
use crate::peer::Peer;
use crate::peer::stats::Event;
use crate::wire::socket::REFUSALS_MAX;

/// Pause after every [`REFUSALS_MAX`] errors, which bounds the cost of a flood of forged ones.
const PAUSE: Duration = Duration::from_millis(20);

/// Turns ICMP errors into events until the socket or the mesh is dropped.
pub(crate) async fn forward_icmp_errors(
    pool: Weak<Pool>,
    mut refusals: broadcast::Receiver<SocketAddr>,
) {
    loop {
        for _ in 0..REFUSALS_MAX {
            match refusals.recv().await {
                Ok(address) => match pool.upgrade() {
                    Some(pool) => pool.on_port_unreachable(address),
                    None => return,
                },
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return,
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

impl Pool {
    /// Emits [`Event::Refused`] for each node that is connected or being dialled at `address`,
    /// which returned ICMP port unreachable.
    fn on_port_unreachable(&self, address: SocketAddr) {
        let (peers, dialled): (Vec<Arc<Peer>>, Vec<NodeId>) = {
            let state = self.read_state();
            (state.peers.values().cloned().collect(), state.dials.keys().copied().collect())
        };
        let peers = peers.iter().filter(|peer| peer.path().address() == Some(address));
        let dialled = dialled.into_iter().filter(|id| {
            let addresses = self.dialler.resolver.resolve_cached(&self.known_addresses(*id));
            !addresses.is_empty() && addresses.iter().all(|known| canonical(*known) == address)
        });
        for peer in peers.map(|peer| peer.id).chain(dialled) {
            tracing::debug!(peer = %peer.short(), %address, "its port refused");
            self.emit(Event::Refused { peer, address });
        }
    }
}
