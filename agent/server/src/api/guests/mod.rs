//! The operations on guests, tags and maintenance.

mod looking;
mod maintenance;
mod steering;
mod tree;
