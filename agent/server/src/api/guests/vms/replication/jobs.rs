//! Handlers for replication jobs, which give one policy to all guests that match a filter.

use std::collections::BTreeMap;

use peerage_access_proto::{Caller, Privilege};
use peerage_api::guests::backups::JobFilter;
use peerage_api::guests::replication::{
    AddReplicationJob, ListReplicationJobs, RemoveReplicationJob, ReplicationJobDetails,
    SetReplicationJob,
};
use peerage_api::target::TargetError;
use peerage_api::{ApiError, ApiResult, AtField as _, ErrorCode};
use peerage_backups::jobs::{BackupJob, JOBS_MAX};
use peerage_backups::replication::ReplicationJob;
use peerage_crdt::Replica;
use peerage_guest::vm::StorageUse;

use super::policy::node_names;
use crate::api::failure::{bad_request, read_replica, refused_error, require_membership};
use crate::api::guests::vms::AUDIT;
use crate::api::guests::vms::backups::job_pools::{with_pool_ids, with_pool_names};
use crate::api::guests::vms::planner::storage_path;
use crate::api::{Agent, Serve, VisibilityFilter};

/// Whether a write creates its job.
#[derive(Clone, Copy)]
enum JobWrite {
    Add,
    Set,
}

/// A job can select both kinds of guests.
const USES: &[StorageUse] = &[StorageUse::Containers, StorageUse::Disks];

impl Serve<ListReplicationJobs> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        _: ListReplicationJobs,
    ) -> ApiResult<Vec<ReplicationJobDetails>> {
        let membership = require_membership(&self.node)?;
        let jobs = read_replica(&membership, ReplicationJob::all).await?;
        let visibility = self.visibility_filter(caller);
        Ok(jobs.into_iter().map(|(id, job)| job_details(id, job, &visibility)).collect())
    }
}

impl Serve<AddReplicationJob> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: AddReplicationJob,
    ) -> ApiResult<ReplicationJobDetails> {
        let AddReplicationJob { job, target, exclude, options } = request;
        let request = SetReplicationJob { job, target, exclude, options };
        self.write_replication_job(caller, request, JobWrite::Add).await
    }
}

impl Serve<SetReplicationJob> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: SetReplicationJob,
    ) -> ApiResult<ReplicationJobDetails> {
        self.write_replication_job(caller, request, JobWrite::Set).await
    }
}

impl Serve<RemoveReplicationJob> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: RemoveReplicationJob,
    ) -> ApiResult<ReplicationJobDetails> {
        self.commit_with_result(caller, move |replica, visibility| {
            authorize_jobs(visibility)?;
            let job = find_job(replica, &request.job, visibility)?;
            let edit = ReplicationJob::edit(&request.job, None);
            Ok((job_details(request.job, job, visibility), vec![edit]))
        })
        .await
    }
}

impl Agent {
    async fn write_replication_job(
        &self,
        caller: &Caller,
        request: SetReplicationJob,
        write: JobWrite,
    ) -> ApiResult<ReplicationJobDetails> {
        let SetReplicationJob { job: id, target, exclude, options } = request;
        let change = self.prepare_policy_change(caller, options).await?;

        self.commit_with_result(caller, move |replica, visibility| {
            authorize_jobs(visibility)?;
            let mut job = match write {
                JobWrite::Add => {
                    check_can_add(&ReplicationJob::all(replica), &id)?;
                    let policy = change.apply(None, USES, replica, visibility)?;
                    ReplicationJob { target: "all".to_owned(), exclude: String::new(), policy }
                }
                JobWrite::Set => {
                    let mut job = find_job(replica, &id, visibility)?;
                    job.policy = change.apply(Some(job.policy), USES, replica, visibility)?;
                    job
                }
            };

            let pools = visibility.policy.access.pools();
            if let Some(target) = target {
                job.target = with_pool_ids(target.trim(), pools).at_field("target")?;
            }
            if let Some(exclude) = exclude {
                job.exclude = with_pool_ids(exclude.trim(), pools).at_field("exclude")?;
            }
            JobFilter::parse(&job.target, &job.exclude).map_err(filter_error)?;

            let edit = ReplicationJob::edit(&id, Some(&job));
            Ok((job_details(id, job, visibility), vec![edit]))
        })
        .await
    }
}

fn authorize_jobs(visibility: &VisibilityFilter) -> ApiResult<()> {
    if visibility.is_allowed_everywhere(Privilege::GuestMigrate)
        && visibility.is_allowed_everywhere(AUDIT)
    {
        return Ok(());
    }
    let message = "a replication job can select any guest, so it needs guest.migrate and guest.audit \
                   on all of /, without a deny rule";
    Err(ApiError::new(ErrorCode::Forbidden, message))
}

/// Returns a job, if the caller may use its storage.
fn find_job(
    replica: &Replica,
    id: &str,
    visibility: &VisibilityFilter,
) -> ApiResult<ReplicationJob> {
    let Some(job) = ReplicationJob::all(replica).remove(id) else {
        let id = format!("{id:.80}");
        let message =
            format!("there is no replication job {id:?}: see `peerage guest replication-job list`");
        return Err(ApiError::new(ErrorCode::NotFound, message));
    };
    if let Some(storage) = &job.policy.storage {
        visibility.authorize_use(&storage_path(storage))?;
    }
    Ok(job)
}

fn check_can_add(jobs: &BTreeMap<String, ReplicationJob>, id: &str) -> ApiResult<()> {
    if !BackupJob::is_valid_id(id) {
        let shown = format!("{id:.80}");
        return Err(bad_request(format!(
            "{shown:?} is not a valid ID for a job: use up to 64 letters, digits, hyphens and \
             underscores"
        ))
        .at("job"));
    }
    if jobs.contains_key(id) {
        let message =
            format!("the replication job {id} already exists: change it, or choose another ID");
        return Err(refused_error(message).at("job"));
    }
    if jobs.len() >= JOBS_MAX {
        let message = format!("the cluster has reached its limit of {JOBS_MAX} replication jobs");
        return Err(refused_error(message));
    }
    Ok(())
}

fn filter_error(error: TargetError) -> ApiError {
    let TargetError::NotForBackupJob { excerpt, keys } = error else { return error.into() };
    bad_request(format!(
        "{excerpt:?} is not a filter for a replication job: write one such as tag:prod or \
         name:web,db, with the keys {}",
        keys.join(", ")
    ))
}

fn job_details(
    id: String,
    job: ReplicationJob,
    visibility: &VisibilityFilter,
) -> ReplicationJobDetails {
    let pools = visibility.policy.access.pools();
    ReplicationJobDetails {
        job: id,
        target: with_pool_names(&job.target, pools),
        exclude: with_pool_names(&job.exclude, pools),
        nodes: node_names(&job.policy, &visibility.policy.roster),
        every_s: job.policy.every_s,
        storage: job.policy.storage.map(|storage| visibility.redact_storage_id(storage)),
        bwlimit: job.policy.bwlimit,
    }
}
