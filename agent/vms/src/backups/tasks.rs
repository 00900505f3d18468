//! The tasks that make, verify and delete backups.
//!
//! Each task runs a *worker*, the privileged process that accesses the storage. It then writes the
//! worker's report to the VM's `BackupRecord`, which all nodes replicate. A *backup job* is a
//! schedule of backups. It is unrelated to `JobContext` and `JobSpec`, which belong to any task.

use peerage_access_proto::Privilege;
use peerage_api::{ApiError, ErrorCode};
use peerage_backups::jobs::{BackupFailure, BackupRecord, GoodBackup};
use peerage_guest::vm::{
    BackupOrder, BackupRef, BackupReport, BackupRequest, Consistency, JobOrder, VmBackup,
    VmContext, VmOutcome, VmRequest,
};
use peerage_inventory::{GuestKey, Inventory, State};
use peerage_jobs::{Completion, JobContext, JobSpec, JobWaiter};
use peerage_types::id::NodeId;

use super::records::{created_backup, shorten};
use crate::identity::guest_key;
use crate::job::vm_task;
use crate::worker::failed;
use crate::{Vms, unexpected_outcome};

const CANCEL_EFFECT: &str = "an unfinished backup is deleted, and the others stay as they are";

/// Who wants a backup.
pub(super) enum Requester {
    User(String),
    /// The backup job that [`BackupOrder::job`] names.
    Job {
        /// When the job was last asked to run immediately.
        requested_ms: u64,
        /// Why the job must not use its storage.
        obstacle: Option<String>,
    },
}

/// What an attempt to make a backup means for the VM's record.
struct AttemptOutcome {
    /// The time of the new backup, if a good one was made.
    created_ms: Option<u64>,
    ended_ms: u64,
    problem: Option<String>,
    /// Whether another operation was using the VM or the storage.
    is_busy: bool,
    is_cancelled: bool,
}

impl AttemptOutcome {
    fn apply_to(self, record: &mut BackupRecord, job: Option<JobOrder>, requester: Requester) {
        // A busy VM or storage does not count as a failure, and a job's run stays due.
        if self.is_busy {
            return;
        }
        if let Some(job) = job
            && let Requester::Job { requested_ms, .. } = requester
        {
            self.apply_to_job_run(record, job, requested_ms);
        } else if !self.is_cancelled {
            record.failure = self.failure();
        }
    }

    /// Marks the run of a backup job as done, or leaves it due so that the scheduler retries it.
    fn apply_to_job_run(self, record: &mut BackupRecord, job: JobOrder, requested_ms: u64) {
        let has_new_backup = self.created_ms.is_some();
        // A problem can come with a good backup. It is stored outside the run too, because a
        // disabled job no longer shows the problem of a run that is done.
        if has_new_backup {
            record.failure = self.failure();
        }

        let run = record.runs.entry(job.id).or_default();
        // Whoever cancels a run does not want it repeated a minute later.
        let is_done = has_new_backup || self.is_cancelled;
        if is_done {
            run.done_ms = self.created_ms.unwrap_or(self.ended_ms).max(job.run_ms);
            run.requested_ms = requested_ms;
        }
        run.problem = self.problem;
    }

    fn failure(&self) -> Option<BackupFailure> {
        let message = self.problem.clone()?;
        Some(BackupFailure { at_ms: self.ended_ms, message })
    }
}

impl Vms {
    /// Lists backups, or makes the dry run of another request about them. A list also corrects the
    /// records of VMs whose last good backup is damaged or gone.
    ///
    /// # Errors
    /// The worker's error, or a timeout.
    pub async fn query_backups(&self, request: BackupRequest) -> Result<BackupReport, ApiError> {
        let context = self.backup_context(&request).await?;
        let expected = self.expected_backups(&request).await;
        let outcome = self.query(VmRequest::Backup(request.clone()), context).await?;
        let report = into_report(outcome)?;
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
        let mut task = vm_task("guest.backup", &self.0.node.name(), &order.vm, name);
        if let Requester::User(user) = &requester {
            task = task.by(user);
        }
        let spec = JobSpec::cancellable(task, Privilege::GuestBackup, CANCEL_EFFECT);
        self.0.guests.jobs().start(spec, |job| self.clone().back_up(order, requester, job))
    }

    /// Makes a backup, and writes its success or failure to the VM's record.
    async fn back_up(
        self,
        mut order: BackupOrder,
        requester: Requester,
        job: JobContext,
    ) -> Result<Completion<VmBackup>, ApiError> {
        order.identity = self.sign_identity(&order.vm).await?;
        if let Some(job_order) = &order.job {
            job.report(&format!("this is a run of the backup job {}", job_order.id));
        }
        let key = guest_key(&order.vm);

        let may_pause = order.vm.capabilities().pauses_for_backup
            && !is_paused(&self.0.guests.inventory(), &key);
        let report = match &requester {
            Requester::Job { obstacle: Some(why), .. } => {
                Err(ApiError::new(ErrorCode::Refused, why))
            }
            _ => self.run_backup_request(BackupRequest::Create(order.clone()), &job).await,
        };
        // The next command would refuse a container that is still listed as paused.
        if may_pause {
            let guests = &self.0.guests;
            guests.wait_for_listing(key.engine, |inventory| !is_paused(inventory, &key)).await;
        }
        if report.is_ok() {
            self.record_disk_storages(&order.vm).await;
        }
        self.record_attempt(order, requester, &report, &job).await;

        let backup = checked_backup(&report?)?;
        job.report(describe_consistency(&backup));
        let id = backup.label();
        let size = backup.size;
        let summary = match backup.origin.parent {
            Some(_) => format!("the incremental backup {id} was made, and takes {size}"),
            None => format!("the full backup {id} was made, and takes {size}"),
        };
        Ok(Completion::ok(summary, backup).stored())
    }

    /// Writes the result of an attempt to make a backup to the VM's record.
    async fn record_attempt(
        &self,
        order: BackupOrder,
        requester: Requester,
        report: &Result<BackupReport, ApiError>,
        job: &JobContext,
    ) {
        let BackupOrder { vm, storage, stored_on, job: job_order, .. } = order;
        let was_storage_listed = report.is_ok();
        let holder = stored_on.and_then(|node| node.parse().ok()).unwrap_or(self.0.node.id());
        let last_good =
            report.as_ref().ok().and_then(|report| self.last_good_backup(report, holder));
        let mut outcome = self.attempt_outcome(report, job);

        let copy_to = job_order.as_ref().and_then(|job| job.copy_to.clone());
        let copy_report = report.as_ref().ok().and_then(|report| report.copy.as_deref());
        let last_copy = copy_report.map(|report| self.last_good_backup(report, holder));
        if copy_to.is_some() && last_copy.is_none() {
            // The run stays due. Its next attempt finds the backup, and repeats only the copy.
            outcome.created_ms = None;
        }

        self.update_backup_record(&vm, move |record| {
            if was_storage_listed {
                record.set_last_good_backup(storage, last_good);
                record.failure = None;
            }
            if let Some((storage, last)) = copy_to.zip(last_copy) {
                record.set_last_good_backup(storage, last);
            }
            outcome.apply_to(record, job_order, requester);
        })
        .await;
    }

    fn attempt_outcome(
        &self,
        report: &Result<BackupReport, ApiError>,
        job: &JobContext,
    ) -> AttemptOutcome {
        let (created, error) = match report {
            Ok(report) => (created_backup(report), checked_backup(report).err()),
            Err(error) => (None, Some(error.clone())),
        };
        AttemptOutcome {
            created_ms: created.map(|backup| backup.origin.time_ms),
            ended_ms: self.0.node.now().wall_ms,
            problem: error.as_ref().map(|error| shorten(&error.message)),
            is_busy: error.is_some_and(|error| error.code == ErrorCode::Busy),
            is_cancelled: job.is_cancelled(),
        }
    }

    /// Starts a task that verifies the backup if `verifies` is true, and otherwise deletes the
    /// backup. Returns the task ID.
    pub async fn verify_or_remove_backup(
        &self,
        backup: VmBackup,
        verifies: bool,
        user: &str,
    ) -> String {
        let label = backup.label();
        let VmBackup { id, name, .. } = backup;
        let (request, action, summary) = if verifies {
            let summary = format!("the backup {label} is intact");
            (BackupRequest::Verify(id.clone()), "backup.verify", summary)
        } else {
            let summary = format!("the backup {label} was deleted");
            (BackupRequest::Remove(id.clone()), "backup.remove", summary)
        };

        let task = vm_task(action, &self.0.node.name(), &id.uuid, &name).by(user);
        let spec = JobSpec::cancellable(task, Privilege::GuestBackup, CANCEL_EFFECT);
        let vms = self.clone();
        let waiter = self.0.guests.jobs().start(spec, |job| async move {
            let report = vms.run_backup_request(request, &job).await?;
            let result = check_report(&report);
            vms.record_verification_or_removal(id, report).await;
            result.map(|()| Completion::ok(summary, ()).stored())
        });
        waiter.saved_id().await
    }

    /// Updates a VM's record after its backup `id` was verified or deleted.
    async fn record_verification_or_removal(&self, id: BackupRef, report: BackupReport) {
        let last = self.last_good_backup(&report, self.0.node.id());
        let at_ms = self.0.node.now().wall_ms;
        let me = self.0.node.id();
        let vm = id.uuid.clone();
        self.update_backup_record(&vm, move |record| {
            // A VM without a record is gone, or belongs to another cluster.
            if *record == BackupRecord::default() {
                return;
            }
            if let Some(recorded) = record.last.get(&id.storage)
                && !is_same_storage(recorded, me, &id, &report)
            {
                return;
            }

            // A backup that a user has deleted is no loss, even if a check has missed it first.
            record
                .lost
                .take_if(|lost| report.problem.is_none() && lost.backup.name == id.backup.as_str());
            record.set_last_good_backup(id.storage, last);
            if let Some(problem) = &report.problem {
                record.failure = Some(BackupFailure { at_ms, message: shorten(problem) });
            }
        })
        .await;
    }

    async fn run_backup_request(
        &self,
        request: BackupRequest,
        job: &JobContext,
    ) -> Result<BackupReport, ApiError> {
        let context = self.backup_context(&request).await?;
        into_report(self.run(VmRequest::Backup(request), context, job).await?)
    }

    /// Returns the worker's context for a request. Only a new backup needs an active storage: a
    /// storage that is full or read-only still has its backups.
    pub(crate) async fn backup_context(
        &self,
        request: &BackupRequest,
    ) -> Result<VmContext, ApiError> {
        let id = request.storage();
        let settings = self.settled(&[format!("storage/{id}")]).await?;
        if let BackupRequest::Create(BackupOrder { stored_on: Some(_), .. }) = request {
            return Ok(settings.context());
        }
        let allows_inactive =
            !matches!(request, BackupRequest::Create(_) | BackupRequest::Receive(..));
        let context = settings.context_with(|storage| storage == id && allows_inactive);
        let has_storage = context.storages.iter().any(|storage| storage.id == id);
        if !has_storage {
            // This lookup then fails, with an error that says why the storage cannot be used.
            settings.storage(id)?;
        }
        Ok(context)
    }
}

/// Returns whether `report` is about the same physical storage as the `recorded` backup. Equal
/// storage IDs do not prove that, because a local storage has the same ID on each node. So this
/// node (`me`) must have recorded that backup itself, have just worked on it (`id`), or list it.
fn is_same_storage(
    recorded: &GoodBackup,
    me: NodeId,
    id: &BackupRef,
    report: &BackupReport,
) -> bool {
    recorded.node == me
        || id.backup.as_str() == recorded.name
        || report.backups.iter().any(|listed| listed.id.backup.as_str() == recorded.name)
}

fn check_report(report: &BackupReport) -> Result<(), ApiError> {
    match &report.problem {
        Some(why) => Err(failed(why)),
        None => Ok(()),
    }
}

/// Returns the new backup, or the report's problem as an error.
fn checked_backup(report: &BackupReport) -> Result<VmBackup, ApiError> {
    check_report(report)?;
    created_backup(report).cloned().ok_or_else(unexpected_outcome)
}

fn describe_consistency(backup: &VmBackup) -> &'static str {
    match backup.origin.consistency {
        Consistency::Stopped => {
            "the VM was stopped, so the backup has exactly what is on its disks"
        }
        Consistency::Frozen => {
            "the file systems were frozen, so the backup is file-system consistent"
        }
        Consistency::Crash => {
            "the backup is crash-consistent: it has the disks as after a power failure"
        }
    }
}

fn into_report(outcome: VmOutcome) -> Result<BackupReport, ApiError> {
    match outcome {
        VmOutcome::Backups(report) => Ok(report),
        _ => Err(unexpected_outcome()),
    }
}

fn is_paused(inventory: &Inventory, key: &GuestKey) -> bool {
    inventory.guest(key).is_some_and(|guest| guest.state == State::Paused)
}
