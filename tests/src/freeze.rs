//! A test helper that freezes a node for one second, which the failure detector must tolerate.

use std::thread;
use std::time::{Duration, Instant};

/// Intended duration of a freeze.
const FREEZE: Duration = Duration::from_secs(1);

/// Maximum number of freezes that can exceed their time limit before the test fails.
const OVERRUNS_MAX: usize = 20;

/// Counts the freezes of a node that stayed within their time limit.
///
/// On a busy machine, a freeze can last so long that the node is correctly declared down. Such a
/// freeze proves nothing, so it is repeated.
#[derive(Debug)]
pub struct Freezes {
    remaining: usize,
    limit: Duration,
    overruns: Vec<Duration>,
}

impl Freezes {
    /// Requires `count` freezes that each last at most `limit`.
    pub fn new(count: usize, limit: Duration) -> Self {
        Self { remaining: count, limit, overruns: Vec::new() }
    }

    /// Returns how many freezes within the limit are still needed.
    pub fn remaining(&self) -> usize {
        self.remaining
    }

    /// Calls `freeze`, then `thaw` a second later. Returns whether the whole freeze stayed within
    /// the time limit.
    ///
    /// # Panics
    /// If too many freezes have exceeded the limit.
    #[track_caller]
    pub fn freeze_and_thaw(&mut self, freeze: impl FnOnce(), thaw: impl FnOnce()) -> bool {
        let started = Instant::now();
        freeze();
        thread::sleep(FREEZE);
        thaw();
        self.record_duration(started.elapsed())
    }

    #[track_caller]
    fn record_duration(&mut self, duration: Duration) -> bool {
        if duration <= self.limit {
            self.remaining -= 1;
            return true;
        }
        self.overruns.push(duration);
        let overruns = &self.overruns;
        assert!(overruns.len() <= OVERRUNS_MAX, "this machine is too busy: {overruns:?}");
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlong_freeze_is_not_counted() {
        let mut freezes = Freezes::new(1, FREEZE);
        assert!(!freezes.record_duration(2 * FREEZE));
        assert_eq!(freezes.remaining(), 1);
        assert!(freezes.record_duration(FREEZE));
        assert_eq!(freezes.remaining(), 0);
    }

    #[test]
    #[should_panic(expected = "too busy")]
    fn machine_that_always_overruns_fails_the_test() {
        let mut freezes = Freezes::new(1, FREEZE);
        (0..=OVERRUNS_MAX).for_each(|_| _ = freezes.record_duration(2 * FREEZE));
    }
}
