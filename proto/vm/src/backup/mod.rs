//! The format of backups, and the rules of their chains.

mod catalog;
mod manifest;
mod order;
mod pruning;
mod qcow2;
mod xml;

pub use catalog::{CHAIN_LENGTH_MAX, Catalog, CatalogEntry};
pub use manifest::{
    BackupFile, Manifest, NVRAM_FILE, ROOTFS_FILE, SavedContainer, SavedGuest, TPM_FILE,
    backup_name, data_files, disk_file,
};
pub use qcow2::{CLUSTER_BYTES, Qcow2Builder};
pub use xml::{OpenDisk, PullBackup, checkpoint_xml, exported_node, open_disks};
