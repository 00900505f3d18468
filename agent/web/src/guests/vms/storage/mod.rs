//! Storages, their contents, and their moves.

mod content;
pub(crate) mod relocation;
