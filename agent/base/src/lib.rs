//! Utilities for the agent's other crates: a caching DNS resolver and log throttling.

pub mod log_throttle;
pub mod resolver;
