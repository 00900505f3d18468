//! The operations on guests, tags and maintenance.

mod actions;
mod maintenance;
mod power;
mod query;
mod tree;
