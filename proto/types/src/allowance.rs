//! Token-bucket rate limiting (compare RFC 2697, section 3).

use std::time::Duration;

/// The parameters of a token bucket.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Allowance {
    /// Tokens added per second.
    pub per_second: f64,
    /// The capacity of the bucket.
    pub burst: f64,
}

/// The state of a token bucket: between zero and `burst` tokens, or a debt after
/// [`owe`](Self::owe).
///
/// The [`Allowance`] is passed to each call, because it may change with the host's capacity. All
/// times must come from one monotonic clock.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Bucket {
    left: f64,
    at: Duration,
}

impl Bucket {
    /// Creates a full bucket.
    pub fn full(of: Allowance, now: Duration) -> Self {
        Self { left: of.burst, at: now }
    }

    /// Adds the tokens accrued since the last refill.
    pub fn refill(&mut self, of: Allowance, now: Duration) {
        let passed = now.saturating_sub(self.at).as_secs_f64();
        self.left = (self.left + passed * of.per_second).min(of.burst);
        self.at = now;
    }

    /// Returns whether a token is available, as of the last refill.
    pub fn has_one(&self) -> bool {
        self.left >= 1.0
    }

    /// Returns the time until a token is available, as of the last refill.
    pub fn wait(&self, of: Allowance) -> Duration {
        Duration::from_secs_f64((1.0 - self.left).max(0.0) / of.per_second)
    }

    /// Takes one token. Returns `false`, and takes nothing, if none is available.
    pub fn take(&mut self) -> bool {
        let has_one = self.has_one();
        self.left -= f64::from(u8::from(has_one));
        has_one
    }

    /// Returns a token to the bucket.
    pub fn give_back(&mut self, of: Allowance) {
        self.left = (self.left + 1.0).min(of.burst);
    }

    /// Takes `count` tokens even if fewer are available. The debt must be repaid before the next
    /// token can be taken.
    pub fn owe(&mut self, count: usize) {
        self.left -= count as f64;
    }

    /// Takes one token, or whatever fraction remains.
    pub fn take_at_most_one(&mut self) {
        self.left = (self.left - 1.0).max(0.0);
    }

    /// Returns the fill level as a fraction of the capacity, at most 1.
    pub fn share(&self, of: Allowance) -> f64 {
        self.left / of.burst
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TEN: Allowance = Allowance { per_second: 10.0, burst: 5.0 };

    fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn a_burst_is_there_at_once_and_then_what_time_brings() {
        let mut bucket = Bucket::full(TEN, at(0));
        let mut taken = |ms| {
            bucket.refill(TEN, at(ms));
            (0..100).filter(|_| bucket.take()).count()
        };
        assert_eq!([taken(0), taken(50), taken(100), taken(300), taken(60_000)], [5, 0, 1, 2, 5]);
    }

    #[test]
    fn what_is_owed_is_waited_for() {
        let mut bucket = Bucket::full(TEN, at(0));
        bucket.owe(24);
        assert!(!bucket.take());
        assert_eq!(bucket.wait(TEN), at(2_000));
        bucket.refill(TEN, at(2_000));
        assert!(bucket.take());
    }

    #[test]
    fn where_less_than_one_is_left_it_is_taken_only_as_what_is_left() {
        let mut bucket = Bucket::full(Allowance { burst: 1.5, ..TEN }, at(0));
        assert!(bucket.take() && !bucket.take());
        assert_eq!(bucket.left, 0.5);
        bucket.take_at_most_one();
        assert_eq!(bucket.left, 0.0);
    }

    proptest! {
        #[test]
        fn no_more_is_taken_than_the_burst_and_what_time_brings(
            burst in 1.0f64..100.0,
            per_second in 0.1f64..1000.0,
            steps in prop::collection::vec((0u64..2_000, 0u32..50), 1..100),
        ) {
            let of = Allowance { per_second, burst };
            let (mut bucket, mut now, mut taken) = (Bucket::full(of, at(0)), 0, 0.0);
            for (passed, wanted) in steps {
                now += passed;
                bucket.refill(of, at(now));
                taken += (0..wanted).filter(|_| bucket.take()).count() as f64;
                let share = bucket.share(of);
                prop_assert!((0.0..=1.0).contains(&share), "{share}");
                prop_assert!(taken <= burst + per_second * at(now).as_secs_f64() + 1e-6);
            }
        }
    }
}
