//! The operation that restores all guests of a storage, and the choice of their backups.

use std::collections::BTreeMap;
use std::time::Duration;

use peerage_access_proto::{Privilege, Resource};
use peerage_guest::vm::{BackupRef, VmBackup, VmId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JsonResponse, Method, Operation, Recording};

/// The plan takes a dry run for each guest.
const PLAN_TIMEOUT: Duration = Duration::from_secs(1800);

/// Plans the restore of each missing guest from its newest good backup on a storage, and starts a
/// job that carries the plan out. Repeating the request resumes. It needs `guest.backup` and
/// `guest.audit` on all of `/`, and the privileges for each restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RestoreAllVms {
    /// The ID of the storage.
    pub storage: String,
    /// Confirms that the old hosts are off for good. Guests that ran at their backup then start, and
    /// a restored cluster resumes its backups. The latter needs the role Administrator on `/`.
    #[serde(default)]
    pub owner_is_off: bool,
    /// Whether to only return the plan.
    #[serde(default)]
    pub dry_run: bool,
}

impl Operation for RestoreAllVms {
    type Answer = JsonResponse<RestorePlan>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "vm-backups/restore-all";
    const PRIVILEGE: Privilege = Privilege::GuestBackup;
    const TASK: Recording = Recording::ByHandler;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }

    fn timeout(&self) -> Duration {
        PLAN_TIMEOUT
    }

    fn is_dry_run(&self) -> bool {
        self.dry_run
    }
}

/// What happens to each guest. It does not depend on `owner_is_off`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestorePlan {
    /// The guests, by name.
    pub guests: Vec<PlannedRestore>,
    /// The names of the clusters that this one was restored from, and that may still run.
    pub unconfirmed: Vec<String>,
    /// Why the plan may be incomplete.
    pub warnings: Vec<String>,
    /// The ID of the job's task. Null for a dry run.
    pub task: Option<String>,
}

/// What happens to one guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlannedRestore {
    /// Its UUID.
    pub uuid: VmId,
    /// Its name, or its UUID if no backup has the name.
    pub name: String,
    /// What is done.
    pub step: RestoreStep,
    /// Its newest good backup.
    pub backup: Option<BackupRef>,
    /// The name of the node that gets or has it.
    pub node: Option<String>,
    /// The name of the node that sends the backup, if that is another one.
    pub stored_on: Option<String>,
    /// The storage for its disks, if they cannot keep theirs.
    pub disk_storage: Option<String>,
    /// Whether `owner_is_off` starts it.
    pub starts: bool,
    /// The reasons for the plan.
    pub notes: Vec<String>,
}

/// What is done for a guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RestoreStep {
    /// It is restored.
    Restore,
    /// A member that is down has it, so it is restored only with `owner_is_off`.
    RestoreIfOff,
    /// A member has it.
    Exists,
    /// It is left out, for example because it was removed.
    Skip,
    /// It is missing, and cannot be restored.
    Blocked,
}

/// For this cluster and those it was restored from, by ID: up to when the index of VMs covers it, in
/// milliseconds since 1970.
pub type IndexTimes = BTreeMap<String, u64>;

/// What the backups of one guest, which no member has, call for.
#[derive(Debug, PartialEq, Eq)]
pub enum BackupChoice<'b> {
    /// The newest good backup, and the newer one that is damaged, if any.
    Good(&'b VmBackup, Option<&'b VmBackup>),
    /// No backup is good. This is the newest.
    Damaged(&'b VmBackup),
    /// The guest was removed after its newest backup.
    Removed,
    /// The guest belongs to an unrelated cluster, or has no backup.
    None,
}

impl<'b> BackupChoice<'b> {
    /// Chooses among the backups that the `clusters` have made. Those of others are ignored, since a
    /// trial restore makes backups under the same UUID.
    pub fn of(backups: &'b [VmBackup], clusters: &IndexTimes, is_indexed: bool) -> Self {
        let mut own = Vec::from_iter(backups);
        // A backup whose manifest is unreadable has no cluster, and the time 0.
        own.retain(|backup| {
            backup.origin.time_ms == 0 || clusters.contains_key(&backup.origin.cluster)
        });
        own.sort_by_key(|backup| (backup.recency(), backup.problem.is_none()));
        let Some(&newest) = own.last() else { return Self::None };

        if !is_indexed {
            let Some(readable) = own.iter().rfind(|backup| backup.origin.time_ms != 0) else {
                return Self::None;
            };
            if readable.origin.time_ms < clusters[&readable.origin.cluster] {
                return Self::Removed;
            }
        }

        match own.iter().rfind(|backup| backup.problem.is_none()) {
            Some(good) => Self::Good(good, newest.problem.is_some().then_some(newest)),
            None => Self::Damaged(newest),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn backup(day: u64, cluster: &str, problem: Option<&str>) -> VmBackup {
        let backup = json!({
            "storage": "nas1", "uuid": "00000000-0000-4000-8000-000000000001", "name": "web",
            "backup": format!("2027-01-0{day}T020000Z-1a2b3c4d"), "time_ms": day, "cluster": cluster,
            "node": "pve-1", "node_id": "", "consistency": "crash", "size": 1, "problem": problem,
        });
        serde_json::from_value(backup).unwrap()
    }

    fn clusters() -> IndexTimes {
        [("old".to_owned(), 5), ("new".to_owned(), u64::MAX)].into()
    }

    #[test]
    fn newest_good_backup_of_the_lineage_is_chosen() {
        let backups = [
            backup(3, "old", Some("damaged")),
            backup(4, "trial", None),
            backup(2, "old", None),
            backup(1, "old", None),
        ];
        let choose = |backups| BackupChoice::of(backups, &clusters(), true);
        assert_eq!(choose(&backups), BackupChoice::Good(&backups[2], Some(&backups[0])));
        assert_eq!(choose(&backups[..2]), BackupChoice::Damaged(&backups[0]));
        assert_eq!(choose(&backups[1..2]), BackupChoice::None);
    }

    #[test]
    fn unindexed_guest_is_restored_only_if_it_is_newer_than_the_index() {
        for (day, cluster, is_removed) in [(4, "old", true), (6, "old", false), (6, "new", true)] {
            let backups = [backup(day, cluster, None)];
            let choice = BackupChoice::of(&backups, &clusters(), false);
            assert_eq!(choice == BackupChoice::Removed, is_removed, "{day} {cluster}");
        }
    }
}
