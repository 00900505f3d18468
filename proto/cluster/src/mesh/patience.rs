//! How long an answer may take. This time grows with the round trip. When doubts turn out to be
//! unfounded, because hosts are overloaded or packets get lost, all further answers get more time,
//! as in Lifeguard for a failure detector (Dadgar, Phillips, Currey: "Lifeguard: Local Health
//! Awareness for More Accurate Failure Detection", 2018).

use std::time::Duration;

/// How long an answer may take on a short path, while this host and its peers keep up.
const PATIENCE_MIN: Duration = Duration::from_millis(600);

/// The longest time to which unfounded doubts extend it.
const PATIENCE_MAX: Duration = Duration::from_secs(5);

/// How many round trips an answer may always take.
const ROUND_TRIPS: u32 = 4;

/// The longest time before detours join a dial, if another member is known to hear the node or if a
/// path was lost. It is well within the time for a rescue.
const DETOURS_AFTER_MAX: Duration = Duration::from_millis(1500);

/// How few dials of each kind a host makes at once while it is very late.
const AT_ONCE_WHEN_LATE: usize = 2;

/// How long an answer may take, learnt from doubts that were unfounded.
#[derive(Debug, Clone, Copy)]
pub struct Patience(Duration);

impl Default for Patience {
    fn default() -> Self {
        Self(PATIENCE_MIN)
    }
}

impl Patience {
    /// How long an answer over this round trip may take, at a host that is late by this factor.
    pub fn with(&self, rtt: Duration, lateness: u32) -> Duration {
        (self.0 * lateness).min(PATIENCE_MAX).max(rtt * ROUND_TRIPS)
    }

    /// How long addresses have to answer before detours join in: longer where hosts are slow.
    pub fn before_detours(&self, lateness: u32) -> Duration {
        (self.with(Duration::ZERO, lateness) / 2).min(DETOURS_AFTER_MAX)
    }

    /// A doubt was unfounded.
    pub fn widen(&mut self) {
        self.0 = (self.0 * 3 / 2).min(PATIENCE_MAX);
    }

    /// An answer came in time.
    pub fn narrow(&mut self) {
        self.0 = (self.0 - self.0 / 64).max(PATIENCE_MIN);
    }
}

/// How many of `places` one dial takes at a host that is late by this factor: one while the host
/// keeps up. Otherwise many handshakes would share the CPU, and none would be done within its time.
pub fn places_of_a_dial(places: usize, lateness: u32) -> u32 {
    // A quarter of the places is left for dials that have given back all places but one.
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
