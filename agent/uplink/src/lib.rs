//! Puts a host's VMs on its LAN, by moving the configuration of the uplink onto a bridge.
//!
//! [`inspect`] only reads. [`apply`] and [`undo`] hand the change to the guard, a transient systemd
//! service that rolls it back unless the host is seen to work as before. All functions block.
//!
//! `obstacles` rules out hosts, and `managers` converts the configuration into a reversible `change`.
//! `client` passes that to the `guard`, which compares a `snapshot` and `probe`s the gateway.

mod change;
mod client;
mod command;
mod devices;
mod error;
mod files;
mod forwarding;
mod guard;
mod ini;
mod inspection;
mod managers;
mod obstacles;
mod probe;
mod snapshot;
pub mod undo;
mod yaml;

use std::net::IpAddr;
use std::time::Duration;

pub use error::{Obstacle, UplinkError};
pub use forwarding::{ForwardingPlan, apply_forwarding, plan_forwarding};
pub use guard::{GUARD, guard_main};
pub use inspection::{BridgePlan, Finding, apply, inspect};
pub use undo::{UndoPlan, plan_undo, undo};

/// The name of the bridge, unless the user chooses another.
pub const DEFAULT_BRIDGE: &str = "vmbr0";

/// What the user asks for.
#[derive(Debug, Clone, Default)]
pub struct Request {
    /// The bridge to use, or to create if the host has none of this name. Naming it also overrides
    /// the guess that the host is a rented server or a cloud instance.
    pub bridge: Option<String>,
    /// Addresses of other members of the cluster.
    pub members: Vec<IpAddr>,
}

/// The user's terminal.
pub trait Interaction {
    /// Shows a line of progress.
    fn report(&mut self, line: &str);

    /// Asks whether to keep the change. Returns false if no answer comes within `timeout`.
    fn confirm(&mut self, timeout: Duration) -> bool;
}
