//! Access to the files and volumes on storages.
//!
//! Other hosts may be able to write to a storage, so its contents are not trusted: `files` follows
//! no symbolic links, `chain` checks the headers of images, and `qemu_img` confines qemu-img.

pub(crate) mod chain;
mod claims;
pub(crate) mod cleanup_marks;
pub(crate) mod copies;
pub(crate) mod decoders;
pub(crate) mod dependents;
pub(crate) mod direct_io;
pub(crate) mod disk_metadata;
pub(crate) mod drivers;
pub(crate) mod files;
mod group_claim;
pub(crate) mod image_files;
pub(crate) mod locations;
pub(crate) mod lvm;
pub(crate) mod probes;
pub(crate) mod qemu_img;
pub(crate) mod rbd;
pub(crate) mod rbd_settings;
pub(crate) mod snapshots;
pub(crate) mod space;
pub(crate) mod volumes;
pub(crate) mod whole_file;
pub(crate) mod zfs;
