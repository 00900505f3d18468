//! Log throttling: a repeating line is logged at once, and then with a count at growing intervals.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::backoff::Backoff;

/// Backoff between repetitions of a line that keeps occurring.
const REPEAT_BACKOFF: Backoff =
    Backoff::new(Duration::from_secs(60), Duration::from_secs(6 * 3600));

/// Default number of distinct lines that are tracked. All further lines share one counter.
pub const KEYS_MAX: usize = 256;

/// Throttles log lines by key, in bounded memory.
#[derive(Debug)]
pub struct LogThrottle<K> {
    lines: BTreeMap<K, LineCounter>,
    keys_max: usize,
    /// The shared counter for lines that arrive while the table is full.
    overflow: Option<LineCounter>,
}

#[derive(Debug, Clone, Copy)]
struct LineCounter {
    /// Occurrences since the line was last logged.
    suppressed: u64,
    schedule: RepeatSchedule,
}

/// The schedule for repeating a log line or a notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RepeatSchedule {
    next_at: Duration,
    /// Number of repetitions so far.
    repetitions: u32,
}

impl RepeatSchedule {
    /// Starts the schedule for a log line or notice that is first reported at `now`.
    pub fn first(now: Duration) -> Self {
        Self { next_at: now + REPEAT_BACKOFF.wait(0), repetitions: 0 }
    }

    /// Returns whether the next repetition is due.
    pub fn is_due(&self, now: Duration) -> bool {
        now >= self.next_at
    }

    /// Records a repetition at `now`.
    pub fn record_repeat(&mut self, now: Duration) {
        self.repetitions = self.repetitions.saturating_add(1);
        self.next_at = now + self.interval();
    }

    /// Returns the current interval between repetitions.
    fn interval(&self) -> Duration {
        REPEAT_BACKOFF.wait(self.repetitions)
    }
}

/// Permission to log a line, with the number of suppressed occurrences. Displays as a suffix for
/// the line, which is empty if there were none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SuppressedCount {
    /// Occurrences suppressed since the line was last logged.
    pub unsaid: u64,
    /// Whether the count includes lines with other keys.
    pub mixed: bool,
}

impl fmt::Display for SuppressedCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.unsaid, self.mixed) {
            (0, _) => Ok(()),
            (unsaid, false) => write!(f, " (repeated {unsaid} more times)"),
            (unsaid, true) => write!(f, " (and {unsaid} similar messages)"),
        }
    }
}

impl<K> Default for LogThrottle<K> {
    fn default() -> Self {
        Self::of(KEYS_MAX)
    }
}

impl<K> LogThrottle<K> {
    /// Creates a throttle that tracks `keys_max` distinct lines. Use fewer than [`KEYS_MAX`] if
    /// unauthenticated peers control the keys, because each new key is logged at once.
    pub fn of(keys_max: usize) -> Self {
        Self { lines: BTreeMap::new(), keys_max, overflow: None }
    }
}

impl<K: Ord> LogThrottle<K> {
    /// Records an occurrence of the line `key` at the monotonic time `now`. Returns `Some` if it
    /// should be logged.
    pub fn check(&mut self, key: K, now: Duration) -> Option<SuppressedCount> {
        if !self.lines.contains_key(&key) && self.lines.len() >= self.keys_max {
            self.lines.retain(|_, count| !count.is_expired(now));
        }
        if let Some(counter) = self.lines.get_mut(&key) {
            return Some(SuppressedCount { unsaid: counter.record_occurrence(now)?, mixed: false });
        }
        if self.lines.len() < self.keys_max {
            self.lines.insert(key, LineCounter::new(now));
            return Some(SuppressedCount { unsaid: 0, mixed: false });
        }
        let Some(counter) = &mut self.overflow else {
            self.overflow = Some(LineCounter::new(now));
            return Some(SuppressedCount { unsaid: 0, mixed: true });
        };
        Some(SuppressedCount { unsaid: counter.record_occurrence(now)?, mixed: true })
    }
}

impl LineCounter {
    fn new(now: Duration) -> Self {
        Self { suppressed: 0, schedule: RepeatSchedule::first(now) }
    }

    /// Returns whether the line has been absent long enough to count as new.
    fn is_expired(&self, now: Duration) -> bool {
        now >= self.schedule.next_at + self.schedule.interval()
    }

    fn record_occurrence(&mut self, now: Duration) -> Option<u64> {
        if !self.schedule.is_due(now) {
            self.suppressed += 1;
            return None;
        }
        let suppressed = std::mem::take(&mut self.suppressed);
        match self.is_expired(now) {
            true => self.schedule = RepeatSchedule::first(now),
            false => self.schedule.record_repeat(now),
        }
        Some(suppressed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at_secs(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn line_is_logged_once_then_at_growing_intervals() {
        let mut throttle = LogThrottle::default();
        let logged: Vec<(u64, u64)> = (0..24 * 3600)
            .filter_map(|second| Some((second, throttle.check("refused", at_secs(second))?.unsaid)))
            .collect();
        assert_eq!(logged[..4], [(0, 0), (60, 59), (180, 119), (420, 239)]);
        let gaps: Vec<u64> = logged.windows(2).map(|pair| pair[1].0 - pair[0].0).collect();
        assert!(gaps.iter().all(|gap| *gap <= 6 * 3600) && logged.len() < 15, "{logged:?}");
    }

    #[test]
    fn keys_are_independent_and_expire() {
        let mut throttle = LogThrottle::default();
        assert!(
            throttle.check("a", at_secs(0)).is_some() && throttle.check("b", at_secs(1)).is_some()
        );
        assert!(throttle.check("a", at_secs(2)).is_none());
        assert_eq!(throttle.check("a", at_secs(70)).unwrap().unsaid, 1);
        // The line counts as new again: its repetition was due 120 seconds after it was last
        // logged, and it stayed absent for 120 more.
        assert_eq!(throttle.check("a", at_secs(400)).unwrap().unsaid, 0);
        assert!(throttle.check("a", at_secs(420)).is_none());
        assert!(throttle.check("a", at_secs(460)).is_some(), "the backoff restarts at 60 seconds");
    }

    /// Once the key limit is reached, further keys share one counter. So join attempts from 200
    /// addresses, for example, do not cause 200 log lines.
    #[test]
    fn small_key_limit_bounds_the_lines_logged() {
        let mut throttle = LogThrottle::of(8);
        let logged =
            (0..10_000u64).filter_map(|n| throttle.check(n % 200, at_secs(n / 1000))).count();
        assert_eq!(logged, 9);
    }

    #[test]
    fn overflow_keys_share_a_counter_until_slots_expire() {
        let mut throttle = LogThrottle::default();
        let logged = (0..10_000u64).filter_map(|n| throttle.check(n, at_secs(n / 1000))).count();
        assert_eq!(logged, KEYS_MAX + 1);
        let next = throttle.check(20_000, at_secs(70)).unwrap();
        assert_eq!(next, SuppressedCount { unsaid: 10_000 - KEYS_MAX as u64 - 1, mixed: true });
        assert!(next.to_string().contains("9743 similar messages"), "{next}");
        assert_eq!(throttle.check(30_000, at_secs(200)).unwrap().to_string(), "");
        assert!(throttle.lines.len() <= KEYS_MAX);
    }
}
