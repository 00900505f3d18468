//! What the state directory and libvirt hold of a VM beside its spec.

pub(crate) mod domain_name;
pub(crate) mod moved_snapshots;
pub(crate) mod seed;
pub(crate) mod snapshot_records;
pub(crate) mod staged_snapshots;
pub(crate) mod state_files;
