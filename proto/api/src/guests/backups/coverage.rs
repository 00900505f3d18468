//! Backup coverage: which jobs select a VM, and whether its backups are up to date.

use std::time::Duration;

use peerage_access_proto::{Privilege, Resource};
use peerage_backups::jobs::{BackupJob, BackupRecord, JobRun};
use peerage_guest::vm::VmId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Protection;
use crate::guests::snapshots::CHECKS_TIMEOUT;
use crate::target::{PoolReading, Subject, Target, TargetError};
use crate::{JsonResponse, Method, Operation, deserialize_flag};

/// The health warning of a node. Everyone sees it, so it names no VM.
pub const BACKUP_NOTICE: &str = "the backup of a VM has failed or is overdue";

const LOST_MESSAGE: &str = "the files of the newest backup are gone or damaged: make a new backup";

/// How long after its time a run that has not succeeded is overdue.
const OVERDUE_MS: u64 = 6 * 3_600_000;

/// How long a failure outside of a job is reported, unless a backup succeeds. The same holds for
/// the lost backup of a VM without a job.
const FAILURE_LIFETIME_MS: u64 = 24 * 3_600_000;

/// The keys that a job's filters may use. Other keys, such as a VM's state, can change without any
/// action by a user, which would drop the VM from its job.
const KEYS: [&str; 6] = ["id", "name", "node", "node-tag", "pool", "tag"];

/// Lists the VMs and containers, each with its backup jobs and its last good backup. It includes
/// those of nodes that are down.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct GetBackupCoverage {
    /// Whether to first check that the files of the backups exist, which can take ten seconds.
    /// Otherwise no storage is read.
    #[serde(deserialize_with = "deserialize_flag", skip_serializing_if = "std::ops::Not::not")]
    pub recheck: bool,
    /// Whether to wait at most 50 ms for that check, which then goes on in the background.
    #[serde(deserialize_with = "deserialize_flag", skip_serializing_if = "std::ops::Not::not")]
    pub brief: bool,
}

impl Operation for GetBackupCoverage {
    type Answer = JsonResponse<BackupCoverage>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "vm-backups/coverage";
    const PRIVILEGE: Privilege = Privilege::GuestAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }

    fn timeout(&self) -> Duration {
        CHECKS_TIMEOUT
    }
}

/// The state of the backups of all VMs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupCoverage {
    /// The VMs. Those that need attention come first.
    pub vms: Vec<VmCoverage>,
    /// The names of the nodes whose VMs are unknown.
    pub missing: Vec<String>,
}

/// The state of the backups of one VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VmCoverage {
    /// The name of its node.
    pub node: String,
    /// The ID of its node.
    pub node_id: String,
    /// Its UUID.
    pub uuid: VmId,
    /// Its name.
    pub name: String,
    /// The jobs that select it, including disabled ones.
    pub jobs: Vec<String>,
    /// Its state.
    pub state: BackupState,
    /// What has failed. Otherwise, why one of its jobs cannot run, or which it has dropped out of.
    pub problem: Option<String>,
    /// Its newest good backup, among those that protect it if there are any.
    pub last: Option<LastVmBackup>,
    /// When any of its backups last passed a boot test, in milliseconds since 1970.
    #[serde(default)]
    pub booted_ms: Option<u64>,
}

impl VmCoverage {
    /// Returns whether it has a backup that would outlast the loss of its disks.
    pub fn is_protected(&self) -> bool {
        self.last.as_ref().is_some_and(|last| last.protection == Protection::Protected)
    }
}

/// A backup that was whole when a node last looked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LastVmBackup {
    /// Its point in time, in RFC 3339.
    pub time: String,
    /// The same, in milliseconds since 1970. Null from a node of version 0.4.
    #[serde(default)]
    pub time_ms: Option<u64>,
    /// The ID of its storage.
    pub storage: String,
    /// The name of the node that holds it. Null on a shared storage.
    #[serde(default)]
    pub node: Option<String>,
    /// When its files were last seen, in milliseconds since 1970.
    #[serde(default)]
    pub seen_ms: Option<u64>,
    /// When its checksums were last compared, in milliseconds since 1970.
    #[serde(default)]
    pub verified_ms: Option<u64>,
    /// Whether it protects the VM.
    #[serde(default)]
    pub protection: Protection,
}

/// Whether the backups of a VM are up to date. The most urgent state is first.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum BackupState {
    /// The last backup or verification has failed.
    Failed,
    /// The files of its newest backup are gone or damaged.
    Missing,
    /// A run has not succeeded within six hours of its time.
    Overdue,
    /// A run is waiting or in progress.
    Due,
    /// No enabled job selects it.
    Uncovered,
    /// A job has no backup of it yet.
    Scheduled,
    /// Every run has succeeded, but no backup of its jobs protects it.
    Unprotected,
    /// Every run has succeeded.
    Ok,
}

impl BackupState {
    /// Returns its name in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::Missing => "missing",
            Self::Overdue => "overdue",
            Self::Due => "due",
            Self::Uncovered => "uncovered",
            Self::Scheduled => "scheduled",
            Self::Unprotected => "unprotected",
            Self::Ok => "ok",
        }
    }

    /// Returns whether it is a health warning.
    pub fn is_warning(self) -> bool {
        self <= Self::Overdue
    }
}

/// Returns the backup state of a VM that `jobs` select, and the message of a failure.
///
/// Each job has its own state, as does a recent failure outside of a job. The most urgent wins.
/// The result is never [`BackupState::Unprotected`], which depends on the storages.
pub fn assess<'j>(
    jobs: impl Iterator<Item = (&'j String, &'j BackupJob)>,
    record: &BackupRecord,
    now_ms: u64,
) -> (BackupState, Option<String>) {
    let mut states = Vec::new();
    for (id, job) in jobs {
        let run = record.runs.get(id).cloned().unwrap_or_default();
        // A job without a next run does not cover the VM.
        let Some(next_run_ms) = job.next_run_ms(&run, now_ms) else { continue };
        let state = if run.problem.is_some() {
            BackupState::Failed
        } else if now_ms.saturating_sub(next_run_ms) >= OVERDUE_MS {
            BackupState::Overdue
        } else if now_ms >= next_run_ms {
            BackupState::Due
        } else if record.last.contains_key(&job.storage) {
            BackupState::Ok
        } else {
            BackupState::Scheduled
        };
        states.push((state, run.problem));
        if job.boot_days > 0 && record.boot_failure.is_some() {
            states.push((BackupState::Failed, record.boot_failure.clone()));
        }
    }

    let has_job = !states.is_empty();
    if let Some(lost) = &record.lost
        && (has_job || now_ms.abs_diff(lost.at_ms) < FAILURE_LIFETIME_MS)
    {
        states.push((BackupState::Missing, Some(LOST_MESSAGE.to_owned())));
    }
    if let Some(failure) = &record.failure
        && now_ms.abs_diff(failure.at_ms) < FAILURE_LIFETIME_MS
    {
        states.push((BackupState::Failed, Some(failure.message.clone())));
    }

    let most_urgent = states.into_iter().min_by_key(|(state, _)| *state);
    most_urgent.unwrap_or((BackupState::Uncovered, None))
}

/// The VMs that a job selects.
#[derive(Debug, Clone)]
pub struct JobFilter {
    target: Target,
    exclude: Option<Target>,
}

impl JobFilter {
    /// Parses the filters of a job.
    ///
    /// # Errors
    /// A filter has a term that a job cannot use.
    pub fn of(job: &BackupJob) -> Result<Self, TargetError> {
        Self::parse(&job.target, &job.exclude)
    }

    /// Parses the filter that selects guests, and the one that leaves some out.
    ///
    /// # Errors
    /// A filter has a term that a job cannot use.
    pub fn parse(target: &str, exclude: &str) -> Result<Self, TargetError> {
        let target = if target == "all" { Target::default() } else { parse_filter(target)? };
        let exclude = if exclude.is_empty() { None } else { Some(parse_filter(exclude)?) };
        Ok(Self { target, exclude })
    }

    /// Returns whether the job selects a VM.
    pub fn matches(&self, vm: &impl Subject) -> bool {
        self.targets(vm) && !self.excludes(vm)
    }

    /// Returns whether a VM has dropped out of `job`, whose filter this is: the job has selected it
    /// for `run`, has not been saved since, and neither selects nor excludes it now.
    pub fn has_dropped(&self, job: &BackupJob, vm: &impl Subject, run: &JobRun) -> bool {
        job.enabled
            && !self.targets(vm)
            && !self.excludes(vm)
            && run.selection == Some(job.selection_digest())
    }

    /// Returns whether a filter has a term for pools.
    pub fn uses_pools(&self) -> bool {
        self.target.uses_pools() || self.exclude.as_ref().is_some_and(Target::uses_pools)
    }

    /// Returns the IDs of the pools that the filters name.
    pub fn named_pools(&self) -> impl Iterator<Item = String> {
        self.target.named_pools().chain(self.exclude.iter().flat_map(Target::named_pools))
    }

    /// A VM whose pool is in conflict is selected by each of the pools, and excluded by none.
    fn targets(&self, vm: &impl Subject) -> bool {
        self.target.matches_with(vm, PoolReading::Maybe)
    }

    fn excludes(&self, vm: &impl Subject) -> bool {
        self.exclude.as_ref().is_some_and(|exclude| exclude.matches(vm))
    }
}

/// Parses a filter that has at least one term, and uses only [`KEYS`].
fn parse_filter(text: &str) -> Result<Target, TargetError> {
    let has_only_allowed_terms = text.to_lowercase().split_whitespace().all(is_allowed_term);
    if text.trim().is_empty() || !has_only_allowed_terms {
        return Err(TargetError::NotForBackupJob { excerpt: format!("{text:.80}"), keys: &KEYS });
    }
    Target::of_guests(text)
}

fn is_allowed_term(term: &str) -> bool {
    term.split_once(':').is_some_and(|(key, _)| KEYS.contains(&key))
}

#[cfg(test)]
mod tests {
    use peerage_backups::jobs::BackupFailure;

    use super::BackupState::{Due, Failed, Missing, Overdue, Scheduled, Uncovered};
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn state(enabled: bool, record: &BackupRecord, hour: u64) -> BackupState {
        let job = BackupJob {
            schedule: "02:00".parse().unwrap(),
            target: "all".to_owned(),
            exclude: String::new(),
            storage: "nas1".to_owned(),
            location: String::new(),
            retention: "keep-last=1".parse().unwrap(),
            nodes: Vec::new(),
            copy_to: None,
            copy_location: String::new(),
            boot_days: 7,
            verify_days: 0,
            freeze: true,
            enabled,
            comment: String::new(),
            since_ms: 0,
            requested_ms: 0,
            revision: 0,
        };
        assess([(&"nightly".to_owned(), &job)].into_iter(), record, hour * HOUR_MS).0
    }

    #[test]
    fn run_that_nobody_makes_stays_overdue_through_later_runs() {
        let states = [1, 2, 7, 8, 27].map(|hour| state(true, &BackupRecord::default(), hour));
        assert_eq!(states, [Scheduled, Due, Due, Overdue, Overdue]);
    }

    #[test]
    fn disabled_job_covers_nothing_and_warns_of_nothing() {
        let run = JobRun { problem: Some("full".to_owned()), ..JobRun::default() };
        let record =
            BackupRecord { runs: [("nightly".to_owned(), run)].into(), ..BackupRecord::default() };
        assert_eq!([true, false].map(|enabled| state(enabled, &record, 30)), [Failed, Uncovered]);
    }

    #[test]
    fn lost_backup_is_reported_for_a_day_or_while_a_job_covers_the_vm() {
        let node = peerage_types::id::NodeId([1; 32]);
        let backup = serde_json::json!({"name": "a", "time_ms": 0, "node": node});
        let record = serde_json::json!({"lost": {"storage": "nas1", "backup": backup, "at_ms": 0}});
        let record = serde_json::from_value(record).unwrap();
        assert_eq!([1, 30].map(|hour| state(true, &record, hour)), [Missing, Missing]);
        assert_eq!([23, 24].map(|hour| state(false, &record, hour)), [Missing, Uncovered]);
    }

    #[test]
    fn failed_boot_test_is_reported_for_as_long_as_a_job_tests() {
        let record =
            BackupRecord { boot_failure: Some("hangs".to_owned()), ..BackupRecord::default() };
        assert_eq!([true, false].map(|enabled| state(enabled, &record, 100)), [Failed, Uncovered]);
    }

    #[test]
    fn failure_outside_of_a_job_is_reported_for_a_day() {
        let failure = Some(BackupFailure { at_ms: 0, message: "full".to_owned() });
        let record = BackupRecord { failure, ..BackupRecord::default() };
        assert_eq!([23, 24].map(|hour| state(false, &record, hour)), [Failed, Uncovered]);
    }
}
