//! Utilities for the agent's other crates: a caching DNS resolver, an HTTP client connection,
//! passphrase encryption and log throttling.

pub mod age;
mod compat;
pub mod http;
pub mod log_throttle;
pub mod resolver;
