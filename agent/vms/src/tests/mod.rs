//! Tests that span several modules of the worker. They need neither root nor libvirt.

mod formats;
