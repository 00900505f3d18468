//! `peerage tree`, `peerage guests`, `peerage guest`, `peerage who-has` and `peerage node`.

pub(super) mod guest;
pub(super) mod list;
pub(super) mod node;
mod rows;
mod selector;
pub(super) mod tree;
