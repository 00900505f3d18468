//! Handlers for backup jobs, and for the state of each VM's backups.

use std::collections::BTreeMap;
use std::fmt::Display;

use peerage_api::target::Target;
use peerage_api::vm_backups::{
    AddBackupJob, BackupCoverage, BackupJobDetails, GetBackupCoverage, JobFilter, JobOptions,
    LastVmBackup, ListBackupJobs, RemoveBackupJob, RunBackupJob, SetBackupJob, VmCoverage, assess,
};
use peerage_api::{ApiError, ErrorCode, Wait};
use peerage_cluster::roster::Roster;
use peerage_crdt::Replica;
use peerage_guest::vm::{StorageUse, VmStorage};
use peerage_host::clock::rfc3339;
use peerage_model::access::{Caller, Verb, is_allowed_everywhere};
use peerage_model::backup_schedule::BackupStorage;
use peerage_model::guests::Engine;
use peerage_model::vm_backups::{BackupJob, BackupRecord, JOBS_MAX};
use peerage_node::replica::Views;

use super::AUDIT;
use super::planner::storage_path;
use crate::api::commit::commit_and_wait;
use crate::api::failure::{require_membership, write_error_to_api};
use crate::api::redaction::HIDDEN;
use crate::api::{Agent, ApiResult, Serve, VisibilityFilter};

const DEFAULT_SCHEDULE: &str = "02:00";
const COMMENT_BYTES_MAX: usize = 1024;

enum JobChange {
    Add(JobOptions),
    Set(JobOptions),
    Run,
    Remove,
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

impl Serve<GetBackupCoverage> for Agent {
    async fn serve(&self, caller: &Caller, _: GetBackupCoverage) -> ApiResult<BackupCoverage> {
        let membership = require_membership(&self.node)?;
        let visibility = self.visibility_filter(caller);
        let now_ms = self.now_ms();
        let tree = self.fetch_guest_tree(caller, &Target::default()).await;
        let missing = tree.iter().filter(|it| !it.known).map(|it| it.name.clone()).collect();
        let guests = Vec::from_iter(
            tree.into_iter().flat_map(|it| it.guests).filter(|it| it.engine == Engine::Libvirt),
        );
        let read = move |replica: &Replica| {
            (
                BackupJob::all(replica),
                Vec::from_iter(
                    guests.into_iter().map(|it| (BackupRecord::of(replica, &it.key), it)),
                ),
            )
        };
        let (jobs, guests) = membership.replica.read(read).await.map_err(write_error_to_api)?;
        let filters =
            Vec::from_iter(jobs.iter().filter_map(|job| Some((job, JobFilter::of(job.1).ok()?))));
        let mut vms = Vec::from_iter(guests.into_iter().filter_map(|(record, guest)| {
            let own =
                Vec::from_iter(filters.iter().filter(|it| it.1.matches(&guest)).map(|it| it.0));
            let (state, problem) = assess(own.iter().copied(), &record, now_ms);
            let last = record.last.into_iter().max_by_key(|it| it.1.time_ms);
            Some(VmCoverage {
                uuid: guest.key.parse().ok()?,
                node: guest.node,
                node_id: guest.node_id,
                name: guest.name,
                jobs: own.into_iter().map(|it| it.0.clone()).collect(),
                state,
                problem,
                last: last.map(|(storage, it)| LastVmBackup {
                    time: rfc3339(it.time_ms),
                    storage: visibility.shown_storage(storage),
                }),
            })
        }));
        vms.sort_by_key(|it| it.state);
        Ok(BackupCoverage { vms, missing })
    }
}

impl Agent {
    async fn write_backup_job(
        &self,
        caller: &Caller,
        id: String,
        change: JobChange,
    ) -> ApiResult<BackupJobDetails> {
        let now_ms = self.now_ms();
        let (sender, details) = tokio::sync::oneshot::channel();
        let decide = move |replica: &Replica, views: &Views, visibility: &VisibilityFilter| {
            if ![Verb::GUEST_BACKUP, AUDIT]
                .into_iter()
                .all(|verb| is_allowed_everywhere(&visibility.policy, &visibility.caller, verb))
            {
                let message = "a backup job can select any VM, so it needs guest.backup and guest.audit on all of /, without a deny rule";
                return Err(ApiError::new(ErrorCode::Forbidden, message));
            }
            let mut job = find_or_begin(BackupJob::all(replica), &id, &change)?;
            let is_removal = matches!(change, JobChange::Remove);
            visibility.authorize_use(&storage_path(&job.storage))?;
            match change {
                JobChange::Add(options) | JobChange::Set(options) => {
                    job = apply_options(job, options, now_ms)?;
                    visibility.authorize_use(&storage_path(&job.storage))?;
                    // A disabled job, such as an imported one, may have to wait for its storage.
                    job.location = locate(&job.storage, replica, &views.roster)
                        .or_else(|why| if job.enabled { Err(why) } else { Ok(String::new()) })?;
                }
                JobChange::Run => match job.storage_problem(&id, replica, &views.roster) {
                    Some(why) => return Err(ApiError::new(ErrorCode::Refused, why)),
                    None => job.requested_ms = now_ms.max(job.requested_ms.saturating_add(1)),
                },
                JobChange::Remove => {}
            }
            let edit = if is_removal { BackupJob::removal_edit(&id) } else { job.edit(&id) };
            let _ = sender.send(visibility.job_details(id, job, replica, now_ms));
            Ok(vec![edit])
        };
        commit_and_wait(&self.node, &self.visibility_filter(caller), Wait::Local, None, decide)
            .await?;
        details.await.map_err(|error| ApiError::new(ErrorCode::Internal, error.to_string()))
    }
}

/// Returns the job that a change starts from.
fn find_or_begin(
    mut jobs: BTreeMap<String, BackupJob>,
    id: &str,
    change: &JobChange,
) -> ApiResult<BackupJob> {
    let shown = format!("{id:.80}");
    let JobChange::Add(options) = change else {
        return jobs.remove(id).ok_or_else(|| {
            ApiError::new(
                ErrorCode::NotFound,
                format!("there is no backup job {shown:?}: see `peerage guest backup-job list`"),
            )
        });
    };
    if !BackupJob::is_valid_id(id) {
        return Err(invalid(format!(
            "{shown:?} is not a valid ID for a job: use up to 64 letters, digits, hyphens and underscores"
        )));
    }
    if jobs.contains_key(id) {
        return Err(ApiError::new(
            ErrorCode::Refused,
            format!("the backup job {id} already exists: change it, or choose another ID"),
        ));
    }
    if jobs.len() >= JOBS_MAX {
        return Err(ApiError::new(
            ErrorCode::Refused,
            format!("the cluster has reached its limit of {JOBS_MAX} backup jobs"),
        ));
    }
    Ok(BackupJob {
        schedule: DEFAULT_SCHEDULE.parse().map_err(invalid)?,
        target: "all".to_owned(),
        exclude: String::new(),
        storage: options
            .storage
            .clone()
            .ok_or_else(|| invalid("a new backup job needs a storage: name one with --storage"))?,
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

fn apply_options(old: BackupJob, options: JobOptions, now_ms: u64) -> ApiResult<BackupJob> {
    let schedule =
        options.schedule.map_or(Ok(old.schedule.clone()), |it| it.parse()).map_err(invalid)?;
    let text = |new: Option<String>, old: String| new.map_or(old, |it| it.trim().to_owned());
    let job = BackupJob {
        since_ms: if old.enabled && old.since_ms > 0 && schedule == old.schedule {
            old.since_ms
        } else {
            now_ms
        },
        schedule,
        target: text(options.target, old.target),
        exclude: text(options.exclude, old.exclude),
        storage: text(options.storage, old.storage),
        retention: options.retention.map_or(Ok(old.retention), |it| it.parse()).map_err(invalid)?,
        verify_days: options.verify_days.unwrap_or(old.verify_days),
        freeze: options.freeze.unwrap_or(old.freeze),
        enabled: options.enabled.unwrap_or(old.enabled),
        comment: text(options.comment, old.comment),
        // Disabling a job also ends a requested run that keeps failing.
        requested_ms: if options.enabled == Some(false) { 0 } else { old.requested_ms },
        location: old.location,
    };
    JobFilter::of(&job).map_err(invalid)?;
    peerage_crdt::Path::setting(&storage_path(&job.storage)).map_err(invalid)?;
    if job.comment.len() > COMMENT_BYTES_MAX {
        return Err(invalid(format!("the comment exceeds the limit of {COMMENT_BYTES_MAX} bytes")));
    }
    Ok(job)
}

/// Returns the digest of a storage's location, if it can take the backups of VMs.
fn locate(id: &str, replica: &Replica, roster: &Roster) -> ApiResult<String> {
    let storage = BackupStorage::find(id, replica, roster).map_err(|why| {
        invalid(why).hint("specify a storage that holds files and has the content type backup; `peerage storage list` lists the storages")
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
    fn shown_storage(&self, id: String) -> String {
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
        let storage = self.shown_storage(job.storage.clone());
        BackupJobDetails {
            problem: job
                .storage_problem(&id, replica, &self.policy.roster)
                .map(|why| if storage == job.storage { why } else { HIDDEN.to_owned() }),
            next: job.schedule.next_ms(now_ms).filter(|_| job.enabled).map(rfc3339),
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
