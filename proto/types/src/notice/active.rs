//! The set of active notices, and the rules for when to log them or emit an event.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{NoticeTopic, SharedNotice};
use crate::log_throttle::RepeatSchedule;
use crate::redact::redact;
use crate::time::Now;

/// The description of a problem: a message, a hint on what to do, and a severity grade.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoticeText {
    message: String,
    hint: String,
    grade: u8,
}

impl NoticeText {
    /// Creates a description from a message and a hint on what to do. If the message changes while
    /// the notice is active, the new text is shown but not reported again.
    pub fn new(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { message: redact(&message.into()), hint: redact(&hint.into()), grade: 0 }
    }

    /// Sets the severity grade. An active notice is reported again when its grade changes.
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
    /// Advice for the operator on how to fix the problem.
    pub hint: String,
    /// When the problem began, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// How many times the problem has occurred since it began.
    pub times: u64,
    /// The message as last reported.
    reported_message: String,
    grade: u8,
    started_at: Duration,
    reminder: RepeatSchedule,
}

/// A change of a notice that should be reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NoticeReport {
    /// The notice became active or changed its grade. Log it and emit an event.
    Begins {
        /// The description of the problem.
        message: String,
        /// Advice for the operator on how to fix the problem.
        hint: String,
    },
    /// The problem keeps recurring. Only log it.
    Again {
        /// The description of the problem.
        message: String,
        /// How many times the problem has occurred.
        times: u64,
        /// How long the notice has been active.
        lasted: Duration,
    },
    /// The notice has ended. Log it and emit an event.
    Ends {
        /// How many times the problem occurred.
        times: u64,
        /// How long the notice was active.
        lasted: Duration,
    },
}

/// The active notices, at most one of each topic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ActiveNotices(BTreeMap<NoticeTopic, Notice>);

impl ActiveNotices {
    /// Sets the current condition for `topic`, or clears it with `None`. Returns what to report, if
    /// anything.
    pub fn set(
        &mut self,
        topic: NoticeTopic,
        state: Option<NoticeText>,
        now: Now,
    ) -> Option<NoticeReport> {
        let Some(state) = state else {
            let ended = self.0.remove(&topic)?;
            let lasted = now.mono.saturating_sub(ended.started_at);
            return Some(NoticeReport::Ends { times: ended.times, lasted });
        };
        let NoticeText { message, hint, grade } = state;
        let begins = NoticeReport::Begins { message: message.clone(), hint: hint.clone() };
        match self.0.get_mut(&topic) {
            Some(notice) if notice.grade == grade => {
                (notice.message, notice.hint) = (message, hint);
                None
            }
            Some(notice) => {
                (notice.reported_message, notice.grade) = (message.clone(), grade);
                (notice.message, notice.hint) = (message, hint);
                Some(begins)
            }
            None => {
                let notice = Notice {
                    reported_message: message.clone(),
                    message,
                    hint,
                    since_ms: now.wall_ms,
                    times: 1,
                    grade,
                    started_at: now.mono,
                    reminder: RepeatSchedule::first(now.mono),
                };
                self.0.insert(topic, notice);
                Some(begins)
            }
        }
    }

    /// Records another occurrence of a condition. Every occurrence is counted, but only a few are
    /// reported.
    pub fn record_occurrence(
        &mut self,
        topic: NoticeTopic,
        state: NoticeText,
        now: Now,
    ) -> Option<NoticeReport> {
        let was_active = self.0.contains_key(&topic);
        let report = self.set(topic, Some(state), now);
        if !was_active {
            // `set` has counted the first occurrence.
            return report;
        }
        let Some(notice) = self.0.get_mut(&topic) else { return report };
        notice.times += 1;
        if report.is_some() || !notice.reminder.is_due(now.mono) {
            return report;
        }
        notice.reminder.record_repeat(now.mono);
        let lasted = now.mono.saturating_sub(notice.started_at);
        Some(NoticeReport::Again { message: notice.message.clone(), times: notice.times, lasted })
    }

    /// Removes these notices without reporting their end, for when they no longer
    /// apply. Returns the topics that were active.
    pub fn forget(&mut self, topics: &[NoticeTopic]) -> Vec<NoticeTopic> {
        let mut forgotten = Vec::new();
        for topic in topics {
            if self.0.remove(topic).is_some() {
                forgotten.push(*topic);
            }
        }
        forgotten
    }

    /// Iterates over the active notices, most severe first.
    pub fn active(&self) -> impl Iterator<Item = (NoticeTopic, &Notice)> {
        self.0.iter().map(|(topic, notice)| (*topic, notice))
    }

    /// Makes [`Self::to_shared`] carry the current message of a notice. Returns whether that
    /// differs from the message that was shared before.
    pub fn share_current(&mut self, topic: NoticeTopic) -> bool {
        let Some(notice) = self.0.get_mut(&topic) else { return false };
        let was_outdated = notice.reported_message != notice.message;
        notice.reported_message.clone_from(&notice.message);
        was_outdated
    }

    /// Returns the notices to share with other nodes. Each carries its last reported message and
    /// not its current one, so that a number that keeps changing in the message causes no network
    /// traffic.
    pub fn to_shared(&self) -> Vec<SharedNotice> {
        self.active()
            .map(|(topic, notice)| SharedNotice::new(topic, &notice.reported_message))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DISK: NoticeTopic = NoticeTopic::Disk;

    fn at_secs(seconds: u64) -> Now {
        Now { mono: Duration::from_secs(seconds), wall_ms: 1000 * seconds }
    }

    fn disk_full_text(message: &str) -> NoticeText {
        NoticeText::new(message, "free some space")
    }

    fn begin_report(message: &str) -> Option<NoticeReport> {
        Some(NoticeReport::Begins { message: message.into(), hint: "free some space".into() })
    }

    #[test]
    fn start_and_end_are_reported_once() {
        let mut notices = ActiveNotices::default();
        assert_eq!(
            notices.set(DISK, Some(disk_full_text("full")), at_secs(0)),
            begin_report("full")
        );
        assert_eq!(notices.set(DISK, Some(disk_full_text("fuller")), at_secs(5)), None);
        let shown: Vec<_> = notices.active().map(|(_, n)| (&*n.message, n.since_ms)).collect();
        assert_eq!(shown, [("fuller", 0)]);
        assert_eq!(
            notices.to_shared(),
            [SharedNotice::new(DISK, "full")],
            "a figure that changes is no news"
        );
        let ends = NoticeReport::Ends { times: 1, lasted: Duration::from_secs(9) };
        assert_eq!(notices.set(DISK, None, at_secs(9)), Some(ends));
        assert_eq!(notices.set(DISK, None, at_secs(10)), None);
    }

    #[test]
    fn grade_change_is_reported_again() {
        let mut notices = ActiveNotices::default();
        notices.set(DISK, Some(disk_full_text("nearly full")), at_secs(0));
        assert_eq!(
            notices.set(DISK, Some(disk_full_text("full").grade(1)), at_secs(5)),
            begin_report("full")
        );
        assert_eq!(notices.to_shared(), [SharedNotice::new(DISK, "full")]);
    }

    /// A full disk must not cause two log lines per second for as long as it is full.
    #[test]
    fn frequent_failure_is_counted_but_rarely_reported() {
        let mut notices = ActiveNotices::default();
        let day = 24 * 3600;
        let reports: Vec<_> = (0..2 * day)
            .filter_map(|n| notices.record_occurrence(DISK, disk_full_text("full"), at_secs(n / 2)))
            .collect();
        assert_eq!(reports[0], begin_report("full").unwrap());
        let counts: Vec<_> = reports[1..]
            .iter()
            .map(|report| match report {
                NoticeReport::Again { times, lasted, .. } => (*times, lasted.as_secs()),
                other => panic!("{other:?}"),
            })
            .collect();
        assert_eq!(counts[..3], [(121, 60), (361, 180), (841, 420)]);
        assert!(counts.len() < 13, "{counts:?}");
        assert_eq!(notices.active().next().unwrap().1.times, 2 * day);
    }

    #[test]
    fn notices_are_ordered_by_severity_and_can_be_removed() {
        let mut notices = ActiveNotices::default();
        for topic in [NoticeTopic::Clock, NoticeTopic::Peers, NoticeTopic::Name] {
            notices.set(topic, Some(disk_full_text("x")), at_secs(0));
        }
        let topics: Vec<_> = notices.active().map(|(topic, _)| topic).collect();
        assert_eq!(topics, [NoticeTopic::Peers, NoticeTopic::Clock, NoticeTopic::Name]);
        let forgotten = notices.forget(&[NoticeTopic::Peers, NoticeTopic::Disk]);
        assert_eq!(forgotten, [NoticeTopic::Peers]);
        assert_eq!(notices.set(NoticeTopic::Peers, None, at_secs(1)), None);
    }
}
