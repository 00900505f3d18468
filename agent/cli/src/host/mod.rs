//! The local host: its configuration, its allowlist and its setup.

pub(crate) mod agent;
pub(crate) mod allowlist;
pub mod config;
pub(crate) mod helper;
pub(crate) mod setup;
