//! Redundant pushes on distant paths: a small frame is sent again on a stream of its own.
//!
//! QUIC resends a lost packet after more than a round trip, and the frames behind it wait too. The
//! copy costs one packet, and the receiver ignores changes that it already has.

use std::time::Duration;

use peerage_cluster::wire::StreamKind;
use peerage_types::token_bucket::{RateLimit, TokenBucket};

/// The delay of a copy, which keeps it out of the packet of its original.
pub(super) const COPY_DELAY: Duration = Duration::from_millis(2);

/// The shortest round trip at which frames are copied.
const RTT_MIN: Duration = Duration::from_millis(10);

/// The largest frame that is copied, in bytes.
const FRAME_BYTES_MAX: usize = StreamKind::PushCopy.frame_bytes_max();

/// Limits the copies, so that sustained writes do not double their traffic.
const RATE_LIMIT: RateLimit = RateLimit { per_second: 20.0, burst: 20.0 };

/// How long no frame is copied after one that was not, so that copies do not overtake it.
const PAUSE: Duration = Duration::from_secs(1);

/// Decides which frames of one connection are copied. All times count from its start.
#[derive(Debug)]
pub(super) struct PushCopies {
    bucket: TokenBucket,
    paused_until: Duration,
}

impl Default for PushCopies {
    fn default() -> Self {
        Self { bucket: TokenBucket::full(RATE_LIMIT, Duration::ZERO), paused_until: Duration::ZERO }
    }
}

impl PushCopies {
    /// Records that a frame was queued, and returns whether to copy it.
    pub(super) fn should_copy(&mut self, bytes: usize, min_rtt: Duration, now: Duration) -> bool {
        if min_rtt < RTT_MIN {
            return false;
        }
        self.bucket.refill(RATE_LIMIT, now);
        if bytes > FRAME_BYTES_MAX || !self.bucket.take() {
            self.paused_until = now + PAUSE;
        }
        now >= self.paused_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_small_frames_on_a_distant_path_are_copied() {
        let mut copies = PushCopies::default();
        assert!(!copies.should_copy(100, RTT_MIN / 2, Duration::ZERO));
        assert!(copies.should_copy(100, RTT_MIN, Duration::ZERO));
        assert!(!copies.should_copy(FRAME_BYTES_MAX + 1, RTT_MIN, Duration::ZERO));
        assert!(!copies.should_copy(100, RTT_MIN, PAUSE / 2), "it would overtake the large one");
        assert!(copies.should_copy(100, RTT_MIN, PAUSE));
    }

    #[test]
    fn sustained_pushes_are_not_copied() {
        let mut copies = PushCopies::default();
        let times = (0..1000).map(|number| Duration::from_millis(10 * number));
        let copied = times.filter(|now| copies.should_copy(100, RTT_MIN, *now)).count();
        assert!(copied < 30, "{copied}");
    }
}
