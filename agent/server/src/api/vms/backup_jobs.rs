//! Handlers for backup jobs, and for the state of each VM's backups.

use std::collections::BTreeMap;
use std::fmt::Display;

use peerage_api::guests::Guest;
use peerage_api::target::Target;
use peerage_api::vm_backups::{
    AddBackupJob, BackupCoverage, BackupJobDetails, GetBackupCoverage, JobFilter, JobOptions,
    LastVmBackup, ListBackupJobs, RemoveBackupJob, RunBackupJob, SetBackupJob, VmCoverage, assess,
};
use peerage_api::{ApiError, ErrorCode, RequestResult, Wait};
use peerage_cluster::roster::Roster;
use peerage_crdt::Replica;
use peerage_guest::vm::{StorageUse, VmStorage};
use peerage_host::clock::rfc3339;
use peerage_model::access::{Caller, Privilege, is_allowed_everywhere};
use peerage_model::backup_schedule::BackupStorage;
use peerage_model::guests::Engine;
use peerage_model::vm_backups::{BackupJob, BackupRecord, JOBS_MAX};
use peerage_node::replica::Views;

use super::AUDIT;
use super::planner::storage_path;
use crate::api::commit::commit_and_wait;
use crate::api::failure::{require_membership, write_error_to_api};
use crate::api::redaction::HIDDEN;
use crate::api::{Agent, ApiResult, Handle, Serve, VisibilityFilter};

const DEFAULT_SCHEDULE: &str = "02:00";
const COMMENT_BYTES_MAX: usize = 1024;

enum JobChange {
    Add(JobOptions),
    Set(JobOptions),
    Run,
    Remove,
}

/// A backup job with its parsed filter, so that the filter is parsed once for all VMs.
struct ParsedJob<'a> {
    id: &'a String,
    job: &'a BackupJob,
    filter: JobFilter,
}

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

impl Serve<GetBackupCoverage> for Agent {
    async fn serve(&self, caller: &Caller, _: GetBackupCoverage) -> ApiResult<BackupCoverage> {
        let membership = require_membership(&self.node)?;
        let visibility = self.visibility_filter(caller);
        let now_ms = self.now_ms();
        let tree = self.fetch_guest_tree(caller, &Target::default()).await;
        let missing =
            tree.iter().filter(|host| !host.known).map(|host| host.name.clone()).collect();
        let guests: Vec<Guest> = tree
            .into_iter()
            .flat_map(|host| host.guests)
            .filter(|guest| guest.engine == Engine::Libvirt)
            .collect();

        let read = move |replica: &Replica| {
            let jobs = BackupJob::all(replica);
            let records: Vec<(BackupRecord, Guest)> = guests
                .into_iter()
                .map(|guest| (BackupRecord::of(replica, &guest.key), guest))
                .collect();
            (jobs, records)
        };
        let (jobs, records) = membership.replica.read(read).await.map_err(write_error_to_api)?;

        let mut parsed_jobs = Vec::new();
        for (id, job) in &jobs {
            if let Ok(filter) = JobFilter::of(job) {
                parsed_jobs.push(ParsedJob { id, job, filter });
            }
        }
        let mut vms = Vec::new();
        for (record, guest) in records {
            if let Some(vm) = visibility.vm_coverage(guest, record, &parsed_jobs, now_ms) {
                vms.push(vm);
            }
        }
        vms.sort_by_key(|vm| vm.state);
        Ok(BackupCoverage { vms, missing })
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

/// Returns the job that a change starts from: the stored job, or the defaults for a new job.
fn job_before_change(
    mut jobs: BTreeMap<String, BackupJob>,
    id: &str,
    change: &JobChange,
) -> RequestResult<BackupJob> {
    // The ID is not validated yet, so messages show only its start.
    let shown = format!("{id:.80}");
    let JobChange::Add(options) = change else {
        return jobs.remove(id).ok_or_else(|| {
            let message =
                format!("there is no backup job {shown:?}: see `peerage guest backup-job list`");
            ApiError::new(ErrorCode::NotFound, message).into()
        });
    };

    if !BackupJob::is_valid_id(id) {
        return Err(invalid(format!(
            "{shown:?} is not a valid ID for a job: use up to 64 letters, digits, hyphens and \
             underscores"
        ))
        .at("job"));
    }
    if jobs.contains_key(id) {
        let message =
            format!("the backup job {id} already exists: change it, or choose another ID");
        return Err(ApiError::new(ErrorCode::Refused, message).at("job"));
    }
    if jobs.len() >= JOBS_MAX {
        let message = format!("the cluster has reached its limit of {JOBS_MAX} backup jobs");
        return Err(ApiError::new(ErrorCode::Refused, message).into());
    }
    let Some(storage) = options.storage.clone() else {
        return Err(
            invalid("a new backup job needs a storage: name one with --storage").at("storage")
        );
    };

    Ok(BackupJob {
        schedule: DEFAULT_SCHEDULE.parse().map_err(invalid)?,
        target: "all".to_owned(),
        exclude: String::new(),
        storage,
        location: String::new(),
        retention: Default::default(),
        verify_days: 0,
        freeze: true,
        enabled: true,
        comment: String::new(),
        since_ms: 0,
        requested_ms: 0,
    })
}

/// Returns the job with the options applied, if the result is valid.
fn apply_options(old: BackupJob, options: JobOptions, now_ms: u64) -> RequestResult<BackupJob> {
    let mut schedule = old.schedule.clone();
    if let Some(text) = options.schedule {
        schedule = text.parse().map_err(|why| invalid(why).at("schedule"))?;
    }
    let mut retention = old.retention;
    if let Some(text) = options.retention {
        retention = text.parse().map_err(|why| invalid(why).at("retention"))?;
    }
    // The schedule counts from now if the job is new, was disabled, or is rescheduled.
    let schedule_continues = old.enabled && old.since_ms > 0 && schedule == old.schedule;

    let job = BackupJob {
        since_ms: if schedule_continues { old.since_ms } else { now_ms },
        schedule,
        target: trimmed_or(options.target, old.target),
        exclude: trimmed_or(options.exclude, old.exclude),
        storage: trimmed_or(options.storage, old.storage),
        retention,
        verify_days: options.verify_days.unwrap_or(old.verify_days),
        freeze: options.freeze.unwrap_or(old.freeze),
        enabled: options.enabled.unwrap_or(old.enabled),
        comment: trimmed_or(options.comment, old.comment),
        // Disabling a job also ends a requested run that keeps failing.
        requested_ms: if options.enabled == Some(false) { 0 } else { old.requested_ms },
        location: old.location,
    };

    JobFilter::of(&job).map_err(invalid)?;
    peerage_crdt::Path::setting(&storage_path(&job.storage)).map_err(invalid)?;
    if job.comment.len() > COMMENT_BYTES_MAX {
        return Err(invalid(format!("the comment exceeds the limit of {COMMENT_BYTES_MAX} bytes"))
            .at("comment"));
    }
    Ok(job)
}

fn trimmed_or(new: Option<String>, old: String) -> String {
    match new {
        Some(text) => text.trim().to_owned(),
        None => old,
    }
}

/// Returns the digest of a storage's location, if it can take the backups of VMs.
fn storage_location(id: &str, replica: &Replica, roster: &Roster) -> ApiResult<String> {
    let storage = BackupStorage::find(id, replica, roster).map_err(|why| {
        invalid(why).hint(
            "specify a storage that holds files and has the content type backup; \
             `peerage storage list` lists the storages",
        )
    })?;
    VmStorage::from_fields(id, &storage.fields.into_iter().collect())
        .check_use(StorageUse::Backups)
        .map_err(invalid)?;
    Ok(storage.location)
}

fn invalid(why: impl Display) -> ApiError {
    ApiError::new(ErrorCode::BadRequest, why.to_string())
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

    /// Returns the state of a VM's backups, or `None` if the guest's key is not a UUID.
    fn vm_coverage(
        &self,
        guest: Guest,
        record: BackupRecord,
        jobs: &[ParsedJob<'_>],
        now_ms: u64,
    ) -> Option<VmCoverage> {
        let matching_jobs: Vec<(&String, &BackupJob)> = jobs
            .iter()
            .filter(|parsed| parsed.filter.matches(&guest))
            .map(|parsed| (parsed.id, parsed.job))
            .collect();
        let (state, problem) = assess(matching_jobs.iter().copied(), &record, now_ms);
        let newest = record.last.into_iter().max_by_key(|(_, backup)| backup.time_ms);
        Some(VmCoverage {
            uuid: guest.key.parse().ok()?,
            node: guest.node,
            node_id: guest.node_id,
            name: guest.name,
            jobs: matching_jobs.into_iter().map(|(id, _)| id.clone()).collect(),
            state,
            problem,
            last: newest.map(|(storage, backup)| LastVmBackup {
                time: rfc3339(backup.time_ms),
                storage: self.redact_storage_id(storage),
            }),
        })
    }

    /// Returns the ID, or a placeholder if the caller may neither read nor use the storage.
    fn redact_storage_id(&self, id: String) -> String {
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
