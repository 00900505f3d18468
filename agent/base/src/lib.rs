//! Utilities for the agent's other crates: a caching DNS resolver, an HTTP client connection,
//! passphrase encryption, log throttling and atomic file replacement.

pub mod age;
pub mod atomic_file;
mod compat;
pub mod http;
pub mod log_throttle;
pub mod resolver;
