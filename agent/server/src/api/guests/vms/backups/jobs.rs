//! Handlers for backup jobs, which back up the VMs that match a filter on a schedule.
//!
//! The jobs are replicated, so any node can serve these requests. Even a request to run a job only
//! writes the current time into the job. Each node then notices that time, and backs up its own
//! VMs. A [`VisibilityFilter`] holds the caller's permissions.

use peerage_access_proto::{Caller, Privilege};
use peerage_api::guests::backups::{
    AddBackupJob, BackupJobDetails, ListBackupJobs, RemoveBackupJob, RunBackupJob, SetBackupJob,
};
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_backups::jobs::BackupJob;
use peerage_backups::pin;
use peerage_backups::schedule::BackupStorage;
use peerage_crdt::Replica;
use peerage_guest::vm::VmStorage;
use peerage_host::clock::rfc3339;

use super::job_changes::{JobChange, check_and_apply_change};
use super::job_pools::{pool_problem, with_pool_names};
use crate::api::failure::{read_replica, require_membership};
use crate::api::guests::vms::AUDIT;
use crate::api::guests::vms::planner::storage_path;
use crate::api::redaction::HIDDEN;
use crate::api::{Agent, Serve, VisibilityFilter};

impl Serve<ListBackupJobs> for Agent {
    async fn serve(&self, caller: &Caller, _: ListBackupJobs) -> ApiResult<Vec<BackupJobDetails>> {
        let visibility = self.visibility_filter(caller);
        let now_ms = self.now_ms();
        read_replica(&require_membership(&self.node)?, move |replica| {
            BackupJob::all(replica)
                .into_iter()
                .map(|(id, job)| visibility.job_details(id, job, replica, now_ms))
                .collect()
        })
        .await
    }
}

impl Serve<AddBackupJob> for Agent {
    async fn serve(&self, caller: &Caller, request: AddBackupJob) -> ApiResult<BackupJobDetails> {
        self.write_backup_job(caller, request.job, JobChange::Add(request.options)).await
    }
}

impl Serve<SetBackupJob> for Agent {
    async fn serve(&self, caller: &Caller, request: SetBackupJob) -> ApiResult<BackupJobDetails> {
        self.write_backup_job(caller, request.job, JobChange::Set(request.options)).await
    }
}

impl Serve<RunBackupJob> for Agent {
    async fn serve(&self, caller: &Caller, request: RunBackupJob) -> ApiResult<BackupJobDetails> {
        self.write_backup_job(caller, request.job, JobChange::Run).await
    }
}

impl Serve<RemoveBackupJob> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: RemoveBackupJob,
    ) -> ApiResult<BackupJobDetails> {
        self.write_backup_job(caller, request.job, JobChange::Remove).await
    }
}

impl Agent {
    /// Authorizes and commits a change in one transaction, and returns the job's details.
    async fn write_backup_job(
        &self,
        caller: &Caller,
        id: String,
        change: JobChange,
    ) -> ApiResult<BackupJobDetails> {
        let now_ms = self.now_ms();
        let pin_form = require_membership(&self.node)?.pin_form();
        // The transaction returns only edits, so the job's details leave it through a channel.
        let (sender, mut receiver) = tokio::sync::oneshot::channel();
        self.commit_locally(caller, move |replica, views, visibility| {
            visibility.authorize_backup_jobs()?;
            let is_removal = matches!(change, JobChange::Remove);
            let mut job =
                check_and_apply_change(&id, change, replica, &views.roster, visibility, now_ms)?;
            for (storage, pinned) in job.pins_mut() {
                pin::convert(pinned, storage, replica, pin_form);
            }
            let edit = if is_removal { BackupJob::removal_edit(&id) } else { job.edit(&id) };
            let details = visibility.job_details(id, job, replica, now_ms);
            // This fails only if the request was cancelled, and then nobody needs the details.
            let _ = sender.send(details);
            Ok(vec![edit])
        })
        .await?;
        receiver.try_recv().map_err(|error| ApiError::new(ErrorCode::Internal, error.to_string()))
    }
}

impl VisibilityFilter {
    /// Checks that the caller may see and back up every VM.
    pub(crate) fn authorize_backup_jobs(&self) -> ApiResult<()> {
        if self.is_allowed_everywhere(Privilege::GuestBackup) && self.is_allowed_everywhere(AUDIT) {
            return Ok(());
        }
        let message = "a backup job can select any VM, so it needs guest.backup and guest.audit \
                       on all of /, without a deny rule";
        Err(ApiError::new(ErrorCode::Forbidden, message))
    }

    /// Returns whether the caller may read or use a storage.
    pub(in crate::api) fn may_see_storage(&self, id: &str) -> bool {
        let path = storage_path(id);
        self.can_read(&path) || self.authorize_use(&path).is_ok()
    }

    /// Returns the ID, or a placeholder if the caller may neither read nor use the storage.
    pub(in crate::api) fn redact_storage_id(&self, id: String) -> String {
        if self.may_see_storage(&id) { id } else { HIDDEN.to_owned() }
    }

    /// Converts a job for the API. A hidden storage also hides its problem, which could name it.
    fn job_details(
        &self,
        id: String,
        job: BackupJob,
        replica: &Replica,
        now_ms: u64,
    ) -> BackupJobDetails {
        let storage = self.redact_storage_id(job.storage.clone());
        let is_storage_hidden = storage != job.storage;
        let mut problem = job.storage_problem(&id, replica, &self.policy.roster);
        if is_storage_hidden && problem.is_some() {
            problem = Some(HIDDEN.to_owned());
        }
        let pools = self.policy.access.pools();
        let problem = problem.or_else(|| pool_problem(&job, pools));
        let next_ms = if job.enabled { job.schedule.next_ms(now_ms) } else { None };

        let roster = &self.policy.roster;
        let is_local = BackupStorage::find(&job.storage, replica, roster).is_ok_and(|found| {
            !VmStorage::from_fields(&job.storage, &found.fields.into_iter().collect()).is_shared
        });
        BackupJobDetails {
            stays_on_host: is_local
                && job.nodes.len() < 2
                && job.copy_to.is_none()
                && !is_storage_hidden,
            nodes: job.nodes.iter().map(|node| roster.name_of(node)).collect(),
            copy_to: job.copy_to.map(|id| self.redact_storage_id(id)),
            boot_days: job.boot_days,
            problem,
            next: next_ms.map(rfc3339),
            job: id,
            schedule: job.schedule.to_string(),
            target: with_pool_names(&job.target, pools),
            exclude: with_pool_names(&job.exclude, pools),
            storage,
            retention: job.retention.to_string(),
            verify_days: job.verify_days,
            freeze: job.freeze,
            enabled: job.enabled,
            comment: job.comment,
        }
    }
}
