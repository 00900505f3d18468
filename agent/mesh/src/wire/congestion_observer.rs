//! A congestion controller wrapper that observes whether full-size packets are acknowledged.
//!
//! quinn reports the size of acknowledged packets only to the congestion controller, so this module
//! wraps CUBIC (RFC 9438) and records the callbacks. The only change in behaviour is a minimum
//! window, which is larger while only small data is being sent and while a joiner receives its snapshot.

use std::any::Any;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use peerage_cluster::black_hole::LARGE_BYTES;
use quinn::Connection;
use quinn::congestion::{Controller, ControllerFactory, ControllerMetrics, Cubic, CubicConfig};
use quinn_proto::RttEstimator;

use crate::preauth::PreauthGuard;

/// Minimum congestion window, in bytes: that of a new connection (RFC 9002, section 7.2). The window
/// of a mostly idle connection shrinks with each loss and never grows, so at QUIC's minimum of two
/// packets a push would wait for the acknowledgement of the one before.
const WINDOW_MIN: u64 = 12_000;

/// Minimum congestion window during an MTU black hole, in bytes. Lost large packets count as in
/// flight until a long timer expires, so without a minimum they would block small data.
const SMALL_WINDOW: u64 = 32 * 1024;

/// Minimum congestion window for a joiner's snapshot, in bytes. The pacer spreads it over one round
/// trip.
const SNAPSHOT_WINDOW: u64 = 256 * 1024;

/// Skips the first rounds of slow start, for a joiner that has proved its invitation. The snapshot of
/// nine members exceeds QUIC's initial window of 12 kB, and each doubling costs a round trip. The
/// first lost packet restores CUBIC's window.
pub fn widen_window_for_snapshot(connection: &Connection) {
    if let Some(observer) = AckObserver::for_connection(connection) {
        observer.has_snapshot_window.store(true, Ordering::Relaxed);
    }
}

#[derive(Debug, Default)]
pub(crate) struct ObservedCubicFactory {
    cubic: Arc<CubicConfig>,
    /// Keeps the connection counted as unauthenticated. QUIC drops this factory together with the
    /// connection, which releases the count.
    _preauth_guard: Option<Arc<PreauthGuard>>,
}

impl ObservedCubicFactory {
    /// Creates a factory for one inbound connection. It holds `guard` for as long as QUIC keeps the
    /// connection.
    pub(crate) fn with_guard(guard: Arc<PreauthGuard>) -> Self {
        Self { _preauth_guard: Some(guard), ..Self::default() }
    }
}

impl ControllerFactory for ObservedCubicFactory {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        let cubic = Cubic::new(self.cubic.clone(), now, current_mtu);
        Box::new(ObservedCubic { cubic, observer: Arc::default() })
    }
}

/// The acknowledgement state of a path's full-size packets.
#[derive(Debug, Default)]
pub(crate) struct AckObserver {
    /// When the oldest full-size packet that still awaits an ACK was sent. Any full-size ACK resets
    /// it.
    unacked_since: Mutex<Option<Instant>>,
    acked_full_packets: AtomicU64,
    /// Whether a packet was lost during the current wait for a full-size ACK.
    has_lost_packet: AtomicBool,
    /// Whether large data has been cancelled, so that only small data is being sent.
    small_only: AtomicBool,
    /// Whether [`SNAPSHOT_WINDOW`] applies.
    has_snapshot_window: AtomicBool,
}

impl AckObserver {
    /// Returns the observer of the connection's current path.
    pub(crate) fn for_connection(connection: &Connection) -> Option<Arc<Self>> {
        let controller = connection.congestion_state().into_any().downcast::<ObservedCubic>();
        controller.ok().map(|controller| controller.observer)
    }

    /// Returns when the current wait for a full-size packet's ACK began, or `None` if no such
    /// packet is outstanding.
    pub(crate) fn unacked_since(&self) -> Option<Instant> {
        *self.lock()
    }

    /// Returns the number of acknowledged full packets.
    pub(crate) fn acked_count(&self) -> u64 {
        self.acked_full_packets.load(Ordering::Relaxed)
    }

    /// Forgets the outstanding full-size packets. Call it when no ACK is expected for them: after
    /// their streams were reset, or after the handshake.
    pub(crate) fn clear_unacked(&self) {
        *self.lock() = None;
    }

    /// Sets whether only small data is being sent. If so, the congestion window has a minimum size,
    /// so that small data is not blocked by lost large packets.
    pub(crate) fn set_small_only(&self, small_only: bool) {
        self.small_only.store(small_only, Ordering::Relaxed);
    }

    fn on_sent(&self, now: Instant, bytes: u64) {
        if bytes >= LARGE_BYTES {
            self.lock().get_or_insert_with(|| {
                self.has_lost_packet.store(false, Ordering::Relaxed);
                now
            });
        }
    }

    fn on_lost(&self) {
        self.has_lost_packet.store(true, Ordering::Relaxed);
        self.has_snapshot_window.store(false, Ordering::Relaxed);
    }

    /// Returns the lower bound of the congestion window, in bytes.
    fn window_min(&self) -> u64 {
        if self.has_snapshot_window.load(Ordering::Relaxed) {
            SNAPSHOT_WINDOW
        } else if self.small_only.load(Ordering::Relaxed) {
            SMALL_WINDOW
        } else {
            WINDOW_MIN
        }
    }

    /// Handles the end of a batch of ACKs. quinn reports one size for a whole GSO batch, so several
    /// small packets can look like a large one. If nothing is in flight and nothing was lost, no
    /// full packet is outstanding.
    fn on_end_acks(&self, in_flight: u64) {
        if in_flight == 0 && !self.has_lost_packet.load(Ordering::Relaxed) {
            self.clear_unacked();
        }
    }

    fn on_ack(&self, bytes: u64) {
        if bytes >= LARGE_BYTES {
            self.acked_full_packets.fetch_add(1, Ordering::Relaxed);
            *self.lock() = None;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Instant>> {
        self.unacked_since.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct ObservedCubic {
    cubic: Cubic,
    observer: Arc<AckObserver>,
}

impl Controller for ObservedCubic {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.observer.on_sent(now, bytes);
        self.cubic.on_sent(now, bytes, last_packet_number);
    }

    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        app_limited: bool,
        rtt: &RttEstimator,
    ) {
        self.observer.on_ack(bytes);
        self.cubic.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_end_acks(
        &mut self,
        now: Instant,
        in_flight: u64,
        app_limited: bool,
        largest_packet_num_acked: Option<u64>,
    ) {
        self.observer.on_end_acks(in_flight);
        self.cubic.on_end_acks(now, in_flight, app_limited, largest_packet_num_acked);
    }

    fn on_congestion_event(
        &mut self,
        now: Instant,
        sent: Instant,
        is_persistent_congestion: bool,
        lost_bytes: u64,
    ) {
        self.observer.on_lost();
        self.cubic.on_congestion_event(now, sent, is_persistent_congestion, lost_bytes);
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.cubic.on_mtu_update(new_mtu);
    }

    fn window(&self) -> u64 {
        self.cubic.window().max(self.observer.window_min())
    }

    fn metrics(&self) -> ControllerMetrics {
        self.cubic.metrics()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self { cubic: self.cubic.clone(), observer: self.observer.clone() })
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn unacked_timer_runs_from_full_packet_to_its_ack() {
        let observer = AckObserver::default();
        let start = Instant::now();
        observer.on_sent(start, LARGE_BYTES - 1);
        assert_eq!(observer.unacked_since(), None);
        for after in [1, 2] {
            observer.on_sent(start + Duration::from_secs(after), LARGE_BYTES);
        }
        observer.on_ack(LARGE_BYTES - 1);
        assert_eq!(observer.unacked_since(), Some(start + Duration::from_secs(1)));
        observer.on_ack(LARGE_BYTES);
        assert_eq!((observer.unacked_since(), observer.acked_count()), (None, 1));
    }

    #[test]
    fn lost_packet_ends_the_snapshot_window() {
        let observer = AckObserver { has_snapshot_window: true.into(), ..AckObserver::default() };
        assert_eq!(observer.window_min(), SNAPSHOT_WINDOW);
        observer.on_lost();
        assert_eq!(observer.window_min(), WINDOW_MIN);
    }

    /// Two 1,000-byte datagrams in one batch must not count as a full packet that never arrives.
    #[test]
    fn batch_of_small_packets_is_not_an_unacked_full_packet() {
        let observer = AckObserver::default();
        let start = Instant::now();
        observer.on_sent(start, 2_000);
        observer.on_ack(1_000);
        observer.on_end_acks(1_000);
        assert_eq!(observer.unacked_since(), Some(start));
        observer.on_ack(1_000);
        observer.on_end_acks(0);
        assert_eq!((observer.unacked_since(), observer.acked_count()), (None, 0));

        // A lost packet is no longer in flight, but has not arrived either.
        observer.on_sent(start, 2_000);
        observer.on_lost();
        observer.on_end_acks(0);
        assert_eq!(observer.unacked_since(), Some(start));
    }
}
