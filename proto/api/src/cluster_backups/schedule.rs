//! Scheduled, encrypted backups of the cluster's configuration.

use std::fmt;

use peerage_access_proto::{Privilege, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JsonResponse, Method, Operation, Recording, Span};

/// Shows the schedule of backups, or null if there is none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetBackupSchedule {}

impl Operation for GetBackupSchedule {
    type Answer = JsonResponse<Option<ScheduledBackups>>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "backup-schedule";
    const PRIVILEGE: Privilege = Privilege::DataCenterAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// Schedules backups or changes the schedule, and makes a backup at once. Fields that are left out
/// keep their values. A request that only repeats them changes nothing, and one without fields makes
/// a backup. It needs the role Administrator on `/`.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SetBackupSchedule {
    /// The name of a storage whose content includes `backup`.
    pub storage: Option<String>,
    /// The interval: at least a minute, and a day at first.
    pub every: Option<Span>,
    /// The time of day in UTC from which the intervals count, as `HH:MM`: 02:00 at first.
    pub at: Option<String>,
    /// The number of files to keep: 14 at first.
    pub keep: Option<u32>,
    /// How long every file is kept, whatever their number. At first, and for 0, `keep` intervals.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_within: Option<Span>,
    /// The passphrase that encrypts the files.
    pub passphrase: Option<String>,
}

impl fmt::Debug for SetBackupSchedule {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("SetBackupSchedule")
            .field("storage", &self.storage)
            .finish_non_exhaustive()
    }
}

impl Operation for SetBackupSchedule {
    type Answer = JsonResponse<ScheduledBackups>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "backup-schedule";
    const PRIVILEGE: Privilege = Privilege::AccessModify;
    const TASK: Recording = Recording::As("backup-schedule.set");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// Ends the scheduled backups, and returns the schedule that was removed. The files stay. It needs
/// the role Administrator on `/`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveBackupSchedule {}

impl Operation for RemoveBackupSchedule {
    type Answer = JsonResponse<Option<ScheduledBackups>>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "backup-schedule";
    const PRIVILEGE: Privilege = Privilege::AccessModify;
    const TASK: Recording = Recording::As("backup-schedule.remove");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// The schedule of backups, and its last result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ScheduledBackups {
    /// The name of the storage.
    pub storage: String,
    /// The interval, in seconds.
    pub every_s: u64,
    /// The time of day in UTC from which the intervals count, as `HH:MM`.
    pub at: String,
    /// The number of files that are kept.
    pub keep: u32,
    /// The next scheduled time, in RFC 3339.
    pub next: String,
    /// Whether a backup is due and has not succeeded yet.
    pub due: bool,
    /// The last backup that succeeded.
    pub last: Option<StoredBackup>,
    /// Why backups fail.
    pub problem: Option<String>,
    /// How long every file is kept, in seconds.
    #[serde(default)]
    pub keep_within_s: u64,
    /// The secrets that a restore would not get from the last backup, each with what to do then.
    #[serde(default)]
    pub missing: Vec<String>,
}

/// A backup on a storage.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredBackup {
    /// When it was made, in RFC 3339.
    pub time: String,
    /// The name of the node that made it.
    pub node: String,
    /// Its path on that node.
    pub file: String,
}
