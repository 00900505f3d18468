//! Adaptive ACK timeout. It grows with the round-trip time, and after false suspicions caused by
//! overloaded hosts or packet loss, as in Lifeguard (Dadgar, Phillips, Currey: "Lifeguard: Local
//! Health Awareness for More Accurate Failure Detection", 2018).

use std::time::Duration;

/// ACK timeout on a short path between healthy hosts.
const PATIENCE_MIN: Duration = Duration::from_millis(600);

/// Upper limit to which false suspicions extend the timeout.
const PATIENCE_MAX: Duration = Duration::from_secs(5);

/// Minimum timeout, as a multiple of the round-trip time.
const ROUND_TRIPS: u32 = 4;

/// Maximum head start of direct addresses over relays, if another member is known to reach the node
/// or a path was lost. Well within the time allowed for a failover.
const DETOURS_AFTER_MAX: Duration = Duration::from_millis(1500);

/// Number of concurrent dials of each kind on a heavily overloaded host.
const AT_ONCE_WHEN_LATE: usize = 2;

/// An ACK timeout that adapts to false suspicions.
#[derive(Debug, Clone, Copy)]
pub struct Patience(Duration);

impl Default for Patience {
    fn default() -> Self {
        Self(PATIENCE_MIN)
    }
}

impl Patience {
    /// Returns the timeout for the given round-trip time, scaled by the local overload factor
    /// `lateness`.
    pub fn with(&self, rtt: Duration, lateness: u32) -> Duration {
        (self.0 * lateness).min(PATIENCE_MAX).max(rtt * ROUND_TRIPS)
    }

    /// Returns the head start of direct addresses before relays are tried. Longer if hosts are
    /// slow.
    pub fn before_detours(&self, lateness: u32) -> Duration {
        (self.with(Duration::ZERO, lateness) / 2).min(DETOURS_AFTER_MAX)
    }

    /// Increases the timeout after a false suspicion.
    pub fn widen(&mut self) {
        self.0 = (self.0 * 3 / 2).min(PATIENCE_MAX);
    }

    /// Decreases the timeout after a timely ACK.
    pub fn narrow(&mut self) {
        self.0 = (self.0 - self.0 / 64).max(PATIENCE_MIN);
    }
}

/// Returns how many of the `places` permits one dial takes, given the local overload factor: one on
/// a healthy host, more on an overloaded one. Otherwise many handshakes would share the CPU and all
/// time out.
pub fn places_of_a_dial(places: usize, lateness: u32) -> u32 {
    // A quarter of the permits is left for dials that have released all but one of theirs.
    let most = u32::try_from(places * 3 / 4 / AT_ONCE_WHEN_LATE).unwrap_or(1).max(1);
    lateness.saturating_pow(2).min(most)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patience_grows_with_the_round_trip_and_with_unfounded_doubts_within_bounds() {
        let mut patience = Patience::default();
        assert_eq!(patience.with(Duration::from_millis(1), 1), PATIENCE_MIN);
        assert_eq!(patience.with(Duration::from_millis(1), 3), 3 * PATIENCE_MIN);
        assert_eq!(patience.with(Duration::from_secs(1), 1), Duration::from_secs(4));
        for _ in 0..20 {
            patience.widen();
        }
        assert_eq!(patience.with(Duration::ZERO, 1), PATIENCE_MAX);
        assert_eq!(patience.with(Duration::ZERO, 7), PATIENCE_MAX);
        for _ in 0..200 {
            patience.narrow();
        }
        assert_eq!(patience.with(Duration::ZERO, 1), PATIENCE_MIN);
    }
}
