//! Garbage collection: the watermark, and the round in which the members agree on it.

pub(crate) mod round;
pub mod watermark;
