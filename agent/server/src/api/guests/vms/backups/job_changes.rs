//! Validates a change of a backup job, and computes the job that results. The handlers in
//! `jobs` call this inside their transaction, and write the result.

use std::collections::BTreeMap;

use peerage_api::error::AtField as _;
use peerage_api::guests::backups::{JobFilter, JobOptions};
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_backups::jobs::{BackupJob, JOBS_MAX};
use peerage_backups::schedule::BackupStorage;
use peerage_cluster::roster::Roster;
use peerage_crdt::Replica;
use peerage_guest::vm::{StorageUse, VmStorage};
use peerage_settings::applies_to_node;
use peerage_types::id::NodeId;

use super::job_pools::with_pool_ids;
use crate::api::VisibilityFilter;
use crate::api::failure::{bad_request, refused_error};
use crate::api::guests::vms::planner::storage_path;

const DEFAULT_SCHEDULE: &str = "02:00";
const COMMENT_BYTES_MAX: usize = 1024;

/// What a job stores in place of the time of something that has not happened.
const NEVER_MS: u64 = 0;

pub(crate) enum JobChange {
    Add(JobOptions),
    Set(JobOptions),
    /// Asks for a run now, outside of the schedule.
    Run,
    Remove,
}

/// Validates a change, and returns the job with the change applied. A removal returns the job
/// unchanged. The caller must be allowed to use both the job's old and its new storage.
pub(crate) fn check_and_apply_change(
    id: &str,
    change: JobChange,
    replica: &Replica,
    roster: &Roster,
    visibility: &VisibilityFilter,
    now_ms: u64,
) -> ApiResult<BackupJob> {
    let jobs = BackupJob::all(replica);
    let mut job = if let JobChange::Add(options) = &change {
        check_can_add(&jobs, id)?;
        default_job(options)?
    } else {
        find_job(&jobs, id)?.clone()
    };
    visibility.authorize_use(&storage_path(&job.storage))?;

    match change {
        JobChange::Add(mut options) | JobChange::Set(mut options) => {
            let pools = visibility.policy.access.pools();
            for (field, filter) in
                [("target", &mut options.target), ("exclude", &mut options.exclude)]
            {
                if let Some(filter) = filter {
                    *filter = with_pool_ids(filter, pools).map_err(|error| error.at(field))?;
                }
            }
            if let Some(names) = &options.nodes {
                job.nodes = resolve_nodes(names, roster)?;
            }
            job = apply_options(job, options, now_ms)?;
            pin_copy_storage(&mut job, replica, roster, visibility).at_field("copy_to")?;
            check_nodes(&job, replica, roster).at_field("nodes")?;
            visibility.authorize_use(&storage_path(&job.storage))?;
            job.location = match storage_location(&job.storage, replica, roster) {
                Ok(location) => location,
                // A disabled job, such as an imported one, may name a storage that does not exist
                // yet. It is stored with an empty digest.
                Err(_) if !job.enabled => String::new(),
                Err(error) => return Err(error.at("storage")),
            };
        }
        JobChange::Run => {
            if let Some(why) = job.storage_problem(id, replica, roster) {
                return Err(refused_error(why));
            }
            // Each request gets a later time than the last, whatever the clock says.
            job.requested_ms = now_ms.max(job.requested_ms.saturating_add(1));
        }
        JobChange::Remove => {}
    }
    Ok(job)
}

fn resolve_nodes(names: &[String], roster: &Roster) -> ApiResult<Vec<NodeId>> {
    let mut nodes = Vec::new();
    for name in names.iter().map(|name| name.trim()).filter(|name| !name.is_empty()) {
        let node = roster.resolve(name).map_err(|why| bad_request(why).at("nodes"))?.id;
        if !nodes.contains(&node) {
            nodes.push(node);
        }
    }
    Ok(nodes)
}

/// Checks that an enabled job's storage exists on one of its nodes.
fn check_nodes(job: &BackupJob, replica: &Replica, roster: &Roster) -> ApiResult<()> {
    if let Ok(storage) = BackupStorage::find(&job.storage, replica, roster)
        && job.enabled
        && !job.nodes.is_empty()
        && !job.nodes.iter().any(|node| applies_to_node(&storage.fields, roster, node))
    {
        return Err(bad_request(
            "none of the chosen nodes has the storage: see `peerage storage list`",
        ));
    }
    Ok(())
}

/// Checks the storage that gets the job's copies, and stores the digest of its location.
fn pin_copy_storage(
    job: &mut BackupJob,
    replica: &Replica,
    roster: &Roster,
    visibility: &VisibilityFilter,
) -> ApiResult<()> {
    job.copy_location.clear();
    let Some(id) = &job.copy_to else { return Ok(()) };
    visibility.authorize_use(&storage_path(id))?;
    let is_restic =
        |id: &str| BackupStorage::find(id, replica, roster).is_ok_and(|found| found.is_restic());
    job.copy_location = match storage_location(id, replica, roster) {
        Err(_) if !job.enabled => return Ok(()),
        location => location?,
    };
    if !is_restic(id) || is_restic(&job.storage) {
        return Err(bad_request(
            "a job copies only from a directory or a share to a storage of the type restic: for another \
             second place, add a second job",
        ));
    }
    Ok(())
}

fn find_job<'a>(jobs: &'a BTreeMap<String, BackupJob>, id: &str) -> ApiResult<&'a BackupJob> {
    jobs.get(id).ok_or_else(|| {
        let shown = shorten_id(id);
        let message =
            format!("there is no backup job {shown:?}: see `peerage guest backup-job list`");
        ApiError::new(ErrorCode::NotFound, message)
    })
}

/// Shortens an ID for a message. An ID that is not validated can have any length.
fn shorten_id(id: &str) -> String {
    format!("{id:.80}")
}

/// Checks that `id` is valid and unused, and that there is room for another job.
fn check_can_add(jobs: &BTreeMap<String, BackupJob>, id: &str) -> ApiResult<()> {
    if !BackupJob::is_valid_id(id) {
        let shown = shorten_id(id);
        return Err(bad_request(format!(
            "{shown:?} is not a valid ID for a job: use up to 64 letters, digits, hyphens and \
             underscores"
        ))
        .at("job"));
    }
    if jobs.contains_key(id) {
        let message =
            format!("the backup job {id} already exists: change it, or choose another ID");
        return Err(refused_error(message).at("job"));
    }
    if jobs.len() >= JOBS_MAX {
        let message = format!("the cluster has reached its limit of {JOBS_MAX} backup jobs");
        return Err(refused_error(message));
    }
    Ok(())
}

/// Returns a job with the storage from `options`, and the default for everything else.
fn default_job(options: &JobOptions) -> ApiResult<BackupJob> {
    let Some(storage) = options.storage.clone() else {
        return Err(
            bad_request("a new backup job needs a storage: name one with --storage").at("storage")
        );
    };

    Ok(BackupJob {
        schedule: DEFAULT_SCHEDULE.parse().map_err(bad_request)?,
        target: "all".to_owned(),
        exclude: String::new(),
        storage,
        location: String::new(),
        retention: Default::default(),
        nodes: Vec::new(),
        copy_to: None,
        copy_location: String::new(),
        boot_days: 0,
        verify_days: 0,
        freeze: true,
        enabled: true,
        comment: String::new(),
        since_ms: NEVER_MS,
        requested_ms: NEVER_MS,
        revision: 0,
    })
}

/// Returns the job with the options applied, if the result is valid.
fn apply_options(old: BackupJob, options: JobOptions, now_ms: u64) -> ApiResult<BackupJob> {
    let mut schedule = old.schedule.clone();
    if let Some(text) = options.schedule {
        schedule = text.parse().map_err(|why| bad_request(why).at("schedule"))?;
    }
    let mut retention = old.retention;
    if let Some(text) = options.retention {
        retention = text.parse().map_err(|why| bad_request(why).at("retention"))?;
    }

    // No run before `since_ms` is due. That time is reset to now if the job is new, was disabled,
    // or gets another schedule.
    let was_scheduled = old.enabled && old.since_ms != NEVER_MS;
    let schedule_continues = was_scheduled && schedule == old.schedule;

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
        requested_ms: if options.enabled == Some(false) { NEVER_MS } else { old.requested_ms },
        location: old.location,
        nodes: old.nodes,
        copy_to: options.copy_to.or(old.copy_to).filter(|id| !id.is_empty()),
        copy_location: old.copy_location,
        boot_days: options.boot_days.unwrap_or(old.boot_days),
        revision: now_ms.max(old.revision.saturating_add(1)),
    };
    check_job(&job)?;
    Ok(job)
}

fn check_job(job: &BackupJob) -> ApiResult<()> {
    // The filters and the ID of the storage are parsed only to validate them.
    JobFilter::of(job).map_err(bad_request)?;
    peerage_crdt::Path::setting(&storage_path(&job.storage)).map_err(bad_request)?;
    if job.comment.len() > COMMENT_BYTES_MAX {
        return Err(bad_request(format!(
            "the comment exceeds the limit of {COMMENT_BYTES_MAX} bytes"
        ))
        .at("comment"));
    }
    Ok(())
}

fn trimmed_or(new: Option<String>, old: String) -> String {
    match new {
        Some(text) => text.trim().to_owned(),
        None => old,
    }
}

/// Returns the digest of a storage's location, if it can take the backups of VMs. The job stores
/// the digest, so that editing the storage cannot redirect its backups.
fn storage_location(id: &str, replica: &Replica, roster: &Roster) -> ApiResult<String> {
    let storage = BackupStorage::find(id, replica, roster).map_err(|why| {
        bad_request(why).hint(
            "specify a storage that holds files and has the content type backup; \
             `peerage storage list` lists the storages",
        )
    })?;
    VmStorage::from_fields(id, &storage.fields.into_iter().collect())
        .check_use(StorageUse::Backups)
        .map_err(bad_request)?;
    Ok(storage.location)
}
