//! Freezes of one second, which the failure detector must tolerate.

use std::thread;
use std::time::{Duration, Instant};

/// Intended duration of a freeze.
const FREEZE: Duration = Duration::from_secs(1);

/// Maximum number of overlong freezes before the test fails.
const OVERRUNS_MAX: usize = 20;

/// Counts the freezes that were short enough to assert on.
///
/// A busy machine can stretch a freeze until the node is rightly called down. Such a freeze proves
/// nothing, so it is repeated.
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

    /// Calls `freeze`, and `thaw` a second later. Returns whether that stayed within the limit.
    ///
    /// # Panics
    /// When too many freezes have overrun.
    #[track_caller]
    pub fn run(&mut self, freeze: impl FnOnce(), thaw: impl FnOnce()) -> bool {
        let started = Instant::now();
        freeze();
        thread::sleep(FREEZE);
        thaw();
        self.record(started.elapsed())
    }

    #[track_caller]
    fn record(&mut self, lasted: Duration) -> bool {
        if lasted <= self.limit {
            self.remaining -= 1;
            return true;
        }
        self.overruns.push(lasted);
        let overruns = &self.overruns;
        assert!(overruns.len() <= OVERRUNS_MAX, "this machine is too busy: {overruns:?}");
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overrun_is_repeated() {
        let mut freezes = Freezes::new(1, FREEZE);
        assert!(!freezes.record(2 * FREEZE));
        assert_eq!(freezes.remaining(), 1);
        assert!(freezes.record(FREEZE));
        assert_eq!(freezes.remaining(), 0);
    }

    #[test]
    #[should_panic(expected = "too busy")]
    fn machine_that_always_overruns_fails_the_test() {
        let mut freezes = Freezes::new(1, FREEZE);
        (0..=OVERRUNS_MAX).for_each(|_| _ = freezes.record(2 * FREEZE));
    }
}
