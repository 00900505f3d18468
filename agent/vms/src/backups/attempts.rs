//! Starts the runs that the scheduler finds due, one at a time, and delays their retries.
//!
//! A *run* is one backup of one VM by one job. It stays due until its task marks it as done in the
//! VM's replicated record, which can take several *attempts*.

use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;

use peerage_api::ErrorCode;
use peerage_backups::jobs::BackupJob;
use peerage_backups::lineage::FormerCluster;
use peerage_guest::vm::{BackupOrder, BackupRequest, JobOrder};
use peerage_types::backoff::Backoff;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::jobs::{DueRun, RunKey};
use super::tasks::Requester;
use crate::Vms;

/// The delay after a failed attempt, and after one that found the VM or the storage busy.
const RETRY: Backoff = Backoff::new(Duration::from_secs(60), Duration::from_secs(2 * 3600));
const BUSY_DELAY: Duration = Duration::from_secs(10);

/// The retry state of a run. It is discarded when the job is edited or the run gets done, which the
/// copies of `job` and `done_ms` serve to detect.
struct RetryState {
    job: BackupJob,
    done_ms: u64,
    /// The number of attempts that have run a task.
    tries: u32,
    /// The earliest time for the next attempt.
    next_at: Instant,
}

/// How an attempt at a run has ended.
enum AttemptEnd {
    /// A backup task has run, successfully or not.
    Tried,
    /// No task was started, because the VM or the storage was unavailable.
    Postponed,
}

/// The attempt in progress, and the retry state of each due run.
#[derive(Default)]
pub(super) struct AttemptQueue {
    retries: BTreeMap<RunKey, RetryState>,
    /// The current attempt. There is at most one.
    running: JoinSet<(RunKey, AttemptEnd)>,
}

impl AttemptQueue {
    /// Starts the due run that has waited longest, unless an attempt is in progress.
    pub(super) fn start_next(&mut self, vms: &Vms, due: Vec<DueRun>) {
        self.forget_outdated_attempts(&due);
        if !self.running.is_empty() {
            return;
        }
        let Some(run) = self.choose_run(due) else { return };

        let vms = vms.clone();
        let key = run.key.clone();
        self.retries.entry(key.clone()).or_insert_with(|| RetryState {
            job: run.job.clone(),
            done_ms: run.done_ms,
            tries: 0,
            next_at: Instant::now(),
        });
        self.running.spawn(async move { (key, vms.attempt_run(run).await) });
    }

    /// Forgets the attempts at runs that have changed or are no longer due.
    fn forget_outdated_attempts(&mut self, due: &[DueRun]) {
        self.retries.retain(|key, retry| {
            due.iter()
                .any(|run| run.key == *key && run.job == retry.job && run.done_ms == retry.done_ms)
        });
    }

    /// Returns the run to attempt next, among those that are not waiting for a retry.
    fn choose_run(&self, mut due: Vec<DueRun>) -> Option<DueRun> {
        due.retain(|run| self.retry_time(run).is_none_or(|time| time <= Instant::now()));
        // Runs that keep failing must not starve the others, so runs without an attempt sort first.
        due.into_iter().min_by_key(|run| (self.retry_time(run), run.run_ms))
    }

    fn retry_time(&self, run: &DueRun) -> Option<Instant> {
        self.retries.get(&run.key).map(|retry| retry.next_at)
    }

    /// Waits until the current attempt ends, and schedules its retry. Never returns if there is no
    /// attempt, or if its task has panicked. It is cancel safe.
    pub(super) async fn wait_for_attempt(&mut self) {
        match self.running.join_next().await {
            Some(Ok((key, end))) => self.schedule_retry(&key, end),
            Some(Err(_)) | None => pending().await,
        }
    }

    /// Sets the time of the next attempt, which is made only if the run is still due by then.
    fn schedule_retry(&mut self, key: &RunKey, end: AttemptEnd) {
        let Some(retry) = self.retries.get_mut(key) else { return };
        match end {
            AttemptEnd::Tried => {
                retry.next_at = Instant::now() + RETRY.wait(retry.tries);
                retry.tries += 1;
            }
            AttemptEnd::Postponed => retry.next_at = Instant::now() + BUSY_DELAY,
        }
    }
}

impl Vms {
    /// Makes the backup of a run, unless the VM or the storage is busy.
    async fn attempt_run(&self, run: DueRun) -> AttemptEnd {
        let DueRun { key, vm_name, job, run_ms, mut obstacle, .. } = run;
        let BackupJob { retention, verify_days, requested_ms, .. } = job;
        let job_order = JobOrder {
            id: key.job_id,
            run_ms,
            retention,
            zone: job.schedule.zone().name().to_owned(),
            verify_days,
            copy_to: job.copy_to,
            former_clusters: self.replaced_clusters().await,
        };
        // The settings are unavailable only while the agent stops.
        let settings = self.settings().await.unwrap_or_default();
        let holder =
            self.backup_holder(&settings, &job.storage, &job.nodes).unwrap_or_else(|why| {
                obstacle.get_or_insert(why.message);
                None
            });
        let order = BackupOrder {
            identity: None,
            vm: key.vm,
            storage: job.storage,
            stored_on: holder.map(|node| node.to_string()),
            is_full: false,
            freezes: job.freeze,
            job: Some(job_order),
        };

        let is_unavailable = self.is_unavailable_for_backup(&order).await;
        // An obstacle is a reason why the job cannot use its storage at all. Such a run is not
        // postponed: its task fails at once, and reports the reason.
        if is_unavailable && obstacle.is_none() {
            return AttemptEnd::Postponed;
        }

        let requester = Requester::Job { requested_ms, obstacle };
        // The task writes its result to the VM's record, where the next poll reads it.
        let holder = order.stored_on.clone();
        if let Ok(backup) = self.start_backup_for(order, &vm_name, requester).wait().await {
            self.test_boot_if_due(backup, holder, job.boot_days).await;
        }
        AttemptEnd::Tried
    }

    /// Returns the IDs of the clusters that this one was restored from, and that are gone.
    async fn replaced_clusters(&self) -> Vec<String> {
        let Some(membership) = self.0.node.membership() else { return Vec::new() };
        let former = membership.replica.read(FormerCluster::all).await.unwrap_or_default();
        former.into_iter().filter(|(_, cluster)| cluster.is_gone).map(|(id, _)| id).collect()
    }

    /// Makes a dry run of a backup, and returns whether its VM or storage is unavailable for now.
    async fn is_unavailable_for_backup(&self, order: &BackupOrder) -> bool {
        let storage_path = format!("storage/{}", order.storage);
        let is_mounting =
            self.settings().await.is_ok_and(|settings| settings.is_pending(&storage_path));
        let dry_run = self.query_backups(BackupRequest::Create(order.clone())).await;
        // A VM that is not found has just been removed or migrated.
        let is_busy_or_gone =
            dry_run.is_err_and(|error| matches!(error.code, ErrorCode::Busy | ErrorCode::NotFound));
        is_mounting || is_busy_or_gone
    }
}
