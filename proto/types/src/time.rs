//! The current time as passed to the sans-IO core, and the hybrid logical clock (HLC) that
//! timestamps changes.
//!
//! The HLC follows Kulkarni et al., "Logical Physical Clocks" (2014), with a bound on how far a
//! remote timestamp may advance it: a host whose clock is an hour off must not move the others by
//! an hour.

mod human_duration;
mod wrong_clock;

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use human_duration::HumanDuration;
pub use wrong_clock::{TimeJump, age_without_jump_ms, is_in_future};

/// Maximum distance ahead of the local wall clock to which a remote timestamp may advance the HLC.
pub const DRIFT_MAX: Duration = Duration::from_secs(60);

/// The current time, sampled by the caller just before it calls into the sans-IO core.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// Monotonic time since an arbitrary origin, for deadlines.
    pub mono: Duration,
    /// Wall-clock milliseconds since the Unix epoch, for timestamps and display.
    pub wall_ms: u64,
}

/// A hybrid logical clock timestamp: 48 bits of wall-clock milliseconds and a 16-bit counter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Hlc(pub u64);

impl Hlc {
    /// The earliest timestamp, ordered before every write.
    pub const ZERO: Self = Self(0);

    /// Returns the first timestamp of a millisecond. Saturates at 48 bits (the year 10889).
    pub const fn at(wall_ms: u64) -> Self {
        const MS_MAX: u64 = (1 << 48) - 1;
        Self(if wall_ms > MS_MAX { MS_MAX } else { wall_ms } << 16)
    }

    /// Returns the wall-clock part, in milliseconds.
    pub const fn wall_ms(self) -> u64 {
        self.0 >> 16
    }

    /// Returns the next timestamp. A counter overflow carries into the next millisecond.
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Debug for Hlc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.wall_ms(), self.0 & 0xffff)
    }
}

/// A node's hybrid logical clock. Regardless of the wall clock, each timestamp is later than all
/// that it issued before and all that it observed within [`DRIFT_MAX`].
#[derive(Debug, Clone, Default)]
pub struct HybridClock {
    last: Hlc,
}

impl HybridClock {
    /// Returns the latest timestamp issued or observed.
    pub fn last(&self) -> Hlc {
        self.last
    }

    /// Issues a timestamp for a local event.
    pub fn tick(&mut self, now: Now) -> Hlc {
        self.last = Hlc::at(now.wall_ms).max(self.last.next());
        self.last
    }

    /// Starts over, as a restart does, if the wall clock was far ahead and has been corrected.
    /// Otherwise every later timestamp would be in the future, and would win every conflict.
    pub fn reset_if_in_future(&mut self, now: Now) {
        if is_in_future(self.last.wall_ms(), now.wall_ms) {
            self.last = Hlc::ZERO;
        }
    }

    /// Advances the clock to a remote timestamp. Returns `false` and leaves the clock unchanged if
    /// the timestamp is more than [`DRIFT_MAX`] ahead of the wall clock. The caller can still merge
    /// the change that carries it.
    pub fn observe(&mut self, stamp: Hlc, now: Now) -> bool {
        let bound = now.wall_ms.saturating_add(DRIFT_MAX.as_millis() as u64);
        if stamp.wall_ms() > bound {
            return false;
        }
        self.last = self.last.max(stamp);
        true
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn at_wall_ms(wall_ms: u64) -> Now {
        Now { mono: Duration::ZERO, wall_ms }
    }

    proptest! {
        #[test]
        fn timestamps_increase_under_any_wall_clock(walls in prop::collection::vec(0u64..1 << 50, 1..200)) {
            let mut clock = HybridClock::default();
            let mut before = Hlc::ZERO;
            for wall in walls {
                let stamp = clock.tick(at_wall_ms(wall));
                prop_assert!(stamp > before);
                before = stamp;
            }
        }

        #[test]
        fn tick_is_later_than_observed_timestamp(wall in 0u64..1 << 47, ahead_ms in 0u64..60_000) {
            let mut clock = HybridClock::default();
            let seen = Hlc::at(wall + ahead_ms).next();
            prop_assert!(clock.observe(seen, at_wall_ms(wall)));
            prop_assert!(clock.tick(at_wall_ms(wall)) > seen);
        }

        #[test]
        fn far_future_timestamp_is_ignored(wall in 0u64..1 << 47, ahead_ms in 60_001u64..1 << 40) {
            let mut clock = HybridClock::default();
            prop_assert!(!clock.observe(Hlc::at(wall + ahead_ms), at_wall_ms(wall)));
            prop_assert_eq!(clock.tick(at_wall_ms(wall)).wall_ms(), wall);
        }
    }
}
