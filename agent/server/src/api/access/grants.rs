//! Handlers that add, list and remove grants.

use std::time::Duration;

use peerage_access_proto::{
    Access, BuiltInRole, Caller, Grant, Grantee, Policy, REASON_CHARS_MAX, Rank, ResourcePath,
    RoleRef, Subject,
};
use peerage_api::access::{self as api, AddGrant, ListGrants, RemoveGrant};
use peerage_api::{ApiError, ApiResult, AtField as _};
use peerage_cluster::roster::Roster;
use peerage_host::clock::rfc3339;
use peerage_node::replica::Edits;
use peerage_types::id::GrantId;

use super::write::{
    AccessTxContext, check_length, commit_access_edits, expiry_ms, not_found_error,
};
use crate::api::failure::{bad_request, refused_error, resolve_error_to_api};
use crate::api::settings::parse_trial_duration;
use crate::api::{Agent, List, Serve};

/// Prefix of the IDs of default grants.
const DEFAULT_ID_PREFIX: &str = "default:";

impl Agent {
    pub(in crate::api) async fn list_grants(
        &self,
        _: &Caller,
        _: ListGrants,
    ) -> ApiResult<List<api::Grant>> {
        let policy = self.sign_in.rights().policy();
        let mut grants: Vec<_> = policy
            .access
            .defaults_of(policy.me)
            .map(|grant| grant_to_api(grant, &policy))
            .collect();
        grants.extend(policy.access.grants().map(|grant| grant_to_api(grant, &policy)));
        Ok(List::from_vec(grants))
    }
}

fn grant_to_api(grant: &Grant, policy: &Policy) -> api::Grant {
    let Policy { access, roster, now_ms, .. } = policy;
    let id = match (grant.id, grant.to) {
        (Some(id), _) => id.to_string(),
        (None, Grantee::Local(rank, _)) => format!("{DEFAULT_ID_PREFIX}{}", rank.as_str()),
        (None, _) => DEFAULT_ID_PREFIX.to_owned(),
    };
    api::Grant {
        id,
        to: access.name_of_grantee(&grant.to, |node| roster.name_of(node)),
        role: access.name_of_role(&grant.role),
        path: access.format_resource_path(&grant.place, roster),
        propagate: grant.propagate,
        forbid: grant.forbid,
        until: grant.until_ms.map(rfc3339),
        expired: grant.is_over_at(*now_ms),
        rests_until: grant.rests_until_ms.filter(|_| grant.is_suspended_at(*now_ms)).map(rfc3339),
        reason: grant.reason.clone(),
        by: grant.who.clone(),
    }
}

/// Parses a grantee such as `user:NAME` or `local:root@NODE`.
fn parse_grantee(text: &str, access: &Access, roster: &Roster) -> ApiResult<Grantee> {
    let (kind, name) = text.split_once(':').ok_or_else(|| invalid_grantee(text))?;
    let grantee = match kind {
        "user" => access.account_named(name).map(|account| Grantee::User(account.id)),
        "group" => access.group_named(name).map(|group| Grantee::Group(group.id)),
        "token" => access.token_named(name).map(|token| Grantee::Token(token.id)),
        "local" => {
            let (rank, node) = match name.split_once('@') {
                Some((rank, node)) => {
                    (rank, Some(roster.resolve(node).map_err(|e| resolve_error_to_api(&e))?.id))
                }
                None => (name, None),
            };
            let rank = Rank::ALL.into_iter().find(|candidate| candidate.as_str() == rank);
            Some(Grantee::Local(rank.ok_or_else(|| invalid_grantee(text))?, node))
        }
        _ => return Err(invalid_grantee(text)),
    };
    grantee.ok_or_else(|| not_found_error(kind, name))
}

fn invalid_grantee(text: &str) -> ApiError {
    let message = format!(
        "{:?} is not a valid user, group or token",
        text.chars().take(80).collect::<String>()
    );
    bad_request(message).hint(
        "use user:NAME, group:NAME, token:NAME, local:root, local:group or local:others; add \
         @NODE for one node",
    )
}

impl Agent {
    pub(in crate::api) async fn add_grant(
        &self,
        caller: &Caller,
        mut request: AddGrant,
    ) -> ApiResult<api::Grant> {
        check_length("the reason", request.reason.as_deref(), REASON_CHARS_MAX)
            .at_field("reason")?;
        if request.until.is_some_and(|span| span.duration().is_zero()) {
            let message = "this permission would expire immediately";
            return Err(bad_request(message)
                .hint("choose a later expiry, or none for a permanent permission")
                .at("until"));
        }
        request.path = self.resolve_guest_path(caller, request.path).await;
        self.check_deny_path(caller, &request).await.at_field("path")?;

        let id = GrantId(rand::random());
        let ((), policy) = commit_access_edits(self, caller, request, move |tx, request| {
            add_grant(tx, request, id)
        })
        .await?;

        let grant = policy.access.grant_named(&id.to_string());
        grant
            .map(|grant| grant_to_api(grant, &policy))
            .ok_or_else(|| not_found_error("grant", &id.short()))
    }
}

fn add_grant(tx: &AccessTxContext<'_>, request: AddGrant, id: GrantId) -> ApiResult<((), Edits)> {
    let AddGrant { to, role, path, propagate, until, reason, forbid } = request;
    let access = tx.access;
    let roster = &tx.policy.roster;
    let place = access.parse_resource_path(&path, roster).map_err(bad_request).at_field("path")?;
    let role = access.role_named(&role).ok_or_else(|| not_found_error("role", &role).at("role"))?;
    let grant = Grant {
        id: Some(id),
        propagate,
        forbid,
        until_ms: until.and_then(|span| expiry_ms(span, tx.audit_stamp.at_ms)),
        reason: reason.filter(|reason| !reason.is_empty()),
        ..Grant::new(parse_grantee(&to, access, roster).at_field("to")?, role, place)
    };

    let same = access.grants().find(|other| {
        !other.is_suspended_at(tx.audit_stamp.at_ms) && has_same_effect(other, &grant)
    });
    if let Some(id) = same.and_then(|same| same.id) {
        let message = format!("the permission {} already grants this", id.short());
        return Err(refused_error(message).hint("no change is needed"));
    }

    // Nodes of 0.4 ignore a deny rule with a built-in role that they lack, unless it has a record.
    let role_record = match role {
        RoleRef::BuiltIn(role) => role.record_edit(tx.audit_stamp),
        RoleRef::Custom(_) => None,
    };
    let mut edits =
        Vec::from_iter(role_record.filter(|(path, _)| tx.replica.document(path).is_none()));
    edits.push((Subject::Grant(id).path(), grant.create_edit(tx.audit_stamp)));
    Ok(((), edits))
}

fn has_same_effect(a: &Grant, b: &Grant) -> bool {
    a.to == b.to
        && a.role == b.role
        && a.place == b.place
        && a.propagate == b.propagate
        && a.forbid == b.forbid
        && a.until_ms == b.until_ms
}

impl Serve<RemoveGrant> for Agent {
    async fn serve(&self, caller: &Caller, request: RemoveGrant) -> ApiResult<api::Grant> {
        let trial_duration = request.try_for.map(parse_trial_duration).transpose()?;
        let commit = commit_access_edits(self, caller, request, move |tx, request| {
            remove_grant(tx, request, trial_duration)
        });
        Ok(commit.await?.0)
    }
}

fn remove_grant(
    tx: &AccessTxContext<'_>,
    request: RemoveGrant,
    trial_duration: Option<Duration>,
) -> ApiResult<(api::Grant, Edits)> {
    let stamp = tx.audit_stamp;
    let policy = tx.policy;
    // A removal on trial only suspends the grant.
    let until_ms =
        trial_duration.map(|trial_duration| stamp.at_ms + trial_duration.as_millis() as u64);
    let end_edit = match until_ms {
        Some(until_ms) => Grant::suspend_edit(stamp, until_ms),
        None => Grant::revoke_edit(stamp),
    };

    // A built-in default grant is not stored, so it cannot be deleted. An explicit grant on
    // `/` overrides it, so store one that is already revoked, with a role that all releases know.
    if let Some(rank) = request.id.strip_prefix(DEFAULT_ID_PREFIX) {
        if until_ms.is_some() {
            let message = "a default permission cannot be suspended temporarily";
            return Err(bad_request(message)
                .hint("remove it permanently, or add the permission that replaces it first"));
        }
        let mut defaults = tx.access.defaults_of(policy.me);
        let default = defaults
            .find(|grant| matches!(grant.to, Grantee::Local(to, _) if to.as_str() == rank))
            .ok_or_else(|| not_found_error("grant", &request.id))?;
        let auditor = BuiltInRole::Auditor.reference();
        let mut edit = Grant::new(default.to, auditor, ResourcePath::root()).create_edit(stamp);
        edit.set.extend(end_edit.set);
        let path = Subject::Grant(GrantId(rand::random())).path();
        return Ok((grant_to_api(default, policy), vec![(path, edit)]));
    }

    let grant = tx.access.grant_named(&request.id);
    let grant = grant.ok_or_else(|| not_found_error("grant", &request.id))?;
    let path = grant.id.map(|id| Subject::Grant(id).path());
    let path = path.ok_or_else(|| not_found_error("grant", &request.id))?;
    let removed = api::Grant { rests_until: until_ms.map(rfc3339), ..grant_to_api(grant, policy) };
    Ok((removed, vec![(path, end_edit)]))
}
