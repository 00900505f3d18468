//! `peerage tree`, `peerage guests`, `peerage guest`, `peerage who-has` and `peerage node`.

mod choice;
pub(super) mod guest;
pub(super) mod list;
pub(super) mod node;
mod rows;
pub(super) mod tree;
