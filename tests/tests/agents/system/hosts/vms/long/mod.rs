//! The tests of VMs with several hosts, a real guest, or many crashes.

mod backups;
mod cloud_init;
mod crashes;
mod guest_agents;
mod hosts;
mod migration;
mod pages;
mod reports;
mod snapshots;
mod story;
mod virsh;
