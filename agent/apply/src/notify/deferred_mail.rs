//! Mail that a server deferred for one recipient while it accepted it for others, as greylisting
//! does. The sender retries for that recipient alone. The backlog is kept in memory only.

use std::collections::BTreeMap;
use std::time::Duration;

use peerage_monitor_proto::notify::NotificationMessage;
use peerage_types::backoff::Backoff;

const RETRY: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(1800));

/// Maximum number of retries, which with [`RETRY`] span about a day.
const RETRIES_MAX: u32 = 54;

/// Maximum number of notifications kept for one recipient. The oldest are dropped first.
const MESSAGES_MAX: usize = 256;

/// The deferred notifications of one target, by recipient.
#[derive(Default)]
pub(super) struct DeferredMail(BTreeMap<String, Backlog>);

/// The notifications that one recipient has yet to get.
#[derive(Default)]
pub(super) struct Backlog {
    pub(super) messages: Vec<NotificationMessage>,
    retries: u32,
    due: Duration,
}

impl Backlog {
    pub(super) fn new(messages: Vec<NotificationMessage>) -> Self {
        Self { messages, ..Self::default() }
    }
}

impl DeferredMail {
    /// Schedules a retry, and returns the number of notifications that were dropped instead.
    pub(super) fn defer(
        &mut self,
        recipient: String,
        mut backlog: Backlog,
        now: Duration,
    ) -> usize {
        if backlog.retries >= RETRIES_MAX {
            return backlog.messages.len();
        }
        backlog.due = now + RETRY.wait(backlog.retries);
        if let Some(waiting) = self.0.remove(&recipient) {
            (backlog.retries, backlog.due) =
                (backlog.retries, backlog.due).max((waiting.retries, waiting.due));
            backlog.messages.extend(waiting.messages);
            backlog.messages.sort_by_key(|message| message.notification.at_ms);
        }
        let dropped = backlog.messages.len().saturating_sub(MESSAGES_MAX);
        backlog.messages.drain(..dropped);
        self.0.insert(recipient, backlog);
        dropped
    }

    /// Removes and returns the backlogs whose retry is due.
    pub(super) fn take_due(&mut self, now: Duration) -> Vec<(String, Backlog)> {
        self.0
            .extract_if(.., |_, backlog| backlog.due <= now)
            .map(|(to, backlog)| (to, Backlog { retries: backlog.retries + 1, ..backlog }))
            .collect()
    }

    /// Returns when the next retry is due.
    pub(super) fn deadline(&self) -> Option<Duration> {
        self.0.values().map(|backlog| backlog.due).min()
    }
}
