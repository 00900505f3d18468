//! The helper's worker: a root process that carries out one request about VMs, containers or
//! images. The hook that libvirt runs at each start of a VM is here too.
//!
//! Neither the agent nor the contents of a storage are trusted. Every operation is a transaction,
//! which the next worker finishes or undoes if this one dies. All code blocks, since the process
//! has one job.

mod backend;
mod backup;
mod channel;
mod container;
mod error;
mod export;
mod failover;
mod firewall;
mod hook;
mod host;
mod hypervisor;
mod image_tool;
mod import;
mod lease;
mod libvirt;
mod log;
mod migration;
mod nbd;
mod new_guest;
mod observer;
mod operations;
mod ownership;
mod passthrough;
mod process;
mod reboot;
mod records;
mod recovery;
mod replica;
mod running;
mod snapshots;
mod state;
mod storage;
mod storage_driver;
mod system;
mod takeover;
#[cfg(test)]
mod tests;
mod transaction;
mod vm;
mod vm_lock;
mod worker;

#[cfg(feature = "fuzzing")]
pub use container::tree::unpack_image;
pub use failover::{GUARD, guard_main};
pub use firewall::{FIREWALL_GUARD, firewall_guard_main};
pub use hook::hook_main;
pub use libvirt::REBOOT_WATCHER;
pub use observer::observer_main;
pub use passthrough::{NewMapping, USB_WATCHER, map_device, usb_watcher_main};
pub use process::worker_main;

pub use self::reboot::leases::{DISARM, disarm_main};
pub use self::reboot::shutdown::{SHUTDOWN, shutdown_main};
pub use self::reboot::startup::{STARTUP, startup_main};
pub use self::reboot::watcher::reboot_watcher_main;
pub use self::system::hook_script::HOOK;
