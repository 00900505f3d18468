//! Connections that carry one bulk transfer, such as a VM's memory.
//!
//! Each has its own congestion controller and flow control, so the heartbeats on a member's pooled
//! connection never queue behind it. It uses the same port, keys and hello. Its data can move
//! to TCP (`tcp_upgrade`).

use std::io;
use std::sync::Arc;

use peerage_cluster::mesh::Path;
use peerage_cluster::wire::{ALPN_BULK, Hello, HelloResponse};
use peerage_types::address::Address;
use peerage_types::id::NodeId;
use quinn::Connection;
use tokio::time::timeout;

use super::Mesh;
use super::paths::candidates::DialCandidate;
use super::paths::dial::{DialError, DialTiming};
use super::peer::router::BulkConnection;
use super::pool::Pool;
use super::tcp_upgrade::TcpUpgrade;
use super::wire::hello::{HELLO_TIMEOUT, HelloError, send_hello};

/// The paths that a bulk connection may take.
#[derive(Debug, Clone, Copy)]
pub enum BulkRoute<'a> {
    /// Any address of the node.
    Direct,
    /// One of these addresses.
    Only(&'a [Address]),
    /// Also a relay. Its packets share the relay's connections, so this is only for short exchanges.
    Any,
}

impl Mesh {
    /// Opens a bulk connection to a member. The caller has checked that it is one.
    pub async fn dial_bulk(
        &self,
        peer: NodeId,
        route: BulkRoute<'_>,
    ) -> Result<BulkConnection, DialError> {
        let pool = &self.pool;
        // `only_looks` exempts the connection from the peer's check for a duplicate identity.
        let hello = Hello { only_looks: true, ..pool.gate.hello().ok_or(DialError::Standalone)? };
        let mut candidates = match route {
            BulkRoute::Only(addresses) => DialCandidate::from_addresses(addresses),
            BulkRoute::Direct | BulkRoute::Any => {
                // The path in use is known to work, also to a node behind NAT.
                let current = match pool.peer(peer).map(|peer| peer.path()) {
                    Some(Path::Direct(address)) => Some(Address::from(address)),
                    _ => None,
                };
                let addresses = current.into_iter().chain(pool.known_addresses(peer));
                addresses.map(DialCandidate::from).collect()
            }
        };
        if matches!(route, BulkRoute::Any) {
            candidates.extend(pool.relay_candidates(peer, None));
        }

        let race = pool.dialler.race_candidates(peer, ALPN_BULK, &candidates, DialTiming::DEFAULT);
        let connection = race.await?;
        let response = timeout(HELLO_TIMEOUT, send_hello(&connection, &hello)).await;
        if let HelloResponse::Refusal(refusal) = response.map_err(|_| HelloError::TooSlow)?? {
            return Err(DialError::Refused(refusal));
        }
        pool.bulk_connection(peer, connection).map_err(|error| DialError::Lost(error.to_string()))
    }
}

impl Pool {
    /// Wraps a connection whose hello was accepted.
    pub(crate) fn bulk_connection(
        &self,
        peer: NodeId,
        connection: Connection,
    ) -> io::Result<BulkConnection> {
        let dialler = &self.dialler;
        let relay = self.relays.by_address(connection.remote_address());
        let mut tcp_upgrade = None;
        // A connection that is relayed at one end is relayed at the other too.
        if relay.is_none() {
            tcp_upgrade = Some(Arc::new(TcpUpgrade::new(
                peer,
                connection.clone(),
                dialler.identity.clone(),
                dialler.endpoint.local_addr()?,
                dialler.tcp_port_lock.clone(),
            )));
        }
        Ok(BulkConnection { peer, connection, tcp_upgrade, _relay: relay })
    }
}
