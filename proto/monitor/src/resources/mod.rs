//! Host resources: measuring them, gossiping them, their history, and alerts.

pub mod alerts;
pub mod deadband;
pub mod disks;
mod figures;
pub mod gossip;
pub mod history;
pub mod mdstat;
pub mod mounts;
pub mod procfs;
mod record;
pub mod smart;
pub mod zfs;

pub use figures::{Figure, Figures, FileSystem, StorageUsage};
pub use record::{RECORD_BYTES_MAX, Record, SharedUsage, SignedRecord, node_prefix};
