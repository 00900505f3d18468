//! Handlers for backup jobs, which back up the VMs that match a filter on a schedule.
//!
//! The jobs are replicated, so any node can serve these requests. A handler only writes the job,
//! even to run it: each node sees the time of that request, and backs up its own VMs.

use peerage_api::vm_backups::{
    AddBackupJob, BackupJobDetails, ListBackupJobs, RemoveBackupJob, RunBackupJob, SetBackupJob,
};
use peerage_api::{ApiError, ErrorCode, RequestResult, Wait};
use peerage_crdt::Replica;
use peerage_host::clock::rfc3339;
use peerage_model::access::{Caller, Privilege, is_allowed_everywhere};
use peerage_model::vm_backups::BackupJob;
use peerage_node::replica::Views;

use super::AUDIT;
use super::backup_job_changes::{JobChange, apply_options, job_before_change, storage_location};
use super::planner::storage_path;
use crate::api::commit::commit_and_wait;
use crate::api::failure::{require_membership, write_error_to_api};
use crate::api::redaction::HIDDEN;
use crate::api::{Agent, ApiResult, Handle, Serve, VisibilityFilter};

impl Serve<ListBackupJobs> for Agent {
    async fn serve(&self, caller: &Caller, _: ListBackupJobs) -> ApiResult<Vec<BackupJobDetails>> {
        let visibility = self.visibility_filter(caller);
        let now_ms = self.now_ms();
        let read = move |replica: &Replica| {
            BackupJob::all(replica)
                .into_iter()
                .map(|(id, job)| visibility.job_details(id, job, replica, now_ms))
                .collect()
        };
        require_membership(&self.node)?.replica.read(read).await.map_err(write_error_to_api)
    }
}

impl Handle<AddBackupJob> for Agent {
    async fn handle(
        &self,
        caller: &Caller,
        request: AddBackupJob,
    ) -> RequestResult<BackupJobDetails> {
        self.write_backup_job(caller, request.job, JobChange::Add(request.options)).await
    }
}

impl Handle<SetBackupJob> for Agent {
    async fn handle(
        &self,
        caller: &Caller,
        request: SetBackupJob,
    ) -> RequestResult<BackupJobDetails> {
        self.write_backup_job(caller, request.job, JobChange::Set(request.options)).await
    }
}

impl Handle<RunBackupJob> for Agent {
    async fn handle(
        &self,
        caller: &Caller,
        request: RunBackupJob,
    ) -> RequestResult<BackupJobDetails> {
        self.write_backup_job(caller, request.job, JobChange::Run).await
    }
}

impl Handle<RemoveBackupJob> for Agent {
    async fn handle(
        &self,
        caller: &Caller,
        request: RemoveBackupJob,
    ) -> RequestResult<BackupJobDetails> {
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
    ) -> RequestResult<BackupJobDetails> {
        let now_ms = self.now_ms();
        let plan = move |replica: &Replica, views: &Views, visibility: &VisibilityFilter| {
            visibility.authorize_backup_jobs()?;
            let mut job = job_before_change(BackupJob::all(replica), &id, &change)?;
            let is_removal = matches!(change, JobChange::Remove);
            visibility.authorize_use(&storage_path(&job.storage))?;

            match change {
                JobChange::Add(options) | JobChange::Set(options) => {
                    job = apply_options(job, options, now_ms)?;
                    visibility.authorize_use(&storage_path(&job.storage))?;
                    job.location = match storage_location(&job.storage, replica, &views.roster) {
                        Ok(location) => location,
                        // A disabled job, such as an imported one, may precede its storage.
                        Err(_) if !job.enabled => String::new(),
                        Err(error) => return Err(error.at("storage")),
                    };
                }
                JobChange::Run => {
                    if let Some(why) = job.storage_problem(&id, replica, &views.roster) {
                        return Err(ApiError::new(ErrorCode::Refused, why).into());
                    }
                    // Each request gets a later time than the last, whatever the clock says.
                    job.requested_ms = now_ms.max(job.requested_ms.saturating_add(1));
                }
                JobChange::Remove => {}
            }

            let edit = if is_removal { BackupJob::removal_edit(&id) } else { job.edit(&id) };
            Ok((edit, visibility.job_details(id, job, replica, now_ms)))
        };

        // `decide` can return only edits or a plain error, so the rest leaves through a channel.
        let (sender, mut receiver) = tokio::sync::oneshot::channel();
        let decide = move |replica: &Replica, views: &Views, visibility: &VisibilityFilter| {
            let planned: RequestResult<_> = plan(replica, views, visibility);
            let (edits, response) = match planned {
                Ok((edit, details)) => (Ok(vec![edit]), Ok(details)),
                Err(rejection) => (Err(rejection.error.clone()), Err(rejection)),
            };
            // This fails only if the request was cancelled, and then nobody needs the response.
            let _ = sender.send(response);
            edits
        };

        let visibility = self.visibility_filter(caller);
        let committed = commit_and_wait(&self.node, &visibility, Wait::Local, None, decide).await;
        let response = receiver.try_recv();
        if let Ok(Err(rejection)) = response {
            return Err(rejection);
        }
        committed?;
        response.map_err(|error| ApiError::new(ErrorCode::Internal, error.to_string()))?
    }
}

impl VisibilityFilter {
    /// Checks that the caller may see and back up every VM.
    fn authorize_backup_jobs(&self) -> ApiResult<()> {
        let is_allowed = |privilege| is_allowed_everywhere(&self.policy, &self.caller, privilege);
        if is_allowed(Privilege::GuestBackup) && is_allowed(AUDIT) {
            return Ok(());
        }
        let message = "a backup job can select any VM, so it needs guest.backup and guest.audit \
                       on all of /, without a deny rule";
        Err(ApiError::new(ErrorCode::Forbidden, message))
    }

    /// Returns the ID, or a placeholder if the caller may neither read nor use the storage.
    pub(super) fn redact_storage_id(&self, id: String) -> String {
        let path = storage_path(&id);
        if self.can_read(&path) || self.authorize_use(&path).is_ok() {
            id
        } else {
            HIDDEN.to_owned()
        }
    }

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
        let next_ms = if job.enabled { job.schedule.next_ms(now_ms) } else { None };

        BackupJobDetails {
            problem,
            next: next_ms.map(rfc3339),
            job: id,
            schedule: job.schedule.to_string(),
            target: job.target,
            exclude: job.exclude,
            storage,
            retention: job.retention.to_string(),
            verify_days: job.verify_days,
            freeze: job.freeze,
            enabled: job.enabled,
            comment: job.comment,
        }
    }
}
