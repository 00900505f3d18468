//! The set of active notices, and the rules for when to log them or emit an event.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{NoticeKind, Told};
use crate::repeats::Again;
use crate::time::Now;

/// The description of a condition: a message, a hint and a grade.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct State {
    message: String,
    hint: String,
    grade: u8,
}

impl State {
    /// Creates a description from a message and a hint on what to do. If the message changes while
    /// the notice is active, the new text is shown but not reported again.
    pub fn new(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { message: message.into(), hint: hint.into(), grade: 0 }
    }

    /// Sets the grade. A notice is reported again when its grade changes.
    #[must_use]
    pub fn grade(self, grade: u8) -> Self {
        Self { grade, ..self }
    }
}

/// An active notice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    /// The description of the problem.
    pub message: String,
    /// What to do about it.
    pub hint: String,
    /// When it began, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// How many times it has occurred since then.
    pub times: u64,
    /// The message as last reported.
    told: String,
    grade: u8,
    begun: Duration,
    say: Again,
}

/// A change of a notice that should be reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Said {
    /// The notice became active or changed its grade. Log it and emit an event.
    Begins {
        /// The description of the problem.
        message: String,
        /// What to do about it.
        hint: String,
    },
    /// The problem keeps recurring. Only log it.
    Again {
        /// The description of the problem.
        message: String,
        /// How many times it has occurred.
        times: u64,
        /// How long the notice has been active.
        lasted: Duration,
    },
    /// The notice has ended. Log it and emit an event.
    Ends {
        /// How many times it occurred.
        times: u64,
        /// How long the notice was active.
        lasted: Duration,
    },
}

/// The active notices, at most one of each kind.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Board(BTreeMap<NoticeKind, Notice>);

impl Board {
    /// Sets the current condition for `kind`, or clears it with `None`. Returns what to report, if
    /// anything.
    pub fn set(&mut self, kind: NoticeKind, state: Option<State>, now: Now) -> Option<Said> {
        let Some(state) = state else {
            let ended = self.0.remove(&kind)?;
            let lasted = now.mono.saturating_sub(ended.begun);
            return Some(Said::Ends { times: ended.times, lasted });
        };
        let State { message, hint, grade } = state;
        let begins = Said::Begins { message: message.clone(), hint: hint.clone() };
        match self.0.get_mut(&kind) {
            Some(notice) if notice.grade == grade => {
                (notice.message, notice.hint) = (message, hint);
                None
            }
            Some(notice) => {
                (notice.told, notice.grade) = (message.clone(), grade);
                (notice.message, notice.hint) = (message, hint);
                Some(begins)
            }
            None => {
                let notice = Notice {
                    told: message.clone(),
                    message,
                    hint,
                    since_ms: now.wall_ms,
                    times: 1,
                    grade,
                    begun: now.mono,
                    say: Again::first(now.mono),
                };
                self.0.insert(kind, notice);
                Some(begins)
            }
        }
    }

    /// Records another occurrence of a condition. Every occurrence is counted, but only a few are
    /// reported.
    pub fn again(&mut self, kind: NoticeKind, state: State, now: Now) -> Option<Said> {
        let stood = self.0.contains_key(&kind);
        let said = self.set(kind, Some(state), now);
        let Some(notice) = self.0.get_mut(&kind).filter(|_| stood) else { return said };
        notice.times += 1;
        if said.is_some() || !notice.say.is_due(now.mono) {
            return said;
        }
        notice.say.said(now.mono);
        let (message, times) = (notice.message.clone(), notice.times);
        Some(Said::Again { message, times, lasted: now.mono.saturating_sub(notice.begun) })
    }

    /// Silently removes notices whose subject no longer exists. Returns the kinds that were active.
    pub fn forget(&mut self, kinds: &[NoticeKind]) -> Vec<NoticeKind> {
        kinds.iter().filter(|kind| self.0.remove(kind).is_some()).copied().collect()
    }

    /// Iterates over the active notices, most severe first.
    pub fn standing(&self) -> impl Iterator<Item = (NoticeKind, &Notice)> {
        self.0.iter().map(|(kind, notice)| (*kind, notice))
    }

    /// Returns the notices to share with other nodes. Each has its last reported message, so that a
    /// changing number does not cause new traffic.
    pub fn told(&self) -> Vec<Told> {
        self.standing().map(|(kind, notice)| Told::new(kind, &notice.told)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DISK: NoticeKind = NoticeKind::Disk;

    fn at(seconds: u64) -> Now {
        Now { mono: Duration::from_secs(seconds), wall_ms: 1000 * seconds }
    }

    fn full(message: &str) -> State {
        State::new(message, "free some space")
    }

    fn begins(message: &str) -> Option<Said> {
        Some(Said::Begins { message: message.into(), hint: "free some space".into() })
    }

    #[test]
    fn a_beginning_and_an_end_are_said_once() {
        let mut board = Board::default();
        assert_eq!(board.set(DISK, Some(full("full")), at(0)), begins("full"));
        assert_eq!(board.set(DISK, Some(full("fuller")), at(5)), None);
        let shown: Vec<_> = board.standing().map(|(_, n)| (&*n.message, n.since_ms)).collect();
        assert_eq!(shown, [("fuller", 0)]);
        assert_eq!(board.told(), [Told::new(DISK, "full")], "a figure that changes is no news");
        let ends = Said::Ends { times: 1, lasted: Duration::from_secs(9) };
        assert_eq!(board.set(DISK, None, at(9)), Some(ends));
        assert_eq!(board.set(DISK, None, at(10)), None);
    }

    #[test]
    fn another_grade_is_told_anew() {
        let mut board = Board::default();
        board.set(DISK, Some(full("nearly full")), at(0));
        assert_eq!(board.set(DISK, Some(full("full").grade(1)), at(5)), begins("full"));
        assert_eq!(board.told(), [Told::new(DISK, "full")]);
    }

    /// A full disk must not cause two log lines per second for as long as it is full.
    #[test]
    fn what_fails_twice_a_second_for_a_day_is_said_a_few_times_and_counted() {
        let mut board = Board::default();
        let day = 24 * 3600;
        let said: Vec<_> =
            (0..2 * day).filter_map(|n| board.again(DISK, full("full"), at(n / 2))).collect();
        assert_eq!(said[0], begins("full").unwrap());
        let counts: Vec<_> = said[1..]
            .iter()
            .map(|said| match said {
                Said::Again { times, lasted, .. } => (*times, lasted.as_secs()),
                other => panic!("{other:?}"),
            })
            .collect();
        assert_eq!(counts[..3], [(121, 60), (361, 180), (841, 420)]);
        assert!(counts.len() < 13, "{counts:?}");
        assert_eq!(board.standing().next().unwrap().1.times, 2 * day);
    }

    #[test]
    fn the_gravest_stands_first_and_what_is_forgotten_stands_no_more() {
        let mut board = Board::default();
        for kind in [NoticeKind::Clock, NoticeKind::Peers, NoticeKind::Name] {
            board.set(kind, Some(full("x")), at(0));
        }
        let kinds: Vec<_> = board.standing().map(|(kind, _)| kind).collect();
        assert_eq!(kinds, [NoticeKind::Peers, NoticeKind::Clock, NoticeKind::Name]);
        let forgotten = board.forget(&[NoticeKind::Peers, NoticeKind::Disk]);
        assert_eq!(forgotten, [NoticeKind::Peers]);
        assert_eq!(board.set(NoticeKind::Peers, None, at(1)), None);
    }
}
