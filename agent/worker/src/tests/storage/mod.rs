//! The tests of storages, their volumes and their files.

mod driver_contract;
mod guide_table;
mod image_privacy;
mod relocation;
mod shared_files;
mod snapshots;
mod syncs;
mod volume_ids;
