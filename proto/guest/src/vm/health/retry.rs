//! Decides when a failed start at boot is tried again.

use std::time::Duration;

/// The attempts while nothing is seen to be missing. Each failure is a task and a notification.
const ATTEMPTS_MAX: u32 = 3;
const ATTEMPT_INTERVAL: Duration = Duration::from_secs(30);

/// The attempts to start one VM since its disks and networks appeared. Times are monotonic.
#[derive(Debug, Default)]
pub struct StartRetry {
    attempts: u32,
    next_at: Duration,
    /// Why the last attempt failed.
    pub error: Option<String>,
}

impl StartRetry {
    /// Returns whether another attempt is due.
    pub fn is_due(&self, now: Duration) -> bool {
        self.has_attempts_left() && now >= self.next_at
    }

    /// Returns whether another attempt will become due.
    pub fn has_attempts_left(&self) -> bool {
        self.attempts < ATTEMPTS_MAX
    }

    /// Counts an attempt that begins now.
    pub fn begin(&mut self, now: Duration) {
        self.attempts += 1;
        self.next_at = now + ATTEMPT_INTERVAL * self.attempts;
    }
}
