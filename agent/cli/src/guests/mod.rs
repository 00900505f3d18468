//! The commands for guests (VMs and containers) and node maintenance: `peerage tree`, `guests`,
//! `guest`, `pool`, `who-has` and `node`.

mod accepted_job;
mod attach;
mod batch;
pub(crate) mod devices;
mod engine_actions;
pub(crate) mod failover;
pub(super) mod guest;
mod health;
pub(super) mod list;
mod migrate;
pub(super) mod node;
pub(super) mod pool;
mod pool_names;
mod power;
mod rows;
mod selector;
mod show;
mod snapshot;
mod tags;
pub(super) mod tree;
mod unique_name;
pub(crate) mod vms;
