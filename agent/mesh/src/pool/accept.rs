//! Handles inbound connections, from the first packet until the hello or the end of a join, subject
//! to the pre-authentication limits.
//!
//! Until a caller has authenticated, its flow-control window is kept small.

use std::sync::Arc;
use std::time::Duration;

use peerage_base::task::spawn;
use peerage_cluster::wire::{ALPN_BULK, ALPN_JOIN, ALPN_MEMBER, CloseCode, RefusalCode};
use peerage_types::id::NodeId;
use peerage_types::links::canonical;
use quinn::{Connection, Incoming, ServerConfig};
use tokio::time::timeout;

use super::Pool;
use crate::peer::router::IncomingJoin;
use crate::preauth::{PreauthGuard, PreauthLimiter, PreauthPermit};
use crate::wire::endpoint::AcceptConfig;
use crate::wire::hello::{HELLO_TIMEOUT, HelloError, accept_hello};
use crate::wire::tls;

/// Maximum total number of connections, including non-members.
const CONNECTIONS_MAX: usize = 8192;

/// How long a handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a join may last.
const JOIN_TIME_MAX: Duration = Duration::from_secs(60);

/// Accepts connections until the endpoint is closed.
pub(crate) async fn accept_connections(pool: Arc<Pool>, accept_config: AcceptConfig) {
    let limiter = Arc::new(PreauthLimiter::new());
    let endpoint = pool.dialler.endpoint.clone();
    while let Some(incoming) = endpoint.accept().await {
        let address = canonical(incoming.remote_address()).ip();
        let is_validated = incoming.remote_address_validated();
        if !is_validated && limiter.needs_address_validation(address) && incoming.may_retry() {
            // `may_retry` was checked above, so this cannot fail.
            let _ = incoming.retry();
            continue;
        }
        let has_capacity = endpoint.open_connections() < CONNECTIONS_MAX;
        // A relayed connection counts as coming from a member, because only members can send
        // packets through a relay.
        let is_relayed = pool.relays.by_address(incoming.remote_address()).is_some();
        let admitted =
            limiter.admit_handshake(address, || is_relayed || pool.gate.is_member_address(address));
        let Some((permit, guard)) = admitted.filter(|_| has_capacity) else {
            pool.counters.handshakes_shed.add(1);
            tracing::debug!(%address, "a handshake was turned away: too many");
            incoming.refuse();
            continue;
        };
        pool.counters.handshakes_in.add(1);
        let config = accept_config.for_connection(guard.clone(), &incoming);
        let limiter = limiter.clone();
        spawn(complete_inbound_handshake(pool.clone(), limiter, incoming, config, permit, guard));
    }
}

async fn complete_inbound_handshake(
    pool: Arc<Pool>,
    limiter: Arc<PreauthLimiter>,
    incoming: Incoming,
    config: Arc<ServerConfig>,
    permit: PreauthPermit,
    guard: Arc<PreauthGuard>,
) {
    let remote = canonical(incoming.remote_address());
    let connecting = async { incoming.accept_with(config)?.await };
    let connected = permit.run_until_evicted(timeout(HANDSHAKE_TIMEOUT, connecting));
    let connection = match connected.await {
        Some(Ok(Ok(connection))) => connection,
        Some(Ok(Err(error))) => return tracing::debug!(%remote, %error, "a handshake failed"),
        Some(Err(_)) => return tracing::debug!(%remote, "a handshake took too long"),
        None => {
            return tracing::debug!(%remote, "a handshake was evicted in favour of another source");
        }
    };
    let Some(peer) = tls::peer_node_id(&connection) else {
        return connection.close(CloseCode::Protocol.number().into(), b"no key was shown");
    };
    match tls::negotiated_alpn(&connection).as_deref() {
        Some(ALPN_MEMBER | ALPN_BULK) => {
            accept_member(&pool, connection, peer, permit, &guard).await
        }
        Some(ALPN_JOIN) => {
            drop(permit);
            accept_join(&pool, &limiter, connection, peer, guard).await;
        }
        _ => connection.close(CloseCode::Protocol.number().into(), b"no protocol was agreed"),
    }
}

/// Runs the hello exchange with a caller that claims to be a member, and hands on its connection.
async fn accept_member(
    pool: &Arc<Pool>,
    connection: Connection,
    peer: NodeId,
    permit: PreauthPermit,
    guard: &PreauthGuard,
) {
    let exchange = accept_hello(&connection, peer, &pool.key, &*pool.gate);
    let Some(hello_result) = permit.run_until_evicted(exchange).await else {
        let reason = b"too many callers have not said who they are, try again";
        return connection.close(CloseCode::Busy.number().into(), reason);
    };
    drop(permit);
    if hello_result.is_ok() {
        guard.mark_authenticated();
    }
    let alpn = tls::negotiated_alpn(&connection);
    let is_bulk = alpn.as_deref() == Some(ALPN_BULK);
    match hello_result {
        Ok(_) if is_bulk => match pool.bulk_connection(peer, connection) {
            Ok(bulk) => pool.router.enqueue_bulk(bulk),
            Err(error) => tracing::debug!(%error, "a bulk connection was dropped"),
        },
        // The remote node connected only to read our hello, and is expected to close the
        // connection.
        Ok(hello_outcome) if hello_outcome.hello.only_looks => {
            if timeout(HELLO_TIMEOUT, connection.closed()).await.is_err() {
                connection.close(CloseCode::TooSlow.number().into(), b"looked for long enough");
            }
        }
        Ok(hello_outcome) => {
            pool.install_connection(pool.new_peer(peer, connection, hello_outcome))
        }
        Err(error) => report_failed_hello(pool, &connection, peer, error),
    }
}

fn report_failed_hello(pool: &Pool, connection: &Connection, id: NodeId, error: HelloError) {
    pool.counters.refused.add(1);
    let remote = pool.relays.path_for_address(connection.remote_address());
    let peer = id.short();
    match error {
        // The peer dropped this connection for another one or stopped, or this node is not in a
        // cluster.
        HelloError::Connection(_) | HelloError::Standalone => {
            tracing::debug!(%peer, %remote, %error, "a peer disconnected before authenticating");
        }
        // This node has left its cluster, and the dialling member does not know that yet.
        HelloError::RefusedHere(refusal) if refusal.code == RefusalCode::Standalone => {
            tracing::debug!(%peer, %remote, %refusal, "this node is not in a cluster");
        }
        _ => {
            if let Some(repeated) = pool.refusals.record((id, error.to_string())) {
                tracing::info!("{peer} at {remote} was rejected: {error}{repeated}");
            }
        }
    }
}

/// Passes a join connection to its handler and enforces the time limit.
async fn accept_join(
    pool: &Arc<Pool>,
    limiter: &Arc<PreauthLimiter>,
    connection: Connection,
    peer: NodeId,
    guard: Arc<PreauthGuard>,
) {
    let busy = CloseCode::Busy.number().into();
    let remote = canonical(connection.remote_address());
    let Some(pending_join) = limiter.admit_join_connection(remote.ip(), guard) else {
        return connection.close(busy, b"too many nodes join at once, try again");
    };
    let evicted = pending_join.eviction_token();
    let incoming_join = IncomingJoin { connection: connection.clone(), peer, remote, pending_join };
    if pool.router.enqueue_join(incoming_join).is_err() {
        return connection.close(busy, b"joining is not served here now");
    }
    pool.counters.joins_in.add(1);
    let ended = async {
        tokio::select! {
            _ = connection.closed() => {}
            () = evicted.cancelled() => {
                connection.close(busy, b"too many nodes join at once, try again");
            }
        }
    };
    if timeout(JOIN_TIME_MAX, ended).await.is_err() {
        tracing::debug!(peer = %peer.short(), %remote, "a join took too long and was closed");
        connection.close(CloseCode::TooSlow.number().into(), b"the join took too long");
    }
}
