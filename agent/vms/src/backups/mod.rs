//! The backups of VMs: their tasks, the replicated record of each VM, and the scheduler of jobs.

mod attempts;
mod checks;
pub(crate) mod files;
mod jobs;
mod readiness;
mod records;
mod scheduler;
mod tasks;
mod warning;
