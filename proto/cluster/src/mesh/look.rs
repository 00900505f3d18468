//! Finds out whether a peer answers on its connection. QUIC confirms within milliseconds what
//! arrives. So a connection on which something was sent and nothing was confirmed for a while is in
//! doubt, long before QUIC itself would give it up, and even if the path fails in one direction
//! only.

use std::time::Duration;

/// Into how many steps the time for an answer is divided; the caller looks once in each.
const STEPS: u32 = 4;

/// What was counted on a connection since it began.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// How often something was handed to the connection.
    pub handed_over: u64,
    /// How many frames were sent that the peer confirms if they arrive.
    pub questions: u64,
    /// How often the peer confirmed something.
    pub answers: u64,
}

/// What a step of a [`Look`] found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Finding {
    /// An answer came in this step; the look goes on.
    Answer,
    /// Nothing is decided yet.
    Open,
    /// All was answered, or nothing asks for an answer: the look is over.
    Done,
    /// No answer came in time: the connection is in doubt.
    Silent,
}

/// A look for answers, from the moment when something is sent until it is answered.
#[derive(Debug)]
pub struct Look {
    counts: Counts,
    /// When the present step began.
    begun: Duration,
    /// Since when nothing was answered though something was asked.
    unanswered: Option<Duration>,
    /// Whether an answer came after the last thing that was handed over.
    is_answered: bool,
    /// For how many steps nothing happened.
    quiet: u32,
}

impl Look {
    /// A look that begins now.
    pub fn new(counts: Counts, now: Duration) -> Self {
        Self { counts, begun: now, unanswered: None, is_answered: false, quiet: 0 }
    }

    /// How long one step is, where an answer may take so long.
    pub fn step(patience: Duration) -> Duration {
        patience / STEPS
    }

    /// A step of this patience has ended, with these counts.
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
            // This host stood still, so answers that came meanwhile may not have been read yet.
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

    /// What is found in steps that end at these milliseconds, with so many questions and answers.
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
