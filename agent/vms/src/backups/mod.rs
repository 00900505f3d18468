//! The backups of VMs: their tasks, the replicated record of each VM, and the scheduler of jobs.

mod attempts;
mod jobs;
mod placement;
mod readiness;
mod records;
mod scheduler;
mod tasks;
mod upkeep;
mod warning;
