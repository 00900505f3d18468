//! This node's event feed. Subscribers receive settings changes and other events once each, in the
//! same order.

mod event;
mod ring;

pub use event::{FeedEvent, reason};
pub use ring::{
    Feed, FeedEntry, FeedItem, FeedMessage, FeedSubscription, InvalidCursorError, LAZY_BYTES_MAX,
};
