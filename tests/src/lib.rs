//! The black-box test harness: real agents as processes.
//!
//! A test starts agents ([`Agent`], [`Fleet`]), talks to them over their sockets ([`Client`]) or
//! through the CLI ([`ProcessOutput`]), and waits for states with a timeout ([`eventually`]). Every agent has
//! its own temporary directory and port, dies with the test that started it, and prints the tail of
//! its log if that test fails. The harness depends only on the agent's public contract, not on its
//! code.
//!
//! [`netlab`] gives agents their own hosts, on networks that can be partitioned. [`hosts`] does the
//! same with whole hosts under systemd, with the package installed. [`acme`] adds a CA, name
//! servers and web servers to a fleet.
//!
//! [`sim`] runs the sans-IO core alone, without agents, through thousands of simulation runs with
//! injected faults.

pub mod acme;
pub mod agent;
pub mod bench;
pub mod binary;
pub mod client;
pub mod clients;
pub mod command;
pub mod compromised;
pub mod fleet;
pub mod freeze;
pub mod helper;
pub mod hosts;
pub mod netlab;
pub mod ports;
pub mod private_mounts;
pub mod process;
pub mod programs;
pub mod sim;
pub mod skip;
pub mod soak;
pub mod state_reports;
pub mod users;
pub mod wait;

pub use agent::Agent;
pub use client::{Client, RequestFailure};
pub use command::ProcessOutput;
pub use fleet::Fleet;
pub use netlab::{Lab, Layout};
pub use skip::{fail_missing_dependency, report_skip, require_programs};
pub use state_reports::StateReports;
pub use wait::eventually;

pub use self::programs::browser::Browser;
