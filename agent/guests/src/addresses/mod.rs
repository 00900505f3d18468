//! The addresses of guests, from their agents and from their traffic.

pub(crate) mod agent;
pub(crate) mod observed;
