//! Test fixtures for notices.

use peerage_host::clock::Clock;

use super::Notices;
use crate::feed::{Feed, Happening, Next};

/// Notices of a node `pve-1`, and the feed of its happenings.
pub fn notices() -> (Notices, Feed<Happening>) {
    let happenings = Feed::new(1, Happening::bytes);
    (Notices::new(happenings.clone(), Clock::start(), || "pve-1".into()), happenings)
}

/// What was told so far, as `kind message`.
pub async fn told(happenings: &Feed<Happening>) -> Vec<String> {
    let mut following = happenings.follow(None, false).unwrap();
    let mut told = Vec::new();
    while let Some(Next::Thing(numbered)) = following.next.recv().await {
        told.push(format!("{} {}", numbered.thing.kind, numbered.thing.message));
    }
    told
}
