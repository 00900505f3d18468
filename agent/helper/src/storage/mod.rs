//! Mounts, probes and activates the storages of this host.

pub(crate) mod backups;
pub mod ceph;
pub mod disks;
mod error;
pub mod file_systems;
pub(crate) mod libvirt_pool;
pub(crate) mod mount;
mod mount_errors;
pub mod pool_status;
pub(crate) mod probe;
pub(crate) mod records;
pub(crate) mod restic;
pub mod seen_mounts;
pub(crate) mod volume;

pub use self::error::StorageError;
