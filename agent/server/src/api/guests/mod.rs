//! The operations on guests, tags and maintenance.

mod actions;
mod consoles;
mod engine_actions;
mod images;
pub(super) mod maintenance;
mod migration;
mod power;
mod query;
mod snapshots;
mod tree;
mod vm_redaction;
mod vms;
