//! The commands for guests (VMs and containers) and node maintenance: `peerage tree`, `guests`,
//! `guest`, `pool`, `who-has` and `node`.

mod accepted_job;
mod batch;
pub(super) mod guest;
mod health;
pub(super) mod list;
mod migrate;
pub(super) mod node;
pub(super) mod pool;
mod pool_names;
mod power_task;
mod reset;
mod rows;
mod selector;
mod snapshot;
pub(super) mod tree;
mod unique_name;
pub(super) mod vms;
