//! MTU black-hole detection: finds out whether large packets reach a responsive peer.
//!
//! A path may deliver small packets and drop all large ones, for example because of a tunnel or a
//! misconfigured MTU. QUIC cannot shrink its full-size packets below 1,200 bytes (RFC 9000, section
//! 14). On such a path probes and ACKs pass, while data that fills a packet is retransmitted
//! forever. Worse, QUIC coalesces small data into the same packets, so eventually no data arrives
//! although both peers are healthy.
//!
//! [`BlackHoleDetector`] detects that large data has stalled. All large transfers are then cancelled, and
//! [`BlackHoleProbes`] schedules probes, each a small message on its own followed by a large one. If for
//! long enough the small one always arrives and the large one never does, size is the cause. A path
//! that is slow, lossy or temporarily down delivers a large message sooner or later, and large
//! transfers then resume immediately.

use std::time::Duration;

use peerage_types::backoff::Backoff;

/// UDP size in bytes from which a packet counts as large. QUIC's smallest full-size packet is 1,200
/// bytes, and implementations leave a few of them unused.
pub const LARGE_BYTES: u64 = 1184;

/// How long the peer counts as active after a packet from it arrives.
const PEER_ACTIVE_FOR: Duration = Duration::from_millis(400);

/// Number of consecutive probes in which the small message arrives but the large one does not,
/// before an MTU black hole is reported. At least [`TIME_MIN`] must have passed as well.
const FAILURES_MIN: u32 = 3;
const TIME_MIN: Duration = Duration::from_secs(5);

/// Initial delay between probes. It grows up to [`PROBE_DELAY_MAX`].
const PROBE_DELAY: Duration = Duration::from_secs(2);
const PROBE_DELAY_MAX: Duration = Duration::from_secs(10);
const PROBE_BACKOFF: Backoff = Backoff::new(PROBE_DELAY, PROBE_DELAY_MAX);

/// Number of probes at the initial delay before the backoff grows.
const QUICK_PROBES: u32 = 4;

/// A period in which large packets are in flight and none has been acknowledged. All times in this
/// module are monotonic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnackedPeriod {
    /// When the period began.
    pub since: Duration,
}

/// Observes successive [`UnackedPeriod`]s and detects one that has stalled.
#[derive(Debug, Default)]
pub struct BlackHoleDetector {
    unacked: Option<UnackedPeriod>,
    /// The time of the last [`BlackHoleDetector::poll_stalled`] call.
    last_poll: Duration,
    received: u64,
    /// When a new packet from the peer was last seen.
    received_at: Option<Duration>,
    /// How long the peer has been sending packets while the current large data has gone
    /// unacknowledged.
    active_time: Duration,
}

impl BlackHoleDetector {
    /// Returns whether large data has stalled: no large packet was acknowledged for longer than the
    /// timeout while the peer was active. Takes the total number of packets received from the peer.
    /// Time without any packet does not count, because then the whole path is down.
    pub fn poll_stalled(
        &mut self,
        now: Duration,
        unacked: Option<UnackedPeriod>,
        received: u64,
        timeout: Duration,
    ) -> bool {
        let Some(current) = unacked else {
            *self = Self::default();
            return false;
        };
        if self.unacked != unacked {
            // A new unacknowledged period has begun. The peer acknowledged the previous data, so
            // count it as active up to now.
            let active_time = now.saturating_sub(current.since).min(PEER_ACTIVE_FOR);
            *self = Self { unacked, last_poll: now, received, received_at: Some(now), active_time };
            return active_time > timeout;
        }
        let step = now.saturating_sub(self.last_poll);
        if received != self.received {
            self.received_at = Some(now);
        }
        (self.last_poll, self.received) = (now, received);
        if self.received_at.is_some_and(|at| now.saturating_sub(at) <= PEER_ACTIVE_FOR) {
            self.active_time += step.min(PEER_ACTIVE_FOR);
        }
        self.active_time > timeout
    }
}

/// Probe state for a peer to which large transfers are suspended after a stall.
#[derive(Debug)]
pub struct BlackHoleProbes {
    since: Duration,
    count: u32,
    failures: u32,
    reported: bool,
}

impl BlackHoleProbes {
    /// Starts probing. No large packet has arrived since `since`.
    pub fn new(since: Duration) -> Self {
        Self { since, count: 0, failures: 0, reported: false }
    }

    /// Records a probe whose large message was lost; `small_arrived` is whether the preceding small
    /// one arrived. Returns `true` once, when the black hole should be reported.
    pub fn record_failure(&mut self, now: Duration, small_arrived: bool) -> bool {
        self.count = self.count.saturating_add(1);
        // If the small message did not arrive either, the size is not the cause.
        self.failures = if small_arrived { self.failures.saturating_add(1) } else { 0 };
        let lasted = now.saturating_sub(self.since);
        let should_report = !self.reported && self.failures >= FAILURES_MIN && lasted >= TIME_MIN;
        self.reported |= should_report;
        should_report
    }

    /// Returns whether no probe has failed yet.
    pub fn is_first(&self) -> bool {
        self.count == 0
    }

    /// Returns the delay before the next probe.
    pub fn wait(&self) -> Duration {
        PROBE_BACKOFF.wait(self.count.saturating_sub(QUICK_PROBES))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const STEP: Duration = Duration::from_millis(100);
    const TIMEOUT: Duration = Duration::from_millis(600);

    fn from_ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// Returns the time in milliseconds at which the detector reports a stall. The closures map a
    /// time to the start of the unacknowledged period and to the number of packets received.
    fn stall_time(
        until: u64,
        waits: impl Fn(u64) -> Option<u64>,
        received: impl Fn(u64) -> u64,
    ) -> Option<u64> {
        let mut detector = BlackHoleDetector::default();
        (0..until).step_by(100).find(|at| {
            let wait = waits(*at).map(|since| UnackedPeriod { since: from_ms(since) });
            detector.poll_stalled(from_ms(*at), wait, received(*at), TIMEOUT)
        })
    }

    #[test]
    fn unacked_data_to_active_peer_stalls() {
        let at = stall_time(60_000, |_| Some(0), |at| at / 700).expect("it does");
        assert!((600..1_200).contains(&at), "{at}");
    }

    #[test]
    fn slow_link_does_not_stall() {
        // 10 kB/s: a packet of 1,200 bytes is confirmed every 120 ms, and then the next one waits.
        assert_eq!(stall_time(60_000, |at| Some(at / 120 * 120), |at| at / 120), None);
        // Nor does a link of 2.4 kB/s stall, where a packet is acknowledged every 500 ms.
        assert_eq!(stall_time(60_000, |at| Some(at / 500 * 500), |at| at / 500), None);
    }

    #[test]
    fn silent_path_is_not_a_black_hole() {
        assert_eq!(stall_time(60_000, |_| Some(0), |_| 7), None);
        // After half a minute of silence, the large packets are acknowledged soon after the peer is
        // active again.
        let waits = |at| (at < 30_200).then_some(0);
        assert_eq!(stall_time(60_000, waits, |at| at.saturating_sub(30_000) / 100), None);
    }

    #[test]
    fn black_hole_is_reported_once_after_threshold() {
        let mut probes = BlackHoleProbes::new(from_ms(0));
        assert!(!probes.record_failure(from_ms(1_000), true));
        assert!(!probes.record_failure(from_ms(2_000), true));
        assert!(!probes.record_failure(from_ms(3_000), true), "too soon");
        assert!(probes.record_failure(from_ms(5_000), true));
        assert!(!probes.record_failure(from_ms(9_000), true), "once");
    }

    #[test]
    fn lost_small_probes_prevent_a_report() {
        let mut probes = BlackHoleProbes::new(from_ms(0));
        for at in 1..100 {
            assert!(!probes.record_failure(from_ms(at * 1_000), false));
            assert!(!probes.record_failure(from_ms(at * 1_000 + 500), at % 3 == 0));
        }
    }

    #[test]
    fn probe_backoff_is_bounded() {
        let mut probes = BlackHoleProbes::new(from_ms(0));
        for _ in 0..QUICK_PROBES {
            assert_eq!(probes.wait(), PROBE_DELAY);
            probes.record_failure(from_ms(0), true);
        }
        for _ in 0..1000 {
            probes.record_failure(from_ms(0), true);
        }
        assert_eq!(probes.wait(), PROBE_DELAY_MAX);
    }

    proptest! {
        /// On a link with random loss and a large packet every 100 ms, a stall is reported only
        /// after enough consecutive losses to fill the timeout.
        #[test]
        fn lossy_link_stalls_only_after_consecutive_losses(seed in any::<u64>()) {
            let mut state = seed | 1;
            let mut lost = || {
                state ^= state << 13;
                state ^= state >> 7;
                state ^= state << 17;
                state % 100 < 25
            };
            let mut detector = BlackHoleDetector::default();
            let mut since = 0;
            let mut received = 0;
            let mut run = 0;
            for at in (0..300_000).step_by(100) {
                if lost() { run += 1 } else { (since, run) = (at, 0) }
                received += u64::from(!lost());
                let wait = Some(UnackedPeriod { since: from_ms(since) });
                let is_stalled = detector.poll_stalled(from_ms(at), wait, received, TIMEOUT);
                prop_assert!(!is_stalled || run as u128 >= TIMEOUT.as_millis() / STEP.as_millis());
            }
        }

        /// No probe sequence causes a report before [`TIME_MIN`], or with fewer than
        /// [`FAILURES_MIN`] consecutive failures.
        #[test]
        fn black_hole_is_never_reported_early(probes in prop::collection::vec((0u64..4_000, any::<bool>()), 0..50)) {
            let mut rule = BlackHoleProbes::new(from_ms(0));
            let mut now = 0;
            let mut in_a_row = 0;
            for (after, small) in probes {
                now += after;
                in_a_row = if small { in_a_row + 1 } else { 0 };
                if rule.record_failure(from_ms(now), small) {
                    prop_assert!(in_a_row >= FAILURES_MIN && from_ms(now) >= TIME_MIN);
                }
            }
        }
    }
}
