//! This node's event feed. Every subscriber receives each settings change and event exactly once,
//! and all subscribers see the same order.

mod event;
mod ring;

pub use event::{FeedEvent, reason};
pub use ring::{
    Feed, FeedEntry, FeedItem, FeedMessage, FeedSubscription, InvalidCursorError, LAZY_BYTES_MAX,
};
