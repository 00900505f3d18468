//! The tests of VMs with several hosts, a real guest, or many faults.

mod addresses;
mod adoption;
mod backups;
mod cloud_init;
mod cloud_init_changes;
mod everyday;
mod first_day;
mod guest_agents;
mod hardware;
mod health;
mod host_kinds;
mod hosts;
mod images;
mod imports;
mod migration;
mod node_operations;
mod pages;
mod power;
mod readme;
mod remote_cli;
mod reports;
mod selections;
mod settings;
mod snapshots;
mod story;
mod virsh;
