//! Exponential backoff with a cap.
//!
//! The caller counts its attempts and asks for the next delay. If many nodes may start waiting at
//! once, they add jitter so that they do not retry in lockstep (Metcalfe, Boggs: "Ethernet:
//! Distributed Packet Switching for Local Computer Networks", 1976).

use std::time::Duration;

/// An exponential backoff policy: each delay is twice the previous one, up to a maximum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
}

impl Backoff {
    /// Creates a policy from the initial and the maximum delay.
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self { first, longest }
    }

    /// Returns the next delay, given the number of delays that have already been waited. With 0, it
    /// returns the initial delay.
    pub fn wait(&self, before: u32) -> Duration {
        self.first.saturating_mul(2u32.saturating_pow(before)).min(self.longest)
    }

    /// Like [`wait`](Self::wait), with jitter: `random`, from 0 to 1, selects between half and all
    /// of the delay.
    pub fn jittered_wait(&self, before: u32, random: f64) -> Duration {
        self.wait(before).mul_f64(0.5 + 0.5 * random.clamp(0.0, 1.0))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FIRST: Duration = Duration::from_millis(100);
    const LONGEST: Duration = Duration::from_secs(5);

    #[test]
    fn delay_doubles_up_to_the_maximum() {
        let waits: Vec<u128> =
            (0..8).map(|before| Backoff::new(FIRST, LONGEST).wait(before).as_millis()).collect();
        assert_eq!(waits, [100, 200, 400, 800, 1600, 3200, 5000, 5000]);
        assert_eq!(Backoff::new(FIRST, LONGEST).wait(u32::MAX), LONGEST);
    }

    proptest! {
        #[test]
        fn delays_are_monotonic_and_bounded(
            first in 1u64..100_000, longest in 1u64..10_000_000, before in any::<u32>(),
        ) {
            let (first, longest) = (Duration::from_millis(first), Duration::from_millis(longest));
            let backoff = Backoff::new(first, longest);
            let wait = backoff.wait(before);
            prop_assert!(wait >= first.min(longest) && wait <= longest);
            let next = backoff.wait(before.saturating_add(1));
            prop_assert!(wait <= next && (next == wait * 2 || next == longest));
        }

        #[test]
        fn jittered_delay_is_in_the_upper_half(before in 0u32..40, random in 0.0f64..=1.0) {
            let backoff = Backoff::new(FIRST, LONGEST);
            let (drawn, wait) = (backoff.jittered_wait(before, random), backoff.wait(before));
            prop_assert!(drawn >= wait / 2 && drawn <= wait);
            prop_assert_eq!(backoff.jittered_wait(before, 0.0), wait / 2);
            prop_assert_eq!(backoff.jittered_wait(before, 1.0), wait);
        }
    }
}
