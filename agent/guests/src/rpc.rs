//! Serves other members' requests about guests.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use peerage_cluster::wire::{StreamCode, StreamKind};
use peerage_inventory::{GuestRpcRequest, GuestRpcResponse, Update};
use peerage_mesh::{Session, read_frame, write_response};
use peerage_types::codec::DecodeError;
use peerage_types::id::NodeId;
use peerage_types::token_bucket::{RateLimit, TokenBucket};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::Guests;
use super::local::LocalGuests;
use super::replication::InventoryReplicator;

/// Maximum time that a long poll waits for a change.
pub(super) const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout for receiving a request, and for sending a response.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum number of concurrent requests per member.
const CONCURRENT_REQUESTS_MAX: usize = 16;

/// Per-member rate limit. A request costs one token, plus one per [`BYTES_PER_TOKEN`] transferred.
const RATE_LIMIT: RateLimit = RateLimit { per_second: 64.0, burst: 1024.0 };
const BYTES_PER_TOKEN: usize = 16 * 1024;

/// The concurrency and rate limits of one member.
struct GuestRpcLimits {
    permits: Arc<Semaphore>,
    bucket: Mutex<TokenBucket>,
}

impl GuestRpcLimits {
    fn with_bucket<T>(&self, act: impl FnOnce(&mut TokenBucket) -> T) -> T {
        act(&mut self.bucket.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Serves requests until the session channel closes.
pub(super) async fn serve_guest_requests(
    sessions: &mut mpsc::Receiver<Session>,
    guests: &Guests,
    replicator: &Arc<InventoryReplicator>,
) {
    let mut limits_by_peer = BTreeMap::<NodeId, Arc<GuestRpcLimits>>::new();
    let mut in_flight = JoinSet::new();
    while let Some(session) = sessions.recv().await {
        while in_flight.try_join_next().is_some() {}
        let now = guests.node.now().mono;
        let limits = limits_by_peer.entry(session.from).or_insert_with(|| {
            Arc::new(GuestRpcLimits {
                permits: Arc::new(Semaphore::new(CONCURRENT_REQUESTS_MAX)),
                bucket: Mutex::new(TokenBucket::full(RATE_LIMIT, now)),
            })
        });
        let has_token = limits.with_bucket(|bucket| {
            bucket.refill(RATE_LIMIT, now);
            bucket.take()
        });
        let permit = match limits.permits.clone().try_acquire_owned() {
            Ok(permit) if has_token => permit,
            _ => {
                session.refuse_as_busy();
                continue;
            }
        };
        let limits = limits.clone();
        let guests = guests.clone();
        let replicator = replicator.clone();
        in_flight.spawn(async move {
            handle_session(session, &limits, &guests, &replicator).await;
            drop(permit);
        });
    }
}

async fn handle_session(
    Session { from, mut send, mut recv }: Session,
    limits: &GuestRpcLimits,
    guests: &Guests,
    replicator: &InventoryReplicator,
) -> Option<()> {
    let read = read_frame(&mut recv, StreamKind::Guests.frame_bytes_max());
    let bytes = timeout(TRANSFER_TIMEOUT, read).await.ok()?.ok()??;
    limits.with_bucket(|bucket| bucket.take_with_debt(bytes.len() / BYTES_PER_TOKEN));
    let response = match GuestRpcRequest::decode(&bytes) {
        Ok(GuestRpcRequest::Look { digest, sample, waits: is_long_poll }) => tokio::select! {
            response = poll_inventory(guests.local_guests.clone(), digest, sample, is_long_poll) => response,
            _ = send.stopped() => return None,
        },
        Ok(GuestRpcRequest::Detail(guest)) => {
            GuestRpcResponse::Detail(guests.history.guest_detail(&guest))
        }
        Ok(GuestRpcRequest::Keep { inventory, age_ms }) => {
            GuestRpcResponse::Keeps(replicator.store_inventory(from, *inventory, age_ms))
        }
        Ok(GuestRpcRequest::Renew { node, digest }) => {
            GuestRpcResponse::Keeps(replicator.renew_inventory(from, node, digest))
        }
        Ok(GuestRpcRequest::Recall(node)) => {
            GuestRpcResponse::Recalled(replicator.stored_inventory(node))
        }
        Ok(GuestRpcRequest::CatchUp { changes, nodes }) => {
            GuestRpcResponse::CaughtUp(guests.answer_catch_up(changes, &nodes).await)
        }
        Err(DecodeError::Unknown(_)) => {
            return send.reset(StreamCode::Unknown.number().into()).ok();
        }
        Err(_) => return None,
    };
    let response = response.encode();
    limits.with_bucket(|bucket| bucket.take_with_debt(response.len() / BYTES_PER_TOKEN));
    let write = write_response(&mut send, StreamKind::Guests, &response);
    timeout(TRANSFER_TIMEOUT, write).await.ok()?.ok()
}

/// Returns what has changed since the `digest` and the load `sample` that the peer has.
async fn poll_inventory(
    mut local_guests: watch::Receiver<LocalGuests>,
    digest: Option<u64>,
    sample: u64,
    is_long_poll: bool,
) -> GuestRpcResponse {
    let initial = LocalGuests::wait_ready(&local_guests).await.shown();
    if is_long_poll {
        let change = local_guests.wait_for(|local| {
            Some(local.shown().summary.digest) != digest || local.sample != sample
        });
        let _ = timeout(LONG_POLL_TIMEOUT, change).await;
    }
    let current = local_guests.borrow().shown();
    // A delta needs the inventory that the peer has: that at the poll's start, or its predecessor.
    let mut bases = [(initial.summary.digest, initial.inventory)].into_iter().chain(initial.before);
    let update = if Some(current.summary.digest) == digest {
        Update::Same
    } else if let Some((_, base)) = bases.find(|(base_digest, _)| Some(*base_digest) == digest) {
        Update::Delta(current.inventory.delta_since(&base))
    } else {
        Update::Whole((*current.inventory).clone())
    };
    let loads = (current.sample != sample).then(|| current.loads.to_vec());
    GuestRpcResponse::Seen { digest: current.summary.digest, update, sample: current.sample, loads }
}
