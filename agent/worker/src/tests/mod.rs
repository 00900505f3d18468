//! Tests that span several modules of the worker. They need neither root nor libvirt.

mod cloud_init;
mod containers;
pub(crate) mod fakes;
mod fault_sweep;
mod fixtures;
mod formats;
mod host_kinds;
mod imports;
mod live_changes;
mod observations;
mod operations;
mod owner_guards;
mod passthrough;
mod paused_vms;
mod record_secrets;
mod record_sweep;
mod recovery;
mod storage;
mod takeover;

pub(crate) use fakes::host::{MIB, TestHost};
pub(crate) use fakes::images::{FakeImage, SECTOR_BYTES, Sectors};
pub(crate) use fakes::machine::{Fault, step};
pub(crate) use fakes::nbd::{export_sectors, serve_fake_volume};
pub(crate) use takeover::{pair, take_over};
