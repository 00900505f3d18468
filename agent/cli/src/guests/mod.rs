//! The commands for guests (VMs and containers) and node maintenance: `peerage tree`, `guests`,
//! `guest`, `who-has` and `node`.

mod accepted_job;
mod batch;
pub(super) mod guest;
mod health;
pub(super) mod list;
mod migrate;
pub(super) mod node;
mod power_task;
mod reset;
mod rows;
mod selector;
mod snapshot;
pub(super) mod tree;
mod unique_name;
pub(super) mod vms;
