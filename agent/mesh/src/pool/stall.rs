//! MTU black-hole detection and recovery. The policy is in `peerage_cluster::black_hole`.
//!
//! When large packets stop arriving, this node resets all in-flight streams, pauses large data and
//! sends small messages one at a time. The peer is therefore not declared dead, and still gets
//! write acknowledgements and small changes. Periodic probes detect when large packets get through
//! again. A sync session then repairs the gaps, as after a lost connection.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerage_base::task::spawn;
use peerage_cluster::black_hole::{BlackHoleDetector, BlackHoleProbes, UnackedPeriod};
use peerage_cluster::wire::StreamKind;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout};

use super::Pool;
use crate::peer::Peer;
use crate::peer::black_hole::{SMALL_BYTES_MAX, send_or_cancel};
use crate::peer::stats::Event;
use crate::wire::congestion_observer::AckObserver;

/// Interval for checking whether in-flight large data has stalled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Size of a small probe, which an MTU black hole lets through.
const SMALL_PROBE_BYTES: usize = 1;

/// Size of a large probe: several full packets at any MTU.
const LARGE_PROBE_BYTES: usize = 4 * 1024;

impl Peer {
    /// Sends `bytes` of padding. Returns whether it was acknowledged in time. For a large probe,
    /// one acknowledged full packet is enough.
    async fn send_padding_probe(&self, bytes: usize, time_limit: Duration) -> bool {
        // Without an observer no stall can be detected, so nothing is sent and the probe passes.
        let Some(observer) = AckObserver::for_connection(&self.connection) else { return true };
        let acked_before = observer.acked_count();
        let Ok(Ok(mut stream)) = timeout(time_limit, self.connection.open_uni()).await else {
            return false;
        };
        let padding = Bytes::from(vec![0; bytes]);
        // A peer that does not know this stream kind stops the stream, which also proves delivery.
        let is_acked = send_or_cancel(&mut stream, StreamKind::Trial, padding, time_limit).await;
        if is_acked {
            return true;
        }
        let is_large = bytes > SMALL_BYTES_MAX;
        is_large && observer.acked_count() > acked_before
    }

    fn large_data_unacked_since(&self) -> Option<Instant> {
        AckObserver::for_connection(&self.connection)?.unacked_since().map(Instant::from_std)
    }
}

impl Pool {
    /// Starts a black-hole monitor if large data is in flight to the peer and none is running.
    pub(crate) fn ensure_black_hole_monitor(self: &Arc<Self>, peer: &Arc<Peer>) {
        if peer.large_data_unacked_since().is_some() && peer.black_hole.try_start_monitor() {
            spawn(monitor_black_hole(self.clone(), peer.clone()));
        }
    }

    /// Returns how long large data can stay unacknowledged before an MTU black hole is assumed. It
    /// is as short as the ACK timeout, so that the fallback starts before the failure detector
    /// declares the peer dead at about twice that time.
    fn black_hole_timeout(&self, peer: &Peer) -> Duration {
        self.ack_timeout_for(peer.connection.rtt())
    }
}

async fn monitor_black_hole(pool: Arc<Pool>, peer: Arc<Peer>) {
    if let Some(stalled_at) = detect_stall(&pool, &peer).await {
        pause_large_data_until_recovered(&pool, &peer, stalled_at).await;
    }
    peer.black_hole.stop_monitor();
}

/// Waits until the in-flight large data is acknowledged or stalls. Returns when the stall began, or
/// `None` if the data arrived or the connection closed.
async fn detect_stall(pool: &Pool, peer: &Peer) -> Option<Instant> {
    let mut detector = BlackHoleDetector::default();
    // The detector takes its times as offsets from a common origin.
    let origin = peer.large_data_unacked_since()?;
    loop {
        let unacked_since = peer.large_data_unacked_since()?;
        let period = UnackedPeriod { since: unacked_since.saturating_duration_since(origin) };
        let elapsed = origin.elapsed();
        let packets_received = peer.connection.stats().udp_rx.datagrams;
        let time_limit = pool.black_hole_timeout(peer);
        if detector.poll_stalled(elapsed, Some(period), packets_received, time_limit) {
            return Some(unacked_since);
        }
        tokio::select! {
            () = sleep(POLL_INTERVAL) => {}
            _ = peer.connection.closed() => return None,
        }
    }
}

/// Pauses the sending of large data until a large probe succeeds or the connection closes.
async fn pause_large_data_until_recovered(pool: &Arc<Pool>, peer: &Arc<Peer>, stalled_at: Instant) {
    let black_hole = &peer.black_hole;
    black_hole.set_send_timeout(pool.black_hole_timeout(peer) * 2);
    black_hole.pause_large_data();
    // Yield so that the sending tasks reset their streams first. Otherwise more large packets would
    // fill the congestion window that the small ones need.
    yield_now().await;
    set_small_only_and_clear_unacked(peer, true);
    pool.counters.stalls.add(1);
    tracing::debug!(peer = %peer.id.short(), path = %peer.path(), "nothing large gets through");

    // A small probe that arrives while a large one is lost tells a black hole from a dead path.
    // `probes` takes its times as offsets from `stalled_at`, so the stall begins at zero.
    let mut probes = BlackHoleProbes::new(Duration::ZERO);
    let mut closed = pin!(peer.connection.closed());
    loop {
        let time_limit = pool.black_hole_timeout(peer);
        black_hole.set_send_timeout(time_limit * 2);
        let mut small_arrived = false;
        let mut large_arrived = false;
        let probe = async {
            let _send_guard = black_hole.lock_send().await;
            small_arrived = peer.send_padding_probe(SMALL_PROBE_BYTES, time_limit * 2).await;
            large_arrived =
                small_arrived && peer.send_padding_probe(LARGE_PROBE_BYTES, time_limit).await;
        };
        tokio::select! {
            () = probe => {}
            _ = &mut closed => return,
        }
        // Also needed if the mode stays the same: no ACK will come for a probe that was reset.
        set_small_only_and_clear_unacked(peer, !large_arrived);
        if large_arrived {
            break;
        }
        let should_report = probes.record_failure(stalled_at.elapsed(), small_arrived);
        if should_report {
            black_hole.mark_reported(stalled_at);
            pool.emit(Event::Stalled { peer: peer.id });
            pool.check_path(peer.id);
        }
        tokio::select! {
            () = sleep(probes.wait()) => {}
            _ = &mut closed => return,
        }
    }

    if probes.is_first() {
        // The first probe succeeded, so this was a false alarm.
        pool.lock_ack_timeout().widen();
    }
    tracing::debug!(peer = %peer.id.short(), "what is large gets through again");
    black_hole.resume_large_data();
    pool.emit(Event::Released { peer: peer.id });
}

/// Tells the congestion controller whether only small data is sent, and makes it forget the large
/// packets that still await an ACK.
fn set_small_only_and_clear_unacked(peer: &Peer, small_only: bool) {
    if let Some(observer) = AckObserver::for_connection(&peer.connection) {
        observer.set_small_only(small_only);
        observer.clear_unacked();
    }
}
