//! Token-bucket rate limiting (compare RFC 2697, section 3).

use std::time::Duration;

/// The parameters of a token bucket.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct RateLimit {
    /// Tokens added per second.
    pub per_second: f64,
    /// The capacity of the bucket.
    pub burst: f64,
}

/// The state of a token bucket: between zero and `burst` tokens, or a debt after
/// [`take_with_debt`](Self::take_with_debt).
///
/// The [`RateLimit`] is passed to each call, because it may change with the host's capacity. All
/// times must come from one monotonic clock.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct TokenBucket {
    tokens: f64,
    refilled_at: Duration,
}

impl TokenBucket {
    /// Creates a full bucket.
    pub fn full(limit: RateLimit, now: Duration) -> Self {
        Self { tokens: limit.burst, refilled_at: now }
    }

    /// Adds the tokens accrued since the last refill.
    pub fn refill(&mut self, limit: RateLimit, now: Duration) {
        let passed = now.saturating_sub(self.refilled_at).as_secs_f64();
        self.tokens = (self.tokens + passed * limit.per_second).min(limit.burst);
        self.refilled_at = now;
    }

    /// Returns whether a token is available, as of the last refill.
    pub fn has_one(&self) -> bool {
        self.tokens >= 1.0
    }

    /// Returns the time until a token is available, as of the last refill.
    pub fn wait(&self, limit: RateLimit) -> Duration {
        Duration::from_secs_f64((1.0 - self.tokens).max(0.0) / limit.per_second)
    }

    /// Takes one token. Returns `false`, and takes nothing, if none is available.
    pub fn take(&mut self) -> bool {
        let has_one = self.has_one();
        self.tokens -= f64::from(u8::from(has_one));
        has_one
    }

    /// Returns a token to the bucket.
    pub fn give_back(&mut self, limit: RateLimit) {
        self.tokens = (self.tokens + 1.0).min(limit.burst);
    }

    /// Takes `count` tokens even if fewer are available, leaving a negative balance. Refills must
    /// cover that debt before the next token can be taken.
    pub fn take_with_debt(&mut self, count: usize) {
        self.tokens -= count as f64;
    }

    /// Takes one token, or whatever fraction remains.
    pub fn take_at_most_one(&mut self) {
        self.tokens = (self.tokens - 1.0).max(0.0);
    }

    /// Returns the fill level as a fraction of the capacity, at most 1.
    pub fn fill_ratio(&self, limit: RateLimit) -> f64 {
        self.tokens / limit.burst
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TEN: RateLimit = RateLimit { per_second: 10.0, burst: 5.0 };

    fn at_ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn bucket_allows_a_burst_then_the_refill_rate() {
        let mut bucket = TokenBucket::full(TEN, at_ms(0));
        let mut taken = |ms| {
            bucket.refill(TEN, at_ms(ms));
            (0..100).filter(|_| bucket.take()).count()
        };
        assert_eq!([taken(0), taken(50), taken(100), taken(300), taken(60_000)], [5, 0, 1, 2, 5]);
    }

    #[test]
    fn debt_delays_the_next_token() {
        let mut bucket = TokenBucket::full(TEN, at_ms(0));
        bucket.take_with_debt(24);
        assert!(!bucket.take());
        assert_eq!(bucket.wait(TEN), at_ms(2_000));
        bucket.refill(TEN, at_ms(2_000));
        assert!(bucket.take());
    }

    #[test]
    fn fraction_is_only_taken_by_take_at_most_one() {
        let mut bucket = TokenBucket::full(RateLimit { burst: 1.5, ..TEN }, at_ms(0));
        assert!(bucket.take() && !bucket.take());
        assert_eq!(bucket.tokens, 0.5);
        bucket.take_at_most_one();
        assert_eq!(bucket.tokens, 0.0);
    }

    proptest! {
        #[test]
        fn total_never_exceeds_burst_plus_refill(
            burst in 1.0f64..100.0,
            per_second in 0.1f64..1000.0,
            steps in prop::collection::vec((0u64..2_000, 0u32..50), 1..100),
        ) {
            let limit = RateLimit { per_second, burst };
            let mut bucket = TokenBucket::full(limit, at_ms(0));
            let mut now = 0;
            let mut taken = 0.0;
            for (passed, wanted) in steps {
                now += passed;
                bucket.refill(limit, at_ms(now));
                taken += (0..wanted).filter(|_| bucket.take()).count() as f64;
                let share = bucket.fill_ratio(limit);
                prop_assert!((0.0..=1.0).contains(&share), "{share}");
                prop_assert!(taken <= burst + per_second * at_ms(now).as_secs_f64() + 1e-6);
            }
        }
    }
}
