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
mod allowlist_edit;
mod allowlist_file;
mod attributes;
mod backups;
mod boot_volumes;
mod bundle;
mod capability;
pub mod ceph;
mod client;
mod console;
mod deploy;
pub mod disks;
mod dns;
mod exec;
pub mod failover_units;
pub mod file_systems;
mod former_allowlist;
mod guest_protocol;
mod guests;
mod host_config;
pub mod host_support;
mod install;
mod job;
mod libvirt_pool;
mod listen;
mod mount;
mod mount_errors;
mod network;
pub mod nofollow;
pub mod packages;
mod paused_vms;
mod pool_records;
pub mod pool_status;
mod probe;
pub mod program;
pub mod seen_mounts;
pub mod selinux;
mod server;
pub mod shutdown_unit;
#[cfg(test)]
mod tests;
mod toml_text;
mod unconfined;
mod updates;
mod vm_policy;
pub mod vms;
mod volume;
pub mod watchdog;
mod webroot;
mod write;

pub use allowlist::FILE;
pub use allowlist_edit::{AllowlistEditor, AllowlistError};
pub use boot_volumes::{RESTORE_STORAGE, recorded_volume_groups, restore_storage_main};
pub use capability::{Capability, CapabilityStatus};
pub use client::vm_worker::{VmEvents, VmInput};
pub use client::{EngineReports, HelperClient};
pub use console::{CONSOLE, console_main};
pub use guest_protocol::{ConsoleTarget, OutputHandler};
pub use job::{JOB, job_main};
pub use probe::{PROBE, probe_main};
pub use server::{Options, serve};
pub use unconfined::{HOST_TASK, RESTORE_NETWORK, host_task_main, restore_network_main};
