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

/// The outcome of one step of a [`Look`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Finding {
    /// An ACK arrived in this step. The check continues.
    Answer,
    /// Nothing is decided yet.
    Open,
    /// Everything was acknowledged, or nothing needs an ACK. The check is over.
    Done,
    /// No ACK arrived in time. The connection is suspect.
    Silent,
}

/// Tracks a connection from the moment that data is sent until it is acknowledged.
#[derive(Debug)]
pub struct Look {
    counts: Counts,
    /// Start of the current step.
    begun: Duration,
    /// Since when ack-eliciting data has been unacknowledged.
    unanswered: Option<Duration>,
    /// Whether an ACK arrived after data was last queued.
    is_answered: bool,
    /// Number of consecutive steps without activity.
    quiet: u32,
}

impl Look {
    /// Starts a check at `now`.
    pub fn new(counts: Counts, now: Duration) -> Self {
        Self { counts, begun: now, unanswered: None, is_answered: false, quiet: 0 }
    }

    /// Returns the step length for the given ACK timeout.
    pub fn step(patience: Duration) -> Duration {
        patience / STEPS
    }

    /// Evaluates the counters at the end of a step.
    pub fn after_step(&mut self, counts: Counts, patience: Duration, now: Duration) -> Finding {
        let step = Self::step(patience);
        let before = std::mem::replace(&mut self.counts, counts);
        let begun = std::mem::replace(&mut self.begun, now);
        let was_handed_more = counts.handed_over != before.handed_over;
        self.quiet = if counts == before { self.quiet + 1 } else { 0 };
        if counts.answers != before.answers {
            (self.unanswered, self.is_answered) = (None, !was_handed_more);
            return Finding::Answer;
        }
        if now.saturating_sub(begun) > step * 2 {
            // This host stalled, so ACKs that arrived meanwhile may not have been processed yet.
            (self.unanswered, self.is_answered) = (None, false);
        } else if counts.questions != before.questions {
            self.unanswered.get_or_insert(begun + step);
            self.is_answered = false;
        } else if was_handed_more {
            self.is_answered = false;
        }
        match self.unanswered {
            Some(since) if now.saturating_sub(since) >= patience - step => Finding::Silent,
            None if self.quiet >= if self.is_answered { 1 } else { STEPS } => Finding::Done,
            _ => Finding::Open,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Finding::{Answer, Done, Open, Silent};
    use super::*;

    /// Returns the outcome of each step, given as (end in milliseconds, ack-eliciting frames,
    /// ACKs).
    fn findings(steps: &[(u64, u64, u64)]) -> Vec<Finding> {
        let mut look = Look::new(Counts::default(), Duration::ZERO);
        let step = |&(ms, questions, answers): &(u64, u64, u64)| {
            let counts = Counts { handed_over: 0, questions, answers };
            look.after_step(counts, Duration::from_millis(400), Duration::from_millis(ms))
        };
        steps.iter().map(step).collect()
    }

    #[test]
    fn a_question_is_answered_or_the_connection_is_in_doubt_after_the_patience() {
        assert_eq!(findings(&[(100, 1, 1), (200, 1, 1)]), [Answer, Done]);
        let unanswered = [(100, 1, 0), (200, 2, 0), (300, 2, 0), (400, 3, 0)];
        assert_eq!(findings(&unanswered), [Open, Open, Open, Silent]);
    }

    #[test]
    fn a_host_that_stood_still_doubts_nobody() {
        assert_eq!(findings(&[(100, 1, 0), (5_000, 1, 0), (5_100, 1, 1)]), [Open, Open, Answer]);
    }
}
