//! Exponential backoff with a cap.
//!
//! The caller counts its attempts and asks for the next delay. If many nodes may start waiting at
//! once, they add jitter so that they do not retry in lockstep (Metcalfe, Boggs: "Ethernet:
//! Distributed Packet Switching for Local Computer Networks", 1976).

use std::time::Duration;

/// An exponential backoff policy: each delay is twice the previous one, up to a maximum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    initial: Duration,
    max: Duration,
}

impl Backoff {
    /// Creates a policy from the initial and the maximum delay.
    pub const fn new(initial: Duration, max: Duration) -> Self {
        Self { initial, max }
    }

    /// Returns the next delay, given the number of delays that have already been waited. With 0, it
    /// returns the initial delay.
    pub fn wait(&self, prior_waits: u32) -> Duration {
        self.initial.saturating_mul(2u32.saturating_pow(prior_waits)).min(self.max)
    }

    /// Like [`wait`](Self::wait), with jitter: `random`, from 0 to 1, selects between half and all
    /// of the delay.
    pub fn jittered_wait(&self, prior_waits: u32, random: f64) -> Duration {
        self.wait(prior_waits).mul_f64(0.5 + 0.5 * random.clamp(0.0, 1.0))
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
        let waits: Vec<u128> = (0..8)
            .map(|prior_waits| Backoff::new(FIRST, LONGEST).wait(prior_waits).as_millis())
            .collect();
        assert_eq!(waits, [100, 200, 400, 800, 1600, 3200, 5000, 5000]);
        assert_eq!(Backoff::new(FIRST, LONGEST).wait(u32::MAX), LONGEST);
    }

    proptest! {
        #[test]
        fn delays_are_monotonic_and_bounded(
            first in 1u64..100_000, longest in 1u64..10_000_000, prior_waits in any::<u32>(),
        ) {
            let first = Duration::from_millis(first);
            let longest = Duration::from_millis(longest);
            let backoff = Backoff::new(first, longest);
            let wait = backoff.wait(prior_waits);
            prop_assert!(wait >= first.min(longest) && wait <= longest);
            let next = backoff.wait(prior_waits.saturating_add(1));
            prop_assert!(wait <= next && (next == wait * 2 || next == longest));
        }

        #[test]
        fn jittered_delay_is_in_the_upper_half(prior_waits in 0u32..40, random in 0.0f64..=1.0) {
            let backoff = Backoff::new(FIRST, LONGEST);
            let jittered = backoff.jittered_wait(prior_waits, random);
            let wait = backoff.wait(prior_waits);
            prop_assert!(jittered >= wait / 2 && jittered <= wait);
            prop_assert_eq!(backoff.jittered_wait(prior_waits, 0.0), wait / 2);
            prop_assert_eq!(backoff.jittered_wait(prior_waits, 1.0), wait);
        }
    }
}
