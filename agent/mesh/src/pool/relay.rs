//! Sends this node's packets through relays, and relays packets for other nodes.
//!
//! A node relays only between two directly connected peers (one hop), with a rate limit per sender
//! and at a lower priority than its own messages. A full queue or a slow peer causes packet loss,
//! to which the end-to-end QUIC connection adapts.
//!
//! The tasks hold weak references to the pool, so that the mesh and its socket are freed when the
//! last handle is dropped.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use peerage_cluster::wire::RelayMessage;
use peerage_types::id::NodeId;
use peerage_types::token_bucket::{RateLimit, TokenBucket};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::Pool;
use crate::paths::relay::OutboundRelayPacket;
use crate::peer::router::Message;

/// Capacity of the queue of incoming relay messages.
pub(crate) const INBOX_MAX: usize = 512;

/// Rate limit for relayed packets per sender.
const RELAY_RATE_LIMIT: RateLimit = RateLimit { per_second: 2000.0, burst: 500.0 };

/// Interval for removing the token buckets of idle peers.
const PRUNE_INTERVAL: Duration = Duration::from_secs(60);

/// Sends QUIC's outgoing relay packets to their relays, until the mesh ends.
pub(crate) async fn send_packets_to_relays(
    pool: Weak<Pool>,
    mut packets: mpsc::Receiver<OutboundRelayPacket>,
) {
    while let Some(OutboundRelayPacket { relay_path, bytes }) = packets.recv().await {
        let Some(pool) = pool.upgrade() else { return };
        let peer = relay_path.peer;
        let through = relay_path.through;
        match pool.peer(through).filter(|relay_peer| relay_peer.path().is_direct()) {
            Some(relay_peer) => {
                relay_peer
                    .send_relay_message(RelayMessage::Carry { to: peer, packet: &bytes }.encode());
                pool.expect_ack(&relay_peer);
            }
            None => pool.on_relay_refused(peer, through),
        }
    }
}

/// Handles incoming relay messages until the mesh ends.
pub(crate) async fn handle_relay_messages(pool: Weak<Pool>, mut messages: mpsc::Receiver<Message>) {
    let mut limiter = RelayRateLimiter::new(Instant::now());
    while let Some(Message { from, bytes }) = messages.recv().await {
        let Some(pool) = pool.upgrade() else { return };
        match RelayMessage::decode(&bytes) {
            Ok(RelayMessage::Carry { to, packet }) => {
                if limiter.try_take_token(from, Instant::now()) {
                    forward_packet(&pool, from, to, packet);
                } else {
                    pool.counters.carried_dropped.add(1);
                }
            }
            Ok(RelayMessage::Carried { from: origin, packet }) => {
                let relay = from;
                // The original sender must be a known member or already have a relay path.
                // Otherwise forged sender ids could fill the relay table.
                let is_known =
                    pool.relays.contains(origin, relay) || pool.addresses.of(origin).is_known();
                if is_known && origin != pool.own_id {
                    let packet = bytes.slice_ref(packet);
                    if !pool.relays.inject_packet(origin, relay, packet) {
                        pool.counters.carried_dropped.add(1);
                    }
                }
            }
            Ok(RelayMessage::Cannot { to }) => pool.on_relay_refused(to, from),
            Err(error) => {
                tracing::debug!(peer = %from.short(), %error, "invalid relay message");
            }
        }
    }
}

/// Forwards a packet between two directly connected peers, or replies that it cannot.
fn forward_packet(pool: &Arc<Pool>, from: NodeId, to: NodeId, packet: &[u8]) {
    let Some(sender) = pool.peer(from).filter(|sender| sender.path().is_direct()) else { return };
    if let Some(target) = pool.peer(to).filter(|target| target.can_relay()) {
        if target.send_relay_message(RelayMessage::Carried { from, packet }.encode()) {
            pool.counters.carried.add(1);
            pool.expect_ack(&target);
        }
        return;
    }
    sender.send_relay_message(RelayMessage::Cannot { to }.encode());
    // Dial the target so that the next attempt may succeed. If it is unreachable from here too,
    // this costs one dial per backoff period.
    if pool.addresses.of(to).is_known() {
        pool.dial_for_relaying(to);
    }
}

/// Per-peer token buckets for relayed packets.
struct RelayRateLimiter {
    start: Instant,
    /// The token bucket of each peer. A bucket that has refilled completely is removed.
    buckets: HashMap<NodeId, TokenBucket>,
    last_pruned: Option<Instant>,
}

impl RelayRateLimiter {
    fn new(start: Instant) -> Self {
        Self { start, buckets: HashMap::new(), last_pruned: None }
    }

    fn try_take_token(&mut self, peer: NodeId, now: Instant) -> bool {
        let elapsed = now.saturating_duration_since(self.start);
        if self.last_pruned.is_none_or(|then| now > then + PRUNE_INTERVAL) {
            self.buckets.retain(|_, bucket| {
                bucket.refill(RELAY_RATE_LIMIT, elapsed);
                bucket.fill_ratio(RELAY_RATE_LIMIT) < 1.0
            });
            self.last_pruned = Some(now);
        }
        let bucket =
            self.buckets.entry(peer).or_insert(TokenBucket::full(RELAY_RATE_LIMIT, elapsed));
        bucket.refill(RELAY_RATE_LIMIT, elapsed);
        bucket.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relay_rate_limit_is_per_peer() {
        let start = Instant::now();
        let mut limiter = RelayRateLimiter::new(start);
        let a = NodeId([1; 32]);
        let b = NodeId([2; 32]);
        let burst = (0..10_000).filter(|_| limiter.try_take_token(a, start)).count();
        assert_eq!(burst, RELAY_RATE_LIMIT.burst as usize);
        assert!(limiter.try_take_token(b, start));
        let second = start + Duration::from_millis(100);
        let more = (0..10_000).filter(|_| limiter.try_take_token(a, second)).count();
        assert_eq!(more, (RELAY_RATE_LIMIT.per_second / 10.0) as usize);
        // The bucket of an idle peer is pruned.
        assert!(limiter.try_take_token(b, start + PRUNE_INTERVAL * 2));
        assert_eq!(limiter.buckets.len(), 1);
    }
}
