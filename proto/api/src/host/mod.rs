//! The local host: its configuration, its allowlist and its setup.

pub mod allowlist;
pub mod setup;
