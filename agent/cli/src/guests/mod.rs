//! The commands for guests (VMs and containers) and for the nodes that run them.
//!
//! `guest` and `node` dispatch their subcommands, and `vms` has those that apply only to the guests
//! that peerage manages. A command first turns its arguments into guests with `selector`. It then
//! follows the job of a single guest with `accepted_job`, or those of several with `batch`.

mod accepted_job;
pub(crate) mod affinity;
mod attach;
mod batch;
pub(crate) mod devices;
mod engine_actions;
pub(crate) mod failover;
pub(crate) mod firewall;
pub(super) mod guest;
mod health;
pub(super) mod list;
mod migrate;
pub(super) mod node;
mod password;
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
