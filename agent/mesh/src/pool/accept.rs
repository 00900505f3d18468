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
use quinn::{Connection, Incoming, ServerConfig, VarInt};
use tokio::time::timeout;

use super::Pool;
use crate::peer::Peer;
use crate::peer::router::IncomingJoin;
use crate::preauth::{PreauthGuard, PreauthLimiter, PreauthPermit};
use crate::wire::endpoint::{
    AcceptConfig, RECEIVE_WINDOW_BYTES, SESSIONS_PER_PEER_MAX, STREAMS_IN_PER_PEER_MAX,
};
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
        let is_proven = incoming.remote_address_validated();
        if !is_proven && limiter.needs_address_validation(address) && incoming.may_retry() {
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
        match admitted.filter(|_| has_capacity) {
            Some((permit, guard)) => {
                pool.counters.handshakes_in.add(1);
                let settings = accept_config.for_connection(guard.clone(), &incoming);
                let handshake = complete_inbound_handshake(
                    pool.clone(),
                    limiter.clone(),
                    incoming,
                    settings,
                    permit,
                    guard,
                );
                spawn(handshake);
            }
            None => {
                pool.counters.handshakes_shed.add(1);
                tracing::debug!(%address, "a handshake was turned away: too many");
                incoming.refuse();
            }
        }
    }
}

async fn complete_inbound_handshake(
    pool: Arc<Pool>,
    limiter: Arc<PreauthLimiter>,
    incoming: Incoming,
    settings: Arc<ServerConfig>,
    permit: PreauthPermit,
    guard: Arc<PreauthGuard>,
) {
    let remote = canonical(incoming.remote_address());
    let connecting = async { incoming.accept_with(settings)?.await };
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

/// Raises the flow-control limits of an accepted peer to those of a member.
fn raise_flow_control_limits(connection: &Connection) {
    connection.set_receive_window(VarInt::from_u32(RECEIVE_WINDOW_BYTES));
    connection.set_max_concurrent_bi_streams(SESSIONS_PER_PEER_MAX.into());
    connection.set_max_concurrent_uni_streams(STREAMS_IN_PER_PEER_MAX.into());
}

async fn accept_member(
    pool: &Arc<Pool>,
    connection: Connection,
    peer: NodeId,
    permit: PreauthPermit,
    guard: &PreauthGuard,
) {
    let hello_result = permit
        .run_until_evicted(accept_hello(
            &connection,
            peer,
            &pool.key,
            &*pool.gate,
            raise_flow_control_limits,
        ))
        .await;
    let Some(hello_result) = hello_result else {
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
        Ok(hello_outcome) => pool.install_connection(Peer::new(
            peer,
            connection,
            hello_outcome,
            false,
            pool.counters.clone(),
            pool.relays.clone(),
        )),
        Err(error) => {
            pool.counters.refused.add(1);
            let remote = pool.relays.path_for_address(connection.remote_address());
            let id = peer;
            let peer = peer.short();
            match error {
                // The peer dropped this connection for another one or stopped, or this node is not
                // in a cluster.
                HelloError::Connection(_) | HelloError::Standalone => {
                    tracing::debug!(%peer, %remote, %error, "a peer disconnected before authenticating");
                }
                // This node has left its cluster, and the dialling member does not know that yet.
                HelloError::RefusedHere(refusal) if refusal.code == RefusalCode::Standalone => {
                    tracing::debug!(%peer, %remote, %refusal, "this node is not in a cluster");
                }
                _ => {
                    let log_line = pool.refusals.record((id, error.to_string()));
                    if let Some(repeated) = log_line {
                        tracing::info!("{peer} at {remote} was rejected: {error}{repeated}");
                    }
                }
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
    let end = pending_join.eviction_token();
    let incoming_join = IncomingJoin { connection: connection.clone(), peer, remote, pending_join };
    if pool.router.enqueue_join(incoming_join).is_err() {
        return connection.close(busy, b"joining is not served here now");
    }
    pool.counters.joins_in.add(1);
    let over = async {
        tokio::select! {
            _ = connection.closed() => {}
            () = end.cancelled() => connection.close(busy, b"too many nodes join at once, try again"),
        }
    };
    if timeout(JOIN_TIME_MAX, over).await.is_err() {
        tracing::debug!(peer = %peer.short(), %remote, "a join took too long and was closed");
        connection.close(CloseCode::TooSlow.number().into(), b"the join took too long");
    }
}
