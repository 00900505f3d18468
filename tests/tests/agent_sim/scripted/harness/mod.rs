//! A simulated cluster that a test drives step by step. Hosts are identified by their index.

mod api;
mod attacker;
mod cluster;
mod faults;
mod liveness;
mod log;
mod process;

use std::time::Duration;

pub(super) use self::attacker::{Flood, FloodKind};
pub(super) use self::cluster::Cluster;
pub(super) use self::log::log_lines;
pub(super) use self::process::simulate;

/// Timeout of a wait whose duration is not under test.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
