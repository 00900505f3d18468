//! Handlers for the operations on guests.
//!
//! The loose files serve the guests of every engine. `vms` serves those that peerage itself manages,
//! and `images` the files from which they are created.

mod consoles;
mod engine_actions;
mod images;
mod maintenance;
mod migration;
mod password;
mod power;
mod query;
mod snapshots;
mod tags;
mod tree;
mod vm_redaction;
mod vmids;
mod vms;

pub use self::vmids::NumberedGuest;
pub use self::vms::backups::files::BackupDownload;
