//! Tests that span several modules of the worker. They need neither root nor libvirt.

mod fixtures;
mod formats;
mod volume_ids;
