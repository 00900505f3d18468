//! The operations on guests, tags and maintenance.

mod actions;
mod maintenance;
mod query;
mod tree;
