//! ACK timeout: detects an unresponsive peer. QUIC acknowledges packets within milliseconds, so a
//! connection whose sent data stays unacknowledged becomes suspect long before QUIC's own timeout,
//! even if the path fails in one direction only.

use std::time::Duration;

/// Number of steps into which the ACK timeout is divided. The caller polls once per step.
const STEPS: u32 = 4;

/// Cumulative counters of a connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Number of times that data was queued on the connection.
    pub handed_over: u64,
    /// Number of ack-eliciting frames sent.
    pub questions: u64,
    /// Number of ACKs received.
    pub answers: u64,
}

/// The outcome of one step of a [`AckCheck`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AckOutcome {
    /// An ACK arrived in this step. The check continues.
    Answer,
    /// No ACK arrived in this step, but the timeout has not expired. The check continues.
    Open,
    /// Everything was acknowledged, or nothing needs an ACK. The check is over.
    Done,
    /// No ACK arrived in time. The connection is suspect.
    Silent,
}

/// Tracks a connection from the moment that data is sent until it is acknowledged.
#[derive(Debug)]
pub struct AckCheck {
    counts: Counts,
    /// Start of the current step.
    step_start: Duration,
    /// Since when ack-eliciting data has been unacknowledged.
    unacked_since: Option<Duration>,
    /// Whether an ACK arrived after data was last queued.
    is_acked: bool,
    /// Number of consecutive steps without activity.
    idle_steps: u32,
}

impl AckCheck {
    /// Starts a check at `now`.
    pub fn new(counts: Counts, now: Duration) -> Self {
        Self { counts, step_start: now, unacked_since: None, is_acked: false, idle_steps: 0 }
    }

    /// Returns the step length for the given ACK timeout.
    pub fn step(timeout: Duration) -> Duration {
        timeout / STEPS
    }

    /// Evaluates the counters at the end of a step.
    pub fn after_step(&mut self, counts: Counts, timeout: Duration, now: Duration) -> AckOutcome {
        let step = Self::step(timeout);
        let before = std::mem::replace(&mut self.counts, counts);
        let previous_step_start = std::mem::replace(&mut self.step_start, now);
        let has_queued_more = counts.handed_over != before.handed_over;
        self.idle_steps = if counts == before { self.idle_steps + 1 } else { 0 };
        if counts.answers != before.answers {
            self.unacked_since = None;
            self.is_acked = !has_queued_more;
            return AckOutcome::Answer;
        }
        if now.saturating_sub(previous_step_start) > step * 2 {
            // This step took far too long, so this host stalled. Restart the timeout, because ACKs
            // that arrived meanwhile might not have been processed yet.
            (self.unacked_since, self.is_acked) = (None, false);
        } else if counts.questions != before.questions {
            // The frame was sent at some point in this step. Count from the step's nominal end,
            // and deduct that step from the timeout below.
            self.unacked_since.get_or_insert(previous_step_start + step);
            self.is_acked = false;
        } else if has_queued_more {
            self.is_acked = false;
        }

        // Data that was queued after the last ACK may not have been sent yet, so it gets the whole
        // timeout.
        let idle_steps_needed = if self.is_acked { 1 } else { STEPS };
        match self.unacked_since {
            Some(since) if now.saturating_sub(since) >= timeout - step => AckOutcome::Silent,
            None if self.idle_steps >= idle_steps_needed => AckOutcome::Done,
            _ => AckOutcome::Open,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::AckOutcome::{Answer, Done, Open, Silent};
    use super::*;

    /// Runs an [`AckCheck`] and returns the outcome of each step. A step is given as its end time
    /// in milliseconds, the total of frames sent that need an ACK, and the total of ACKs received.
    fn run_ack_check(steps: &[(u64, u64, u64)]) -> Vec<AckOutcome> {
        let mut check = AckCheck::new(Counts::default(), Duration::ZERO);
        let outcomes = steps.iter().map(|&(ms, questions, answers)| {
            let counts = Counts { handed_over: 0, questions, answers };
            check.after_step(counts, Duration::from_millis(400), Duration::from_millis(ms))
        });
        outcomes.collect()
    }

    #[test]
    fn missing_ack_makes_connection_suspect() {
        assert_eq!(run_ack_check(&[(100, 1, 1), (200, 1, 1)]), [Answer, Done]);
        let unanswered = [(100, 1, 0), (200, 2, 0), (300, 2, 0), (400, 3, 0)];
        assert_eq!(run_ack_check(&unanswered), [Open, Open, Open, Silent]);
    }

    #[test]
    fn stalled_host_does_not_suspect_peer() {
        assert_eq!(
            run_ack_check(&[(100, 1, 0), (5_000, 1, 0), (5_100, 1, 1)]),
            [Open, Open, Answer]
        );
    }
}
