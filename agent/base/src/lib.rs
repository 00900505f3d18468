//! Utilities for the agent's other crates: a caching DNS resolver, an HTTP client connection,
//! passphrase encryption, log throttling, atomic file replacement, a process runner, route lookups,
//! type-erased tasks and a bulkhead for calls that can hang.

pub mod age;
pub mod atomic_file;
pub mod blocking;
pub mod descriptor;
pub mod http;
pub mod log_throttle;
pub mod process;
pub mod resolver;
pub mod restic;
pub mod route;
pub mod ssh_banner;
pub mod task;
pub mod tls;
pub mod transient_unit;
