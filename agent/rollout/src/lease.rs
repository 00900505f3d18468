//! The lease of a step as its holder sees it.
//!
//! The other members go by the wall-clock time in the step's record. The holder also measures the
//! lease on its monotonic clock, because a host often has its clock set just after a reboot.

use std::time::Duration;

use peerage_rollout_proto::{REBOOT_MS, Step, StepPhase};
use peerage_types::time::Now;

/// The length of a lease outside of a reboot. It must outlast a restart of the agent.
pub(super) const LEASE_MS: u64 = 5 * 60_000;

pub(super) struct Lease {
    /// When it ends, on the monotonic clock.
    end: Duration,
    /// The times in the step's record when this agent took the step over.
    recorded_since_ms: u64,
    recorded_until_ms: u64,
}

impl Lease {
    pub(super) fn of(step: &Step, now: Now) -> Self {
        let left_ms = step.lease_until_ms.saturating_sub(now.wall_ms).min(REBOOT_MS);
        Self {
            end: now.mono + Duration::from_millis(left_ms),
            recorded_since_ms: step.since_ms,
            recorded_until_ms: step.lease_until_ms,
        }
    }

    /// Returns whether `step` may go on.
    pub(super) fn is_held(&self, step: &Step, now: Now) -> bool {
        !matches!(step.phase, StepPhase::Done | StepPhase::Failed) && now.mono <= self.end
    }

    /// Makes the lease end in `length_ms`, and returns the end for the step's record.
    pub(super) fn renew(&mut self, length_ms: u64, now: Now) -> u64 {
        self.end = now.mono + Duration::from_millis(length_ms);
        let until_ms = now.wall_ms + length_ms;
        // To the other members, a lease from a clock that is behind would already be over.
        let has_clock_gone_back = now.wall_ms < self.recorded_since_ms;
        if has_clock_gone_back { until_ms.max(self.recorded_until_ms) } else { until_ms }
    }
}
