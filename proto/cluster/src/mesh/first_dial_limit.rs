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
const FAILURES_ON_GOSSIP: RateLimit = RateLimit { per_second: 0.2, burst: 64.0 };

/// Token buckets for dials to nodes that were never reached.
#[derive(Debug)]
pub(super) struct FirstDialLimiter {
    bucket: TokenBucket,
    gossip_bucket: TokenBucket,
}

impl Default for FirstDialLimiter {
    fn default() -> Self {
        Self {
            bucket: TokenBucket::full(FAILURES, Duration::ZERO),
            gossip_bucket: TokenBucket::full(FAILURES_ON_GOSSIP, Duration::ZERO),
        }
    }
}

impl FirstDialLimiter {
    fn limit_and_bucket(&mut self, is_gossip_triggered: bool) -> (RateLimit, &mut TokenBucket) {
        match is_gossip_triggered {
            true => (FAILURES_ON_GOSSIP, &mut self.gossip_bucket),
            false => (FAILURES, &mut self.bucket),
        }
    }

    /// Takes a token, or returns the time until one is available.
    pub(super) fn take_token(
        &mut self,
        is_gossip_triggered: bool,
        now: Duration,
    ) -> Result<(), Duration> {
        let (limit, bucket) = self.limit_and_bucket(is_gossip_triggered);
        bucket.refill(limit, now);
        if bucket.take() { Ok(()) } else { Err(bucket.wait(limit)) }
    }

    /// Returns the token that a dial took, because the dial succeeded or was never attempted for
    /// lack of an address.
    pub(super) fn refund_token(&mut self, is_gossip_triggered: bool) {
        let (limit, bucket) = self.limit_and_bucket(is_gossip_triggered);
        bucket.give_back(limit);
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
            for is_gossip_triggered in [false, true].repeat(1_000) {
                failed += u32::from(
                    limiter
                        .take_token(is_gossip_triggered, Duration::from_secs(second.into()))
                        .is_ok(),
                );
            }
            assert!(f64::from(failed) < 200.0 + 0.4 * f64::from(second), "{failed} in {second} s");
        }
        for round in 1..10_000 {
            let now = Duration::from_secs(3_600 + 6 * round);
            assert_eq!(limiter.take_token(false, now), Ok(()), "one that is reached takes nothing");
            limiter.refund_token(false);
        }
    }
}
