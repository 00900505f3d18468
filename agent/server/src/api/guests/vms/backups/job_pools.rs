//! The pools in the filters of a backup job. Users write and read their names, while the job stores
//! their IDs, so that it follows a rename and never passes to a later pool of the same name.

use std::convert::Infallible;

use peerage_access_proto::Pools;
use peerage_api::ApiResult;
use peerage_api::guests::backups::JobFilter;
use peerage_api::target::replace_pools;
use peerage_backups::jobs::BackupJob;
use peerage_types::id::PoolId;

use crate::api::failure::bad_request;

/// Returns a filter as a job stores it. A pattern keeps matching names.
pub(in crate::api) fn with_pool_ids(filter: &str, pools: &Pools) -> ApiResult<String> {
    replace_pools(filter, |name| {
        if name.is_empty() || name.contains(['*', '?']) {
            return Ok(name.to_owned());
        }
        let Some(pool) = pools.named(name) else {
            let name = format!("{name:.80}");
            return Err(bad_request(format!("there is no pool {name:?}"))
                .hint("`peerage pool list` shows them"));
        };
        Ok(pool.id.to_string())
    })
}

/// Returns a stored filter as users see it.
pub(in crate::api) fn with_pool_names(filter: &str, pools: &Pools) -> String {
    let Ok(shown) = replace_pools::<Infallible>(filter, |value| match value.parse() {
        Ok(id) => Ok(pools.name_of(&id)),
        Err(_) => Ok(value.to_owned()),
    });
    shown
}

/// Returns what is wrong with the pools of a job.
pub(super) fn pool_problem(job: &BackupJob, pools: &Pools) -> Option<String> {
    let filter = JobFilter::of(job).ok().filter(JobFilter::uses_pools)?;
    let mut ids = filter.named_pools().filter_map(|id| id.parse::<PoolId>().ok());
    let name = pools.name_of(&ids.find(|id| pools.get(id).is_none())?);
    Some(format!("its pool {name} was removed, so no further VM can join that"))
}
