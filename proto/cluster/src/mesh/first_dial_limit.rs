//! Rate limit on dials to nodes that have not been reached since this agent started.
//!
//! Such roster entries may be fake: a malicious member can admit invented nodes with a victim's
//! addresses. All of them share one budget, about what a few real nodes that are down would use, so
//! the more there are, the less often each is dialled. A successful dial is not charged.

use std::time::Duration;

use peerage_types::token_bucket::{RateLimit, TokenBucket};

/// Rate limit on failed dials to nodes that were never reached. The burst allows for a cold start,
/// when most members are not up yet.
const FAILURES: RateLimit = RateLimit { per_second: 0.2, burst: 128.0 };

/// Separate rate limit on failed dials that were triggered by gossip about the target. The burst
/// allows for a partition healing, which triggers a dial to every member at once.
const FAILURES_ON_NEWS: RateLimit = RateLimit { per_second: 0.2, burst: 64.0 };

/// Token buckets for dials to nodes that were never reached.
#[derive(Debug)]
pub(super) struct FirstDialLimiter {
    left: TokenBucket,
    left_on_news: TokenBucket,
}

impl Default for FirstDialLimiter {
    fn default() -> Self {
        let full = |of| TokenBucket::full(of, Duration::ZERO);
        Self { left: full(FAILURES), left_on_news: full(FAILURES_ON_NEWS) }
    }
}

impl FirstDialLimiter {
    fn bucket(&mut self, on_news: bool) -> (RateLimit, &mut TokenBucket) {
        match on_news {
            true => (FAILURES_ON_NEWS, &mut self.left_on_news),
            false => (FAILURES, &mut self.left),
        }
    }

    /// Takes a token, or returns the time until one is available.
    pub(super) fn take(&mut self, on_news: bool, now: Duration) -> Result<(), Duration> {
        let (of, bucket) = self.bucket(on_news);
        bucket.refill(of, now);
        if bucket.take() { Ok(()) } else { Err(bucket.wait(of)) }
    }

    /// Returns the token that a dial took, because the dial succeeded or was never attempted for
    /// lack of an address.
    pub(super) fn refund(&mut self, on_news: bool) {
        let (of, bucket) = self.bucket(on_news);
        bucket.give_back(of);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Without the limit, a malicious member could add fake members with a victim's addresses, and
    /// every honest node would send 1 MB/s of dials there indefinitely.
    #[test]
    fn failed_first_dials_are_rate_limited() {
        let mut limiter = FirstDialLimiter::default();
        let mut failed = 0;
        for second in 1..=3_600u32 {
            for on_news in [false, true].repeat(1_000) {
                failed +=
                    u32::from(limiter.take(on_news, Duration::from_secs(second.into())).is_ok());
            }
            assert!(f64::from(failed) < 200.0 + 0.4 * f64::from(second), "{failed} in {second} s");
        }
        for round in 1..10_000 {
            let now = Duration::from_secs(3_600 + 6 * round);
            assert_eq!(limiter.take(false, now), Ok(()), "one that is reached takes nothing");
            limiter.refund(false);
        }
    }
}
