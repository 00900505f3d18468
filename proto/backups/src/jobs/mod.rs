//! Backup jobs for VMs: their schedules, their retention, and what each node has done for them.
//!
//! Jobs are system records and not ordinary documents, because a job discloses the data of any VM.
//! No write to the settings can therefore create, change or revert a job.

mod job;
mod record;
pub mod retarget;
mod retention;
mod schedule;
#[cfg(test)]
mod tests;

pub use job::{BackupJob, JOBS_MAX};
pub use record::{BackupFailure, BackupRecord, GoodBackup, JobRun, LostBackup};
pub use retarget::{FILTER_BYTES_MAX, guest_rename_edits, retarget_edits};
pub use retention::{ParseRetentionError, Retention};
pub use schedule::{ParseScheduleError, Schedule};
