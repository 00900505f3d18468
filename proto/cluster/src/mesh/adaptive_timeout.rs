//! Adaptive ACK timeout. It grows with the round-trip time, and after false suspicions caused by
//! overloaded hosts or packet loss, as in Lifeguard (Dadgar, Phillips, Currey: "Lifeguard: Local
//! Health Awareness for More Accurate Failure Detection", 2018).

use std::time::Duration;

/// ACK timeout on a short path between healthy hosts.
const TIMEOUT_MIN: Duration = Duration::from_millis(600);

/// Upper limit to which false suspicions extend the timeout.
const TIMEOUT_MAX: Duration = Duration::from_secs(5);

/// Minimum timeout, as a multiple of the round-trip time.
const ROUND_TRIPS: u32 = 4;

/// Maximum time that a dial tries only direct addresses before it also tries relaying through other
/// members. It applies if another member is known to reach the node or a path was lost, and is well
/// within the time allowed for a failover.
const RELAY_DELAY_MAX: Duration = Duration::from_millis(1500);

/// Number of dials that can run at once, per pool of dial permits, on a heavily overloaded host.
const OVERLOADED_DIAL_CONCURRENCY: usize = 2;

/// An ACK timeout that adapts to false suspicions.
#[derive(Debug, Clone, Copy)]
pub struct AdaptiveTimeout(Duration);

impl Default for AdaptiveTimeout {
    fn default() -> Self {
        Self(TIMEOUT_MIN)
    }
}

impl AdaptiveTimeout {
    /// Returns the ACK timeout for the given round-trip time, scaled by this host's overload factor
    /// (1 on a healthy host).
    pub fn timeout(&self, rtt: Duration, overload_factor: u32) -> Duration {
        (self.0 * overload_factor).min(TIMEOUT_MAX).max(rtt * ROUND_TRIPS)
    }

    /// Returns how long a dial tries only direct addresses before it also tries relays. The delay
    /// is longer if hosts are slow.
    pub fn relay_delay(&self, overload_factor: u32) -> Duration {
        (self.timeout(Duration::ZERO, overload_factor) / 2).min(RELAY_DELAY_MAX)
    }

    /// Increases the timeout after a false suspicion.
    pub fn widen(&mut self) {
        self.0 = (self.0 * 3 / 2).min(TIMEOUT_MAX);
    }

    /// Decreases the timeout after a timely ACK.
    pub fn narrow(&mut self) {
        self.0 = (self.0 - self.0 / 64).max(TIMEOUT_MIN);
    }
}

/// Returns how many permits of the dial semaphore one dial takes: one on a healthy host, and more
/// on an overloaded one. This limits concurrent handshakes, which would otherwise share the CPU and
/// all time out.
pub fn permits_per_dial(total_permits: usize, overload_factor: u32) -> u32 {
    // Divide only three quarters of the permits. The rest is left for older dials, which keep one
    // permit each after releasing their others.
    let permits_max =
        u32::try_from(total_permits * 3 / 4 / OVERLOADED_DIAL_CONCURRENCY).unwrap_or(1).max(1);
    overload_factor.saturating_pow(2).min(permits_max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_grows_with_rtt_and_false_suspicions() {
        let mut adaptive = AdaptiveTimeout::default();
        assert_eq!(adaptive.timeout(Duration::from_millis(1), 1), TIMEOUT_MIN);
        assert_eq!(adaptive.timeout(Duration::from_millis(1), 3), 3 * TIMEOUT_MIN);
        assert_eq!(adaptive.timeout(Duration::from_secs(1), 1), Duration::from_secs(4));
        for _ in 0..20 {
            adaptive.widen();
        }
        assert_eq!(adaptive.timeout(Duration::ZERO, 1), TIMEOUT_MAX);
        assert_eq!(adaptive.timeout(Duration::ZERO, 7), TIMEOUT_MAX);
        for _ in 0..200 {
            adaptive.narrow();
        }
        assert_eq!(adaptive.timeout(Duration::ZERO, 1), TIMEOUT_MIN);
    }
}
