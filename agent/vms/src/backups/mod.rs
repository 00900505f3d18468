//! The backups of VMs: their tasks, the replicated record of each VM, and the scheduler of jobs.

mod attempts;
mod boot_test;
mod checks;
pub(crate) mod files;
mod jobs;
mod placement;
mod readiness;
mod records;
mod scheduler;
mod tasks;
mod upkeep;
mod warning;

pub(crate) use self::boot_test::is_test_copy;
pub(crate) use self::jobs::LocalVm;
