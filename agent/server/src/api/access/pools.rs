//! Handlers that add, change and remove pools.

use peerage_access_proto::{
    Caller, ExpectedVm, Grant, POOLS_MAX, POOLS_PATH, Policy, Pool, Privilege, Resource, Subject,
};
use peerage_api::access::pools::{AddPool, GetPool, RemovePool, SetPool};
use peerage_api::access::{Gone, pools as api};
use peerage_api::guests::backups::JobFilter;
use peerage_api::{ApiResult, AtField as _};
use peerage_backups::jobs::BackupJob;
use peerage_backups::replication::ReplicationJob;
use peerage_firewall::{Peer, Rule, Scope};
use peerage_inventory::affinity::AffinityRule;
use peerage_node::replica::Edits;
use peerage_types::id::PoolId;

use super::write::{
    AccessTxContext, check_comment, commit_access_edits, not_found_error, validate_new_name,
};
use crate::api::failure::refused_error;
use crate::api::{Agent, Serve, VisibilityFilter, authorize};

const MODIFY: Privilege = Privilege::PoolModify;

impl Serve<AddPool> for Agent {
    async fn serve(&self, caller: &Caller, request: AddPool) -> ApiResult<api::Pool> {
        check_comment(request.comment.as_deref())?;
        let id = PoolId(rand::random());
        let requester = caller.clone();
        let commit = commit_access_edits(self, caller, request, move |tx, request| {
            let AddPool { name, comment, quota } = request;
            authorize(tx.policy, &requester, MODIFY.on(Resource::Path(POOLS_PATH)))?;
            let pools = tx.access.pools();
            if pools.all().count() >= POOLS_MAX {
                let message = format!("the cluster has reached its limit of {POOLS_MAX} pools");
                return Err(refused_error(message));
            }

            let taken = pools.all().map(|pool| pool.name.shown.as_str());
            let name = validate_new_name(&name, "pool", taken).at_field("name")?;
            let edit = Pool::create_edit(id, &name, comment.as_deref(), quota, tx.audit_stamp);
            Ok((name, vec![edit]))
        });
        let (name, policy) = commit.await?;
        let pool = policy.access.pools().get(&id).ok_or_else(|| not_found_error("pool", &name))?;
        Ok(api::Pool {
            name,
            id: id.to_string(),
            comment: pool.comment.clone(),
            quota: pool.quota,
            usage: Some(api::PoolUsage::default()),
            guests: Vec::new(),
        })
    }
}

impl Serve<SetPool> for Agent {
    async fn serve(&self, caller: &Caller, request: SetPool) -> ApiResult<api::Pool> {
        check_comment(request.comment.as_deref())?;
        let requester = caller.clone();
        let (id, _) = commit_access_edits(self, caller, request, move |tx, request| {
            let SetPool { pool, name, comment, quota } = request;
            let pool = find_pool(tx.policy, &requester, &pool, MODIFY)?;
            if !quota.is_empty() {
                authorize_quota_change(tx.policy, &requester)?;
            }
            let others = tx.access.pools().all().filter(|other| other.id != pool.id);
            let taken = others.map(|other| other.name.shown.as_str());
            let name = name
                .map(|name| validate_new_name(&name, "pool", taken))
                .transpose()
                .at_field("name")?;
            let edit = pool.update_edit(name.as_deref(), comment.as_deref(), quota);
            Ok((pool.id, Vec::from_iter(edit)))
        })
        .await?;
        self.serve(caller, GetPool { pool: id.to_string() }).await
    }
}

impl Serve<RemovePool> for Agent {
    async fn serve(&self, caller: &Caller, request: RemovePool) -> ApiResult<Gone> {
        let requester = caller.clone();
        let commit = commit_access_edits(self, caller, request, move |tx, request| {
            let pool = find_pool(tx.policy, &requester, &request.pool, MODIFY)?;
            if !pool.quota.is_empty() {
                authorize_quota_change(tx.policy, &requester)?;
            }
            let mut edits = revoke_edits(tx, &requester, pool)?;
            check_no_job(tx, pool)?;
            check_no_firewall_rule(tx, pool)?;

            let ended = u32::try_from(edits.len()).unwrap_or(u32::MAX);
            edits.push(pool.remove_edit(tx.audit_stamp));
            edits.extend(ExpectedVm::removal_edits(tx.replica, pool.id));
            Ok((Gone { name: pool.name.shown.clone(), id: pool.id.to_string(), ended }, edits))
        });
        Ok(commit.await?.0)
    }
}

impl VisibilityFilter {
    /// Looks up a pool on which the caller needs `privilege`.
    pub(in crate::api) fn find_pool(&self, name: &str, privilege: Privilege) -> ApiResult<&Pool> {
        find_pool(&self.policy, &self.caller, name, privilege)
    }
}

/// Looks up a pool on which the caller needs `privilege`.
pub(super) fn find_pool<'p>(
    policy: &'p Policy,
    caller: &Caller,
    name: &str,
    privilege: Privilege,
) -> ApiResult<&'p Pool> {
    let pool = policy.access.pools().named(name).ok_or_else(|| not_found_error("pool", name))?;
    authorize(policy, caller, privilege.on(Resource::Path(&pool.path())))?;
    Ok(pool)
}

/// Checks that the caller may change or lift a quota, which the pool's own administrators may not.
pub(super) fn authorize_quota_change(policy: &Policy, caller: &Caller) -> ApiResult<()> {
    authorize(policy, caller, MODIFY.on(Resource::Path(POOLS_PATH))).map_err(|error| {
        error.hint("this would change or lift a quota, so ask someone who manages all pools")
    })
}

/// Without its pool, a rule of the Data Center would stop dropping anything for those guests.
fn check_no_firewall_rule(tx: &AccessTxContext<'_>, pool: &Pool) -> ApiResult<()> {
    let named = Peer::Pool(pool.id.to_string());
    if Scope::DataCenter
        .read(tx.replica)
        .iter()
        .flat_map(Rule::references)
        .any(|peer| *peer == named)
    {
        let message =
            format!("a firewall rule of the Data Center names the pool {}", pool.name.shown);
        return Err(refused_error(message)
            .hint("find it with `peerage firewall show`, and remove it first"));
    }
    Ok(())
}

/// Returns the edits that revoke the grants on a pool, if the caller may end all that applies through
/// it. A removal never lifts a deny rule.
fn revoke_edits(tx: &AccessTxContext<'_>, caller: &Caller, pool: &Pool) -> ApiResult<Edits> {
    let access = tx.access;
    let has_guests = access.pools().entries().any(|entry| {
        let guest = &entry.guest;
        access.pools_of(entry.node, guest.engine, &guest.key).sure == Some(pool.id)
    });

    let mut edits = Vec::new();
    for rule in access.grants() {
        let Some(id) = rule.id else { continue };
        let is_on_pool = rule.place.pool() == Some(pool.id);
        let is_on_all_pools = rule.place.as_str() == POOLS_PATH && rule.propagate;
        let is_affected = is_on_pool || (is_on_all_pools && has_guests);
        if !is_affected {
            continue;
        }
        authorize(tx.policy, caller, Privilege::AccessModify.on(Resource::Path(&pool.path())))?;
        if rule.forbid && !rule.is_over_at(tx.policy.now_ms) {
            let description = rule.describe(access, &tx.policy.roster);
            let message =
                format!("a deny rule depends on it and must be removed first: {description}");
            let id = id.short();
            let hint = format!("to allow it, remove the deny rule: `peerage grant remove {id}`");
            return Err(refused_error(message).hint(hint));
        }
        if is_on_pool {
            edits.push((Subject::Grant(id).path(), Grant::revoke_edit(tx.audit_stamp)));
        }
    }
    Ok(edits)
}

/// Checks that no job names a pool, since the job would silently select other VMs without it.
fn check_no_job(tx: &AccessTxContext<'_>, pool: &Pool) -> ApiResult<()> {
    let pool_id = pool.id.to_string();
    for (id, job) in BackupJob::all(tx.replica) {
        if let Ok(filter) = JobFilter::of(&job)
            && filter.named_pools().any(|named| named == pool_id)
        {
            let message = format!("the backup job {id} names the pool {}", pool.name.shown);
            let hint = format!(
                "first change its filters with `peerage guest backup-job set {id}`, or remove it"
            );
            return Err(refused_error(message).hint(hint));
        }
    }
    for (name, rule) in AffinityRule::all(tx.replica) {
        if rule.values_of("pool").any(|named| named.eq_ignore_ascii_case(&pool_id)) {
            let message = format!("the affinity rule {name} names the pool {}", pool.name.shown);
            let hint = format!("first change it with `peerage affinity set {name}`, or remove it");
            return Err(refused_error(message).hint(hint));
        }
    }
    for (id, job) in ReplicationJob::all(tx.replica) {
        if let Ok(filter) = JobFilter::parse(&job.target, &job.exclude)
            && filter.named_pools().any(|named| named == pool_id)
        {
            let message = format!("the replication job {id} names the pool {}", pool.name.shown);
            let hint = format!(
                "first change its filters with `peerage guest replication-job set {id}`, or remove it"
            );
            return Err(refused_error(message).hint(hint));
        }
    }
    Ok(())
}
