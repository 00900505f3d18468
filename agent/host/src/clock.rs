//! The time source of the sans-IO core. The agent reads the wall clock for the core only here.

use std::time::{SystemTime, UNIX_EPOCH};

use peerage_types::time::Now;
use tokio::time::Instant;

/// A clock that measures time since its creation on tokio's clock, so that a simulation can control
/// it.
#[derive(Debug, Clone, Copy)]
pub struct Clock {
    start: Instant,
    wall: WallSource,
}

#[derive(Debug, Clone, Copy)]
enum WallSource {
    /// The host's clock, which may be set while the agent runs.
    Host,
    /// Simulated: the wall time at the clock's creation, in milliseconds since 1970.
    Since(u64),
}

impl Clock {
    /// Starts a clock that uses the host's wall time.
    pub fn start() -> Self {
        Self { start: Instant::now(), wall: WallSource::Host }
    }

    /// Starts a simulated clock at `wall_ms`, in milliseconds since 1970. Both its monotonic and
    /// wall time then follow tokio's clock.
    pub fn start_at(wall_ms: u64) -> Self {
        Self { start: Instant::now(), wall: WallSource::Since(wall_ms) }
    }

    /// Returns whether this clock belongs to a simulated host. All simulated hosts run on one
    /// thread.
    pub fn is_simulated(&self) -> bool {
        matches!(self.wall, WallSource::Since(_))
    }

    /// Returns the origin of this clock's monotonic time.
    pub fn zero(&self) -> Instant {
        self.start
    }

    /// Returns the current monotonic and wall time.
    pub fn now(&self) -> Now {
        let mono = self.start.elapsed();
        let wall_ms = match self.wall {
            WallSource::Host => {
                let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
                wall.as_millis() as u64
            }
            WallSource::Since(start_ms) => start_ms.saturating_add(mono.as_millis() as u64),
        };
        Now { mono, wall_ms }
    }
}

/// The last millisecond of the year 9999, the last year that RFC 3339 can write.
const RFC3339_MS_MAX: u64 = 253_402_300_799_999;

/// Formats a time as RFC 3339 in UTC, with millisecond precision. Accepts any value, since it may
/// come from another node; times after the year 9999 are clamped.
pub fn rfc3339(wall_ms: u64) -> String {
    let time = UNIX_EPOCH + std::time::Duration::from_millis(wall_ms.min(RFC3339_MS_MAX));
    humantime::format_rfc3339_millis(time).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn simulated_clock_advances_from_its_start_time() {
        let clock = Clock::start_at(1_000);
        tokio::time::advance(std::time::Duration::from_millis(234)).await;
        let now = clock.now();
        assert_eq!((now.wall_ms, now.mono.as_millis()), (1_234, 234));
    }

    /// A change signed by a host with a wrong clock must not crash the programs that display it.
    #[test]
    fn any_timestamp_can_be_formatted() {
        assert_eq!(rfc3339(0), "1970-01-01T00:00:00.000Z");
        for wall_ms in [RFC3339_MS_MAX, (1 << 48) - 1, u64::MAX] {
            assert_eq!(rfc3339(wall_ms), "9999-12-31T23:59:59.999Z");
        }
    }
}
