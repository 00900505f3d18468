//! The tasks that make, verify and delete backups.

use peerage_api::{ApiError, ErrorCode};
use peerage_guest::vm::{
    BackupOrder, BackupReport, BackupRequest, Consistency, VmBackup, VmContext, VmId, VmOutcome,
    VmRequest,
};
use peerage_jobs::{Completion, JobContext, JobSpec, JobWaiter};
use peerage_model::access::Verb;
use peerage_model::guests::Engine;
use peerage_model::tasks::TaskRecord;
use peerage_model::vm_backups::{BackupFailure, JobRun};

use super::records::{set_last, shorten};
use crate::vms::job::task_subject;
use crate::vms::{Vms, unexpected_outcome};

const CANCEL_EFFECT: &str = "an unfinished backup is deleted, and the others stay as they are";

/// Who wants a backup.
pub(super) enum Requester {
    User(String),
    /// The job in the order.
    Job {
        /// Its last request to run now.
        requested_ms: u64,
        /// Why it must not use its storage.
        obstacle: Option<String>,
    },
}

impl Vms {
    /// Lists backups, or makes the dry run of another request about them.
    ///
    /// # Errors
    /// The worker's error, or a timeout.
    pub async fn query_backups(&self, request: BackupRequest) -> Result<BackupReport, ApiError> {
        let context = self.backup_context(&request).await?;
        let expected = self.expected_backups(&request).await;
        let report = into_report(self.query(VmRequest::Backup(request.clone()), context).await?)?;
        self.correct_records(&request, expected, &report).await;
        Ok(report)
    }

    /// Starts a manual backup of the VM `name`, and returns the task ID.
    pub async fn start_backup(&self, order: BackupOrder, name: &str, user: String) -> String {
        self.start_backup_for(order, name, Requester::User(user)).saved_id().await
    }

    pub(super) fn start_backup_for(
        &self,
        order: BackupOrder,
        name: &str,
        requester: Requester,
    ) -> JobWaiter<VmBackup> {
        let mut task = self.backup_task("guest.backup", &order.vm, name);
        if let Requester::User(user) = &requester {
            task = task.by(user);
        }
        let spec = JobSpec::cancellable(task, Verb::GUEST_BACKUP, CANCEL_EFFECT);
        self.0.guests.jobs().start(spec, |job| self.clone().back_up(order, requester, job))
    }

    async fn back_up(
        self,
        order: BackupOrder,
        requester: Requester,
        job: JobContext,
    ) -> Result<Completion<VmBackup>, ApiError> {
        order
            .job
            .iter()
            .for_each(|it| job.report(&format!("this is a run of the backup job {}", it.id)));
        let report = match &requester {
            Requester::Job { obstacle: Some(why), .. } => {
                Err(ApiError::new(ErrorCode::Refused, why))
            }
            _ => self.run_backup_request(BackupRequest::Create(order.clone()), &job).await,
        };
        let seen = report.as_ref().ok();
        let last = seen.map(|it| self.last_good_backup(it));
        let created = seen
            .and_then(|all| {
                all.backups
                    .iter()
                    .find(|it| Some(&it.id.backup) == all.created.as_ref() && it.problem.is_none())
            })
            .cloned();
        let made_ms = created.as_ref().map(|it| it.origin.time_ms);
        let at_ms = self.0.node.now().wall_ms;
        let is_cancelled = job.is_cancelled();
        let result = report
            .and_then(|it| check_report(&it))
            .and_then(|()| created.ok_or_else(unexpected_outcome));
        let problem = result.as_ref().err().map(|it| shorten(&it.message));
        let is_busy = result.as_ref().is_err_and(|it| it.code == ErrorCode::Busy);
        self.update_backup_record(&order.vm, move |record| {
            if let Some(last) = last {
                set_last(record, order.storage, last);
                record.failure = None;
            }
            match (order.job, requester) {
                _ if is_busy => {}
                (Some(job), Requester::Job { requested_ms, .. }) => {
                    let run = record.runs.entry(job.id).or_default();
                    // Whoever cancels a run does not want it repeated a minute later.
                    if let Some(done_ms) = made_ms.or(is_cancelled.then_some(at_ms)) {
                        *run = JobRun {
                            done_ms: done_ms.max(job.run_ms),
                            requested_ms,
                            problem: None,
                        };
                    }
                    // The run is done, so a disabled job no longer shows its problem.
                    if made_ms.is_some() {
                        record.failure =
                            problem.clone().map(|message| BackupFailure { at_ms, message });
                    }
                    run.problem = problem;
                }
                _ if is_cancelled => {}
                _ => record.failure = problem.map(|message| BackupFailure { at_ms, message }),
            }
        })
        .await;

        let backup = result?;
        job.report(match backup.origin.consistency {
            Consistency::Stopped => {
                "the VM was stopped, so the backup has exactly what is on its disks"
            }
            Consistency::Frozen => {
                "the file systems were frozen, so the backup is file-system consistent"
            }
            Consistency::Crash => {
                "the backup is crash-consistent: it has the disks as after a power failure"
            }
        });
        let id = backup.label();
        let size = backup.size;
        let summary = match backup.origin.parent {
            Some(_) => format!("the incremental backup {id} was made, and takes {size}"),
            None => format!("the full backup {id} was made, and takes {size}"),
        };
        Ok(Completion::ok(summary, backup).stored())
    }

    /// Starts the task that verifies or else deletes a backup, and returns its ID.
    pub async fn verify_or_remove_backup(
        &self,
        backup: VmBackup,
        verifies: bool,
        user: &str,
    ) -> String {
        let label = backup.label();
        let VmBackup { id, name, .. } = backup;
        let vms = self.clone();
        let (request, action, summary) = match verifies {
            true => (
                BackupRequest::Verify(id.clone()),
                "backup.verify",
                format!("the backup {label} is intact"),
            ),
            false => (
                BackupRequest::Remove(id.clone()),
                "backup.remove",
                format!("the backup {label} was deleted"),
            ),
        };
        let spec = JobSpec::cancellable(
            self.backup_task(action, &id.uuid, &name).by(user),
            Verb::GUEST_BACKUP,
            CANCEL_EFFECT,
        );
        let job = self.0.guests.jobs().start(spec, |job| async move {
            let report = vms.run_backup_request(request, &job).await?;
            let last = vms.last_good_backup(&report);
            let at_ms = vms.0.node.now().wall_ms;
            let result = check_report(&report);
            let me = vms.0.node.id();
            vms.update_backup_record(&id.uuid, move |record| {
                // Another node's local storage of the same ID has other backups.
                let mut seen = report.backups.iter().map(|it| &it.id.backup).chain([&id.backup]);
                let is_here = record
                    .last
                    .get(&id.storage)
                    .is_none_or(|old| old.node == me || seen.any(|it| it.as_str() == old.name));
                // A VM without a record is gone, or belongs to another cluster.
                if is_here && *record != Default::default() {
                    set_last(record, id.storage, last);
                    let failure =
                        report.problem.map(|it| BackupFailure { at_ms, message: shorten(&it) });
                    record.failure = failure.or(record.failure.take());
                }
            })
            .await;
            result.map(|()| Completion::ok(summary, ()).stored())
        });
        job.saved_id().await
    }

    fn backup_task(&self, action: &str, vm: &VmId, name: &str) -> TaskRecord {
        TaskRecord::new(
            action,
            &format!("{}/{}:{name}", self.0.node.name(), Engine::Libvirt),
            task_subject(vm),
        )
    }

    async fn run_backup_request(
        &self,
        request: BackupRequest,
        job: &JobContext,
    ) -> Result<BackupReport, ApiError> {
        let context = self.backup_context(&request).await?;
        into_report(self.run(VmRequest::Backup(request), context, job).await?)
    }

    /// Only a new backup needs an active storage. One that is full or read-only still has its backups.
    async fn backup_context(&self, request: &BackupRequest) -> Result<VmContext, ApiError> {
        let id = request.storage();
        let settings = self.settled(&[format!("storage/{id}")]).await?;
        let context =
            settings.context_with(|it| it == id && !matches!(request, BackupRequest::Create(_)));
        if context.storages.iter().all(|it| it.id != id) {
            settings.storage(id)?;
        }
        Ok(context)
    }
}

fn check_report(report: &BackupReport) -> Result<(), ApiError> {
    report.problem.as_ref().map_or(Ok(()), |why| Err(ApiError::new(ErrorCode::Failed, why)))
}

fn into_report(outcome: VmOutcome) -> Result<BackupReport, ApiError> {
    match outcome {
        VmOutcome::Backups(report) => Ok(report),
        _ => Err(unexpected_outcome()),
    }
}
