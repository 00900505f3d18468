//! Test fixtures for notices.

use peerage_host::clock::Clock;

use super::Notices;
use crate::feed::{Feed, FeedEvent, FeedMessage};

/// Returns the notices and the event feed of a node named `pve-1`.
pub fn notices() -> (Notices, Feed<FeedEvent>) {
    let events = Feed::new(1, FeedEvent::bytes);
    (Notices::new(events.clone(), Clock::start(), || "pve-1".into()), events)
}

/// Returns the events emitted so far, each as `kind message`.
pub async fn emitted_events(events: &Feed<FeedEvent>) -> Vec<String> {
    let mut following = events.follow(None, false).unwrap();
    let mut lines = Vec::new();
    while let Some(FeedMessage::Thing(numbered)) = following.next.recv().await {
        lines.push(format!("{} {}", numbered.thing.kind, numbered.thing.message));
    }
    lines
}
