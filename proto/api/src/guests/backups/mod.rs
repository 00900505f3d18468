//! The API operations on the backups of VMs, and on the jobs that make them.

mod checks;
mod coverage;
pub mod files;
mod jobs;
mod operations;
mod protection;
pub mod restore_all;

pub use checks::{CheckVmBackups, CheckedBackup, Finding, Replacement};
pub use coverage::{
    BACKUP_NOTICE, BackupCoverage, BackupState, GetBackupCoverage, JobFilter, LastVmBackup,
    VmCoverage, assess,
};
pub use jobs::{
    AddBackupJob, BackupJobDetails, JobOptions, ListBackupJobs, RemoveBackupJob, RunBackupJob,
    SetBackupJob,
};
pub use operations::{
    BackUpVm, ListVmBackups, RemoveVmBackup, RestoreVm, VerifyVmBackup, VmBackupList,
};
pub use peerage_backups::jobs::{Retention, Schedule};
pub use peerage_guest::vm::{
    BackupName, BackupRef, Consistency, DiskRestore, RestoreOptions, VmBackup,
};
pub use peerage_types::time::is_in_future;
pub use protection::{CopyPlace, Protection};
