//! The local host: its configuration, its allowlist and its setup.

mod allowlist;
mod setup;
