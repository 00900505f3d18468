//! The parts of a storage's pages that concern VMs: their disks and backups, and a new path.

mod content;
pub(crate) mod relocation;
