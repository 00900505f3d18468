//! Utilities for the agent's other crates: a caching DNS resolver, an HTTP client connection,
//! passphrase encryption, log throttling, atomic file replacement, a process runner and route lookups.

pub mod age;
pub mod atomic_file;
mod compat;
pub mod http;
pub mod log_throttle;
pub mod process;
pub mod resolver;
pub mod route;
