//! The API operations on backup jobs.
//!
//! A job can select any VM, so writing a job needs `guest.backup` on everything, and `settings.use`
//! on the job's storage.

use peerage_access_proto::{Privilege, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JsonResponse, Method, Operation, Recording, TaskSpec};

/// Lists the backup jobs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListBackupJobs {}

impl Operation for ListBackupJobs {
    type Answer = JsonResponse<Vec<BackupJobDetails>>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "backup-jobs";
    const PRIVILEGE: Privilege = Privilege::GuestAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// A backup job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupJobDetails {
    /// Its ID.
    pub job: String,
    /// Its schedule, with the time zone.
    pub schedule: String,
    /// The filter that selects its VMs, or `all`.
    pub target: String,
    /// The filter of the VMs that it leaves out.
    pub exclude: String,
    /// The ID of its storage.
    pub storage: String,
    /// The names of the nodes whose storage gets the backups.
    #[serde(default)]
    pub nodes: Vec<String>,
    /// The ID of the restic storage that gets a copy of each backup.
    #[serde(default)]
    pub copy_to: Option<String>,
    /// Whether all its backups of a guest can end up on that guest's own host.
    #[serde(default)]
    pub stays_on_host: bool,
    /// After how many days a guest's backup is booted again, to test it. 0 for never.
    #[serde(default)]
    pub boot_days: u16,
    /// Its retention rules.
    pub retention: String,
    /// After how many days a backup is verified again. 0 for no verification.
    pub verify_days: u16,
    /// Whether it freezes the guests' file systems.
    pub freeze: bool,
    /// Whether it runs on its schedule.
    pub enabled: bool,
    /// A note.
    pub comment: String,
    /// Its next run, in RFC 3339. Null if it is disabled.
    pub next: Option<String>,
    /// Why it cannot use its storage.
    pub problem: Option<String>,
}

/// The fields of a job. One that is null keeps its value, or has its default in a new job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "BackupJobOptions")]
pub struct JobOptions {
    /// When it runs, as in Proxmox VE, with an optional time zone. The default is `02:00 UTC`.
    pub schedule: Option<String>,
    /// A filter such as `tag:prod`, or `all`, which is the default.
    pub target: Option<String>,
    /// The filter of the VMs to leave out.
    pub exclude: Option<String>,
    /// The ID of a storage with the content type `backup`. A new job needs one.
    pub storage: Option<String>,
    /// The names or IDs of the nodes whose storage gets the backups, if it is not shared. A guest's go
    /// to the first that is not its own node. By default they go to its own, if that has the storage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nodes: Option<Vec<String>>,
    /// The ID of a restic storage that gets a copy of each backup, or an empty string for none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copy_to: Option<String>,
    /// Boots a copy of each guest's new backup without a network, once in this many days. The default
    /// is 0, for never.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub boot_days: Option<u16>,
    /// Rules such as `keep-last=3,keep-daily=7`. The default is `keep-all`.
    pub retention: Option<String>,
    /// Verifies each new backup, and each older one after this many days. The default is 0, for
    /// no verification.
    pub verify_days: Option<u16>,
    /// Whether to freeze the guests' file systems. The default is true.
    pub freeze: Option<bool>,
    /// Whether it runs on its schedule. The default is true.
    pub enabled: Option<bool>,
    /// A note.
    pub comment: Option<String>,
}

/// Declares an operation that writes a job and responds with that job. Its struct has the job's ID
/// and `$fields`. `$action` is the name under which the task log records the operation.
macro_rules! write_job {
    (
        $(#[$doc:meta])*
        $name:ident, $method:ident $path:literal, $action:literal, { $($fields:tt)* }
    ) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            /// The ID of the job.
            pub job: String,
            $($fields)*
        }

        impl Operation for $name {
            type Answer = JsonResponse<BackupJobDetails>;
            const METHOD: Method = Method::$method;
            const PATH: &'static str = $path;
            const PRIVILEGE: Privilege = Privilege::GuestBackup;
            const TASK: Recording = Recording::As($action);

            fn resource(&self) -> Resource<'_> {
                Resource::Root
            }

            fn task(&self) -> Option<TaskSpec<'_>> {
                Some(TaskSpec { target: Some(&self.job), ..TaskSpec::new($action) })
            }
        }
    };
}

write_job! {
    /// Adds a backup job.
    AddBackupJob, Post "backup-jobs", "backup-job.add", {
        /// Its fields.
        pub options: JobOptions,
    }
}

write_job! {
    /// Changes a backup job, and accepts the current location of its storage.
    SetBackupJob, Patch "backup-jobs/{job}", "backup-job.set", {
        /// The fields to change.
        #[serde(default)]
        pub options: JobOptions,
    }
}

write_job! {
    /// Has every node run a backup job now, even a disabled one. A node that is down does so when it
    /// returns.
    RunBackupJob, Post "backup-jobs/{job}/run", "backup-job.run", {}
}

write_job! {
    /// Removes a backup job. Its backups stay.
    RemoveBackupJob, Delete "backup-jobs/{job}", "backup-job.remove", {}
}
