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

use peerage_cluster::wire::Detour;
use peerage_types::allowance::{Allowance, Bucket};
use peerage_types::id::NodeId;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::Pool;
use crate::paths::detour::Packet;
use crate::peer::router::Message;

/// Capacity of the queue of incoming relay messages.
pub(crate) const INBOX_MAX: usize = 512;

/// Rate limit for relayed packets per sender.
const CARRIED: Allowance = Allowance { per_second: 2000.0, burst: 500.0 };

/// Interval for dropping token buckets that are full again.
const FORGET_EVERY: Duration = Duration::from_secs(60);

/// Sends QUIC's outgoing relay packets to their relays, until the mesh ends.
pub(crate) async fn send_packets(pool: Weak<Pool>, mut packets: mpsc::Receiver<Packet>) {
    while let Some(Packet { detour, bytes }) = packets.recv().await {
        let Some(pool) = pool.upgrade() else { return };
        let (peer, through) = (detour.peer, detour.through);
        match pool.peer(through).filter(|between| between.path().is_direct()) {
            Some(between) => {
                between.send_detour(Detour::Carry { to: peer, packet: &bytes }.encode());
                pool.expect_answer(&between);
            }
            None => pool.refused_detour(peer, through),
        }
    }
}

/// Handles incoming relay messages until the mesh ends.
pub(crate) async fn relay(pool: Weak<Pool>, mut messages: mpsc::Receiver<Message>) {
    let mut allowances = Allowances::new(Instant::now());
    while let Some(Message { from, bytes }) = messages.recv().await {
        let Some(pool) = pool.upgrade() else { return };
        match Detour::decode(&bytes) {
            Ok(Detour::Carry { to, packet }) => {
                if allowances.spend(from, Instant::now()) {
                    carry(&pool, from, to, packet);
                } else {
                    pool.counters.carried_dropped.add(1);
                }
            }
            Ok(Detour::Carried { from: peer, packet }) => {
                // Accept only known members and paths, so that forged ids cannot fill the relay
                // table.
                let known = pool.detours.knows(peer, from) || pool.addresses.of(peer).is_known();
                if known && peer != pool.own {
                    let packet = bytes.slice_ref(packet);
                    if !pool.detours.inject(peer, from, packet) {
                        pool.counters.carried_dropped.add(1);
                    }
                }
            }
            Ok(Detour::Cannot { to }) => pool.refused_detour(to, from),
            Err(error) => {
                tracing::debug!(peer = %from.short(), %error, "invalid relay message");
            }
        }
    }
}

/// Forwards a packet between two directly connected peers, or replies that it cannot.
fn carry(pool: &Arc<Pool>, from: NodeId, to: NodeId, packet: &[u8]) {
    let Some(asker) = pool.peer(from).filter(|asker| asker.path().is_direct()) else { return };
    if let Some(target) = pool.peer(to).filter(|target| target.may_carry()) {
        if target.send_detour(Detour::Carried { from, packet }.encode()) {
            pool.counters.carried.add(1);
            pool.expect_answer(&target);
        }
        return;
    }
    asker.send_detour(Detour::Cannot { to }.encode());
    // Dial the target so that the next attempt may succeed. If it is unreachable from here too,
    // this costs one dial per backoff period.
    if pool.addresses.of(to).is_known() {
        pool.seek_to_carry(to);
    }
}

/// Per-peer token buckets for relayed packets.
struct Allowances {
    start: Instant,
    /// At most one bucket per peer. Full buckets are pruned.
    left: HashMap<NodeId, Bucket>,
    forgotten: Option<Instant>,
}

impl Allowances {
    fn new(start: Instant) -> Self {
        Self { start, left: HashMap::new(), forgotten: None }
    }

    fn spend(&mut self, peer: NodeId, now: Instant) -> bool {
        let time = now.saturating_duration_since(self.start);
        if self.forgotten.is_none_or(|then| now > then + FORGET_EVERY) {
            self.left.retain(|_, bucket| {
                bucket.refill(CARRIED, time);
                bucket.share(CARRIED) < 1.0
            });
            self.forgotten = Some(now);
        }
        let bucket = self.left.entry(peer).or_insert(Bucket::full(CARRIED, time));
        bucket.refill(CARRIED, time);
        bucket.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_carried_for_one_is_bounded_and_does_not_cost_another() {
        let start = Instant::now();
        let mut allowances = Allowances::new(start);
        let (a, b) = (NodeId([1; 32]), NodeId([2; 32]));
        let burst = (0..10_000).filter(|_| allowances.spend(a, start)).count();
        assert_eq!(burst, CARRIED.burst as usize);
        assert!(allowances.spend(b, start));
        let second = start + Duration::from_millis(100);
        let more = (0..10_000).filter(|_| allowances.spend(a, second)).count();
        assert_eq!(more, (CARRIED.per_second / 10.0) as usize);
        // The bucket of an idle peer is pruned.
        assert!(allowances.spend(b, start + FORGET_EVERY * 2));
        assert_eq!(allowances.left.len(), 1);
    }
}
