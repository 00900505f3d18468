//! Access to the host: its clock, identity, configuration, log and network interfaces. The rest of
//! the agent gets these only from this crate, so that tests can substitute them.

pub mod clock;
pub mod config;
pub mod links;
pub mod log;
pub mod machine;
