//! The helper's worker: a root process that carries out one request about VMs, containers or
//! images. The hook that libvirt runs at each start of a VM is here too.
//!
//! Neither the agent nor the contents of a storage are trusted. Every operation is a transaction,
//! which the next worker finishes or undoes if this one dies. All code blocks, since the process
//! has one job.

mod arrived_snapshots;
mod backup;
mod backup_export;
mod bridges;
mod channel;
mod container;
mod decoders;
mod device_labels;
mod disk_metadata;
mod domain_name;
mod durable;
mod error;
mod failover;
mod frame_reader;
mod freeze;
mod guest_ports;
mod hook;
mod hook_leases;
mod hook_script;
mod host;
mod host_leases;
mod host_shutdown;
mod host_startup;
mod host_system;
mod hotplug;
mod hypervisor;
mod image_tool;
mod import;
mod lease;
mod libvirt;
mod libvirt_networks;
mod log;
mod memory;
mod migration;
mod migration_journal;
mod mirror;
mod moved_snapshots;
mod native_io;
mod new_guest;
mod observer;
mod open_files;
mod operations;
mod ownership;
mod passthrough;
mod paused_vms;
mod process;
mod reboot_watcher;
mod secure_boot;
mod seed;
mod selinux;
mod snapshot_records;
mod snapshots;
mod sockets;
mod staged_snapshots;
mod start_marks;
mod state;
mod state_files;
mod storage;
mod storage_driver;
mod takeover;
#[cfg(test)]
mod tests;
mod transaction;
mod vm;
mod vm_lock;
mod worker;

pub use failover::{GUARD, guard_main};
pub use hook::hook_main;
pub use hook_script::HOOK;
pub use host_leases::{DISARM, disarm_main};
pub use host_shutdown::{SHUTDOWN, shutdown_main};
pub use host_startup::{STARTUP, startup_main};
pub use libvirt::REBOOT_WATCHER;
pub use observer::observer_main;
pub use passthrough::{NewMapping, USB_WATCHER, map_device, usb_watcher_main};
pub use process::worker_main;
pub use reboot_watcher::reboot_watcher_main;
