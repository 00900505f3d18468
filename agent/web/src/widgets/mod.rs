//! The parts from which pages are built.

mod age;
pub(crate) mod filter;
pub(crate) mod form;
pub(crate) mod gauge;
pub(crate) mod guest_kind;
pub(crate) mod input;
pub(crate) mod layout;
pub(crate) mod maintenance_choice;
pub(crate) mod markdown;
pub(crate) mod merge;
pub(crate) mod pool_tree;
pub(crate) mod qr;
pub(crate) mod setup;
pub(crate) mod table;
pub(crate) mod tag_style;
pub(crate) mod value;
