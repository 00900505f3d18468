//! Publishes membership events to the event feed.

use peerage_host::clock::Clock;

use crate::feed::{Feed, FeedEvent};

/// The sink for membership events.
#[derive(Clone)]
pub struct EventSink {
    pub(super) feed: Feed<FeedEvent>,
    pub(super) clock: Clock,
}

impl EventSink {
    /// Publishes an event with the current time.
    pub(super) fn publish(&self, event: FeedEvent) {
        self.feed.publish(event, self.clock.now().wall_ms);
    }

    /// Publishes an event about a member, as observed by this node.
    pub fn publish_member_event(&self, member: &str, kind: &'static str, message: String) {
        self.publish(FeedEvent::local_observation(kind, member, message));
    }
}
