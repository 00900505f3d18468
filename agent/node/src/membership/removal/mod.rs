//! Tells a removed node of its removal, and handles the removal of this one.

pub(crate) mod notify;
pub(crate) mod refute;
pub(crate) mod rejections;
