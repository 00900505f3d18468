//! The tests of the store as a whole.

mod crash;
pub(crate) mod suite;
