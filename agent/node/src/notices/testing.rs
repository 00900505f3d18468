//! Test fixtures for notices.

use peerage_host::clock::Clock;

use super::Notices;
use crate::feed::{Feed, Happening, Next};

/// Returns the notices and the event feed of a node named `pve-1`.
pub fn notices() -> (Notices, Feed<Happening>) {
    let happenings = Feed::new(1, Happening::bytes);
    (Notices::new(happenings.clone(), Clock::start(), || "pve-1".into()), happenings)
}

/// Returns the events emitted so far, each as `kind message`.
pub async fn told(happenings: &Feed<Happening>) -> Vec<String> {
    let mut following = happenings.follow(None, false).unwrap();
    let mut told = Vec::new();
    while let Some(Next::Thing(numbered)) = following.next.recv().await {
        told.push(format!("{} {}", numbered.thing.kind, numbered.thing.message));
    }
    told
}
