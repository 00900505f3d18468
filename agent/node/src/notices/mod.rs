//! Notices: active alerts about this node that need an operator, such as a full disk, clock skew or
//! loss of connectivity.
//!
//! The code that detects a condition sets it here, as often as it likes, and clears it when it is
//! resolved. The notice then appears in `status`, produces an event when it begins and ends, and is
//! gossiped to all nodes as node metadata. It is logged once, and repeated failures are logged as a
//! count at growing intervals. The logic is in `peerage_types::notice`.

mod descriptors;
mod disk;
#[cfg(any(test, feature = "test-util"))]
pub mod testing;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use peerage_host::clock::Clock;
use peerage_types::notice::{ActiveNotices, NoticeReport, NoticeText, NoticeTopic};
use peerage_types::time::HumanDuration;
use serde_json::json;
use tokio::sync::watch;
use tracing::{error, info, warn};

use crate::feed::{Feed, FeedEvent};

pub use descriptors::watch_descriptors;
pub use disk::watch_disk;

/// The active parts of notices, by topic and source.
type Parts = BTreeMap<(NoticeTopic, &'static str), NoticeText>;

fn first_part(parts: &Parts, topic: NoticeTopic) -> Option<NoticeText> {
    parts.iter().find(|((part_topic, _), _)| *part_topic == topic).map(|(_, text)| text.clone())
}

/// A handle for reading and setting the active notices. Cheap to clone.
#[derive(Clone)]
pub struct Notices {
    active: watch::Sender<ActiveNotices>,
    parts: Arc<Mutex<Parts>>,
    events: Feed<FeedEvent>,
    clock: Clock,
    name: Arc<dyn Fn() -> String + Send + Sync>,
}

impl Notices {
    /// Creates an empty set of notices. `name` returns the current name of this node.
    pub fn new(
        events: Feed<FeedEvent>,
        clock: Clock,
        name: impl Fn() -> String + Send + Sync + 'static,
    ) -> Self {
        Self {
            active: watch::Sender::default(),
            parts: Arc::default(),
            events,
            clock,
            name: Arc::new(name),
        }
    }

    /// Sets the notice of this topic, or clears it with `None`. Call it whenever the state may have
    /// changed; an unchanged state is not reported again.
    pub fn set(&self, topic: NoticeTopic, state: Option<NoticeText>) {
        let now = self.clock.now();
        self.update_and_report(topic, |active| active.set(topic, state, now));
    }

    /// Like [`Notices::set`], with a message and its hint, for a topic that several sources raise.
    /// The notice shows the first source by name, and lasts while any has a problem. The start of
    /// each problem is an event.
    pub fn set_part(&self, topic: NoticeTopic, source: &'static str, state: Option<(&str, &str)>) {
        let mut parts = self.parts.lock().unwrap_or_else(PoisonError::into_inner);
        let was_topic_active = first_part(&parts, topic).is_some();
        let previous_part = parts.remove(&(topic, source));
        if let Some((message, hint)) = state {
            if previous_part.is_none() && was_topic_active {
                self.report_newly_affected(topic, format!("{message}; {hint}"));
            }
            parts.insert((topic, source), NoticeText::new(message, hint));
        }
        self.set(topic, first_part(&parts, topic));
        self.share_current(topic);
    }

    /// Shares the current message of a notice with other nodes, which otherwise keep its first one.
    pub fn share_current(&self, topic: NoticeTopic) {
        self.active.send_if_modified(|active| active.share_current(topic));
    }

    /// Like [`Notices::set`], but logs nothing and emits no event. For conditions that have their
    /// own event kind.
    pub fn set_silently(&self, topic: NoticeTopic, state: Option<NoticeText>) {
        let now = self.clock.now();
        self.active.send_modify(|active| drop(active.set(topic, state, now)));
    }

    /// Records an occurrence of a failure and activates its notice. Occurrences are counted.
    pub fn record_occurrence(&self, topic: NoticeTopic, state: NoticeText) {
        let now = self.clock.now();
        self.update_and_report(topic, |active| active.record_occurrence(topic, state, now));
    }

    /// Logs `text` and emits it as an event. Used when the problem behind an active notice starts
    /// to affect one more item.
    pub fn report_newly_affected(&self, topic: NoticeTopic, text: String) {
        warn!("{text}");
        self.emit_event(topic, text, "begins");
    }

    /// Removes notices whose subject no longer exists. The event says that the notice ended, not
    /// that the problem was fixed.
    pub fn forget(&self, topics: &[NoticeTopic]) {
        self.parts
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .retain(|(topic, _), _| !topics.contains(topic));
        let mut forgotten = Vec::new();
        self.active.send_if_modified(|active| {
            forgotten = active.forget(topics);
            !forgotten.is_empty()
        });
        for topic in forgotten {
            self.emit_event(topic, "this notice no longer applies".to_owned(), "ends");
        }
    }

    /// Returns a watch on the active notices.
    pub fn subscribe(&self) -> watch::Receiver<ActiveNotices> {
        self.active.subscribe()
    }

    fn update_and_report(
        &self,
        topic: NoticeTopic,
        change: impl FnOnce(&mut ActiveNotices) -> Option<NoticeReport>,
    ) {
        let mut transition = None;
        self.active.send_if_modified(|active| {
            let before = active.clone();
            transition = change(active);
            *active != before
        });
        match transition {
            None => {}
            Some(NoticeReport::Begins { message, hint }) => {
                let text = format!("{message}; {hint}");
                if topic.is_critical() {
                    error!("{text}")
                } else {
                    warn!("{text}")
                }
                self.emit_event(topic, text, "begins");
            }
            Some(NoticeReport::Again { message, times, lasted }) => {
                warn!("{message} ({times} times in {})", HumanDuration(lasted));
            }
            Some(NoticeReport::Ends { times, lasted }) => {
                let lasted = HumanDuration(lasted);
                let times = if times > 1 { format!(", {times} times") } else { String::new() };
                info!("{} (it lasted {lasted}{times})", topic.resolved_message());
                self.emit_event(topic, topic.resolved_message().to_owned(), "ends");
            }
        }
    }

    fn emit_event(&self, topic: NoticeTopic, message: String, phase: &str) {
        let event = FeedEvent::local_observation(topic.kind(), &(self.name)(), message);
        let event =
            FeedEvent { data: json!({ "notice": phase, "topic": topic.as_str() }), ..event };
        self.events.publish(event, self.clock.now().wall_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::testing::{emitted_events, notices};
    use super::*;

    #[tokio::test]
    async fn source_neither_hides_nor_ends_the_problem_of_another() {
        let (notices, events) = notices();
        let set = |source, is_on: bool| {
            notices.set_part(NoticeTopic::Backups, source, is_on.then_some((source, "fix it")))
        };
        for (source, is_on) in [("a", true), ("b", false), ("b", true), ("b", true), ("a", false)] {
            set(source, is_on);
        }
        assert_eq!(emitted_events(&events).await, ["backups a; fix it", "backups b; fix it"]);
        set("b", false);
        assert_eq!(notices.subscribe().borrow().active().count(), 0);
    }

    #[tokio::test]
    async fn notice_emits_begin_and_end_events_and_is_listed_between() {
        let (notices, events) = notices();
        let full = || NoticeText::new("the disk is full", "free some space");
        notices.record_occurrence(NoticeTopic::Disk, full());
        notices.record_occurrence(NoticeTopic::Disk, full());
        let shown = notices.subscribe().borrow().clone();
        let shown: Vec<_> = shown.active().map(|(k, n)| (k, n.times)).collect();
        assert_eq!(shown, [(NoticeTopic::Disk, 2)]);
        notices.set(NoticeTopic::Disk, None);
        notices.set(NoticeTopic::Disk, None);
        assert_eq!(notices.subscribe().borrow().active().count(), 0);
        let expected =
            ["disk the disk is full; free some space", "disk writing to the disk works again"];
        assert_eq!(emitted_events(&events).await, expected);
    }
}
