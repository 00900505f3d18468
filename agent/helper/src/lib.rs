//! The privileged helper, which does what only root can do on this host (privilege separation).
//!
//! The agent runs as an unprivileged user. It sends requests to `peerage helper`, a root process
//! that writes files and mounts storages in allowlisted directories, and runs allowlisted commands.
//! The allowlist is a local file that only root can write ([`FILE`]). Settings can refer to
//! directories and commands but never define them, so permission to write settings does not give
//! root on a node. For certificates, the helper also deploys files, opens port 80 and runs DNS
//! hooks. For guests, it talks to allowlisted engines. It also sets up networks and activates volumes,
//! lists package updates, runs the commands of rollouts, writes scheduled backups, and opens consoles.

mod allowlist;
mod allowlist_error;
mod certs;
pub mod change_log;
mod client;
mod console;
mod editor;
mod error;
mod exec;
pub mod files;
mod guest_protocol;
mod host_config;
mod install;
mod job;
mod network;
pub mod packages;
mod paused_vms;
pub mod program;
mod server;
pub mod storage;
#[cfg(test)]
mod tests;
mod unconfined;
pub mod units;
mod updates;
pub mod vms;

pub use client::error::HelperError;
pub use client::vm_worker::{VmEvents, VmInput};
pub use client::{EngineReports, HelperClient};
pub use console::{CONSOLE, console_main};
pub use guest_protocol::{ConsoleTarget, OutputHandler};
pub use job::{JOB, job_main};
pub use server::{Options, serve};
pub use unconfined::{HOST_TASK, RESTORE_NETWORK, host_task_main, restore_network_main};

pub use self::allowlist_error::AllowlistError;
pub use self::editor::AllowlistEditor;
pub use self::editor::capability::{Capability, CapabilityStatus};
pub use self::storage::probe::{PROBE, probe_main};
pub use self::units::boot_volumes::{
    RESTORE_STORAGE, recorded_volume_groups, restore_storage_main,
};

/// Default path of the allowlist.
pub const FILE: &str = "/etc/peerage/helper.toml";
