//! Tests with real agent processes.
//!
//! Tests that need root, an external tool or a long wait are in modules named `system`, which are
//! compiled only with the `system` feature. So are the modules named `long`, whose tests take minutes
//! or limit real time. All other tests use loopback and need only Rust.

mod api;
mod cluster;
mod cluster_backups;
mod consoles;
mod demo;
mod deploy;
mod dns_plugins;
mod guests;
mod host_registration;
mod images;
#[cfg(feature = "system")]
mod long;
mod monitor;
mod operator_errors;
mod proxies;
mod remote;
mod revocations;
mod rollouts;
mod settings;
mod signals;
mod store;
#[cfg(feature = "system")]
mod system;
mod versions;
