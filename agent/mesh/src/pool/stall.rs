//! MTU black-hole detection and recovery. The policy is in `peerage_cluster::bulk`.
//!
//! When large data stalls, this node resets all in-flight streams, holds back large data and sends
//! small messages one at a time. The peer is therefore not declared dead, and still gets receipts
//! and small changes. Periodic probes detect when large packets get through again. A sync session
//! then repairs the gaps, as after a lost connection.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerage_cluster::bulk::{Trials, Wait, Watch};
use peerage_cluster::wire::StreamKind;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout};

use super::Pool;
use crate::peer::Peer;
use crate::peer::bulk::{SMALL_BYTES_MAX, take_back};
use crate::peer::report::Event;
use crate::wire::frames::kind_byte;
use crate::wire::gauge::Gauge;

/// Interval for checking whether in-flight large data has stalled.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Size of a large probe: several full packets at any MTU.
const LARGE_TRIAL_BYTES: usize = 4 * 1024;

impl Peer {
    /// Sends `bytes` of padding. Returns whether it was acknowledged in time. For a large probe,
    /// one acknowledged full packet is enough.
    async fn try_out(&self, bytes: usize, patience: Duration) -> bool {
        let Some(gauge) = Gauge::of(&self.connection) else { return true };
        let confirmed = gauge.confirmed();
        let Ok(Ok(mut stream)) = timeout(patience, self.connection.open_uni()).await else {
            return false;
        };
        let arrived = async {
            let filling = Bytes::from(vec![0; bytes]);
            stream.write_all_chunks(&mut [kind_byte(StreamKind::Trial), filling]).await.is_ok()
                && stream.finish().is_ok()
                && stream.stopped().await.is_ok()
        };
        // A peer that does not know this stream kind stops the stream, which also proves delivery.
        let arrived = timeout(patience, arrived).await.unwrap_or(false);
        if !arrived {
            take_back(&mut stream);
        }
        arrived || (bytes > SMALL_BYTES_MAX && gauge.confirmed() > confirmed)
    }

    fn packets_heard(&self) -> u64 {
        self.connection.stats().udp_rx.datagrams
    }
}

impl Pool {
    /// Starts a black-hole monitor if large data is in flight to the peer and none is running.
    pub(crate) fn look_at_bulk(self: &Arc<Self>, peer: &Arc<Peer>) {
        let waits = Gauge::of(&peer.connection).is_some_and(|gauge| gauge.waits_since().is_some());
        if waits && peer.bulk.begin_look() {
            tokio::spawn(look_after(self.clone(), peer.clone()));
        }
    }

    /// Returns how long large data may stay unacknowledged. This equals the path's ACK timeout,
    /// because the failure detector declares a peer dead after little more than twice that time.
    fn bulk_patience(&self, peer: &Peer) -> Duration {
        self.patience_with(peer.connection.rtt())
    }
}

async fn look_after(pool: Arc<Pool>, peer: Arc<Peer>) {
    if let Some(since) = stands_still(&pool, &peer).await {
        hold_back(&pool, &peer, since).await;
    }
    peer.bulk.end_look();
}

/// Waits until the in-flight large data is acknowledged or stalls. Returns when the stall began, or
/// `None` if the data arrived or the connection closed.
async fn stands_still(pool: &Pool, peer: &Peer) -> Option<Instant> {
    let waits_since = || Some(Instant::from_std(Gauge::of(&peer.connection)?.waits_since()?));
    let (mut watch, start) = (Watch::default(), waits_since()?);
    loop {
        let since = waits_since()?;
        let wait = Wait { since: since.saturating_duration_since(start) };
        let (now, heard) = (start.elapsed(), peer.packets_heard());
        if watch.look(now, Some(wait), heard, pool.bulk_patience(peer)) {
            return Some(since);
        }
        tokio::select! {
            () = sleep(LOOK_EVERY) => {}
            _ = peer.connection.closed() => return None,
        }
    }
}

/// Holds back large data until a large probe succeeds or the connection closes.
async fn hold_back(pool: &Arc<Pool>, peer: &Arc<Peer>, since: Instant) {
    let bulk = &peer.bulk;
    let small_only = |small_only| {
        if let Some(gauge) = Gauge::of(&peer.connection) {
            gauge.send_small_only(small_only);
            gauge.forget();
        }
    };
    bulk.allow(pool.bulk_patience(peer) * 2);
    bulk.hold();
    // Let the streams reset first. Otherwise more large packets would fill the window meant for
    // small ones.
    yield_now().await;
    small_only(true);
    pool.counters.stalls.add(1);
    tracing::debug!(peer = %peer.id.short(), path = %peer.path(), "nothing large gets through");
    let mut trials = Trials::new(Duration::ZERO);
    let mut closed = pin!(peer.connection.closed());
    loop {
        let patience = pool.bulk_patience(peer);
        bulk.allow(patience * 2);
        let (mut small, mut large) = (false, false);
        let trial = async {
            let _turn = bulk.turn().await;
            small = peer.try_out(1, patience * 2).await;
            large = small && peer.try_out(LARGE_TRIAL_BYTES, patience).await;
        };
        tokio::select! {
            () = trial => {}
            _ = &mut closed => return,
        }
        small_only(!large);
        if large {
            break;
        }
        if trials.failed(since.elapsed(), small) {
            bulk.tell(since);
            // There may be no subscribers.
            let _ = pool.events.send(Event::Stalled { peer: peer.id });
            pool.tend(peer.id);
        }
        tokio::select! {
            () = sleep(trials.wait()) => {}
            _ = &mut closed => return,
        }
    }
    if trials.is_first() {
        // The first probe succeeded, so this was a false alarm.
        pool.patience().widen();
    }
    tracing::debug!(peer = %peer.id.short(), "what is large gets through again");
    bulk.release();
    let _ = pool.events.send(Event::Released { peer: peer.id });
}
