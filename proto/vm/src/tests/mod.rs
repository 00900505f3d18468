//! Tests of plans, definitions and headers. `system::hosts::vms` runs the same on real libvirt.

mod adoption;
mod archives;
mod arrival;
mod backup_order;
mod backups;
mod cloud_init;
mod cloud_init_changes;
mod definitions;
mod failover;
mod failover_checks;
pub(crate) mod fixtures;
mod handover;
mod hardware;
mod hardware_copies;
mod headers;
mod hotplug;
mod many_disks;
mod ovf_imports;
mod passthrough;
mod plans;
mod pve_imports;
mod transfer;
