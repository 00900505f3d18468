//! Crashes at each step of an operation on a VM.

mod backups;
mod creation;
mod migration;
pub(super) mod stepping;
