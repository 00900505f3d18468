//! This node's event feed. Subscribers receive settings changes and other events once each, in the
//! same order.

mod happening;
mod ring;

pub use happening::{Happening, reason};
pub use ring::{Feed, Following, Held, LAZY_BYTES_MAX, Next, NoPlace, Numbered};
