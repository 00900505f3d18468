//! The routes about VMs and containers.

pub(crate) mod config;
pub(crate) mod copies;
pub(crate) mod creation;
pub(crate) mod disks;
pub(crate) mod power;
pub(crate) mod snapshots;
pub(crate) mod status;
mod update;
