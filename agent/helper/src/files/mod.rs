//! Writes files as root, without following the links of other users.

mod attributes;
pub mod nofollow;
pub(crate) mod write;
