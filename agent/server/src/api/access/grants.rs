//! Handlers that add, list and remove grants.

use peerage_api::access::{self as api, AddGrant, ListGrants, RemoveGrant};
use peerage_api::{ApiError, ErrorCode};
use peerage_cluster::roster::Roster;
use peerage_host::clock::rfc3339;
use peerage_model::access::{
    Access, Caller, Grant, Grantee, Policy, REASON_CHARS_MAX, Rank, Subject,
};
use peerage_types::id::GrantId;

use super::writing::{Sight, bounded, ends_ms, nobody, write};
use crate::api::failure::unresolved;
use crate::api::settings::lasting;
use crate::api::{Agent, Answer, List, Serve};

/// Prefix of the IDs of default grants.
const DEFAULT: &str = "default:";

impl Serve<ListGrants> for Agent {
    async fn serve(&self, _: &Caller, _: ListGrants) -> Answer<List<api::Grant>> {
        let policy = self.sign_in.rights().policy();
        let mut grants: Vec<_> =
            policy.access.defaults_of(policy.me).map(|grant| shown(grant, &policy)).collect();
        grants.extend(policy.access.grants().map(|grant| shown(grant, &policy)));
        Ok(List::made(grants))
    }
}

fn shown(grant: &Grant, policy: &Policy) -> api::Grant {
    let Policy { access, roster, now_ms, .. } = policy;
    let id = match (grant.id, grant.to) {
        (Some(id), _) => id.to_string(),
        (None, Grantee::Local(rank, _)) => format!("{DEFAULT}{}", rank.word()),
        (None, _) => DEFAULT.to_owned(),
    };
    api::Grant {
        id,
        to: access.name_of_grantee(&grant.to, |node| roster.name_of(node)),
        role: access.name_of_role(&grant.role),
        path: access.name_of_place(&grant.place, roster),
        propagate: grant.propagate,
        forbid: grant.forbid,
        until: grant.until_ms.map(rfc3339),
        expired: grant.is_over_at(*now_ms),
        rests_until: grant.rests_until_ms.filter(|_| grant.rests_at(*now_ms)).map(rfc3339),
        reason: grant.reason.clone(),
        by: grant.who.clone(),
    }
}

/// Parses a grantee such as `user:NAME` or `local:root@NODE`.
fn grantee(text: &str, access: &Access, roster: &Roster) -> Answer<Grantee> {
    let wrong = || {
        let message =
            format!("{:?} is not a valid grantee", text.chars().take(80).collect::<String>());
        ApiError::new(ErrorCode::BadRequest, message).hint(
            "write user:NAME, group:NAME, token:NAME, or local:root, local:group, local:others, with \
             @NODE for one node",
        )
    };
    let (kind, name) = text.split_once(':').ok_or_else(wrong)?;
    match kind {
        "user" => access
            .account_named(name)
            .map(|a| Grantee::User(a.id))
            .ok_or_else(|| nobody(kind, name)),
        "group" => {
            access.group_named(name).map(|g| Grantee::Group(g.id)).ok_or_else(|| nobody(kind, name))
        }
        "token" => {
            access.token_named(name).map(|t| Grantee::Token(t.id)).ok_or_else(|| nobody(kind, name))
        }
        "local" => {
            let (rank, node) = match name.split_once('@') {
                Some((rank, node)) => {
                    (rank, Some(roster.resolve(node).map_err(|e| unresolved(&e))?.id))
                }
                None => (name, None),
            };
            let rank = Rank::ALL.into_iter().find(|one| one.word() == rank).ok_or_else(wrong)?;
            Ok(Grantee::Local(rank, node))
        }
        _ => Err(wrong()),
    }
}

impl Serve<AddGrant> for Agent {
    async fn serve(&self, caller: &Caller, request: AddGrant) -> Answer<api::Grant> {
        bounded("the reason", request.reason.as_deref(), REASON_CHARS_MAX)?;
        if request.until.is_some_and(|span| span.duration().is_zero()) {
            let message = "this grant would end as it begins";
            return Err(ApiError::new(ErrorCode::BadRequest, message)
                .hint("give a longer time, or none for a grant without an end"));
        }
        let id = GrantId(rand::random());
        let decide = move |sight: &Sight<'_>, request| {
            let AddGrant { to, role, path, propagate, until, reason, forbid } = request;
            let (access, roster) = (sight.access, &sight.policy.roster);
            let place = access
                .place(&path, roster)
                .map_err(|error| ApiError::new(ErrorCode::BadRequest, error.to_string()))?;
            let role = access.role_named(&role).ok_or_else(|| nobody("role", &role))?;
            let grant = Grant {
                id: Some(id),
                propagate,
                forbid,
                until_ms: until.and_then(|span| ends_ms(span, sight.touch.at_ms)),
                reason: reason.filter(|reason| !reason.is_empty()),
                ..Grant::new(grantee(&to, access, roster)?, role, place)
            };
            let is_same = |other: &&Grant| {
                let parts =
                    |grant: &Grant| (grant.to, grant.propagate, grant.forbid, grant.until_ms);
                !other.rests_at(sight.touch.at_ms)
                    && parts(other) == parts(&grant)
                    && (&other.role, &other.place) == (&grant.role, &grant.place)
            };
            if let Some(id) = access.grants().find(is_same).and_then(|same| same.id) {
                let message = format!("the grant {} says the same already", id.short());
                return Err(
                    ApiError::new(ErrorCode::Refused, message).hint("nothing is to be done")
                );
            }
            Ok(((), vec![(Subject::Grant(id).path(), grant.making(sight.touch))]))
        };
        let ((), policy) = write(self, caller, request, decide).await?;
        let grant = policy.access.grant_named(&id.to_string());
        grant.map(|grant| shown(grant, &policy)).ok_or_else(|| nobody("grant", &id.short()))
    }
}

impl Serve<RemoveGrant> for Agent {
    async fn serve(&self, caller: &Caller, request: RemoveGrant) -> Answer<api::Grant> {
        let lasts = request.try_for.map(lasting).transpose()?;
        let decide = move |sight: &Sight<'_>, request: RemoveGrant| {
            let (touch, policy) = (sight.touch, sight.policy);
            let until_ms = lasts.map(|lasts| touch.at_ms + lasts.as_millis() as u64);
            let ending = match until_ms {
                Some(until_ms) => Grant::resting(touch, until_ms),
                None => Grant::ending(touch),
            };
            // A default grant lapses as soon as an explicit grant replaces it, so write a
            // replacement that has already ended.
            if let Some(rank) = request.id.strip_prefix(DEFAULT) {
                if until_ms.is_some() {
                    let message = "what holds by default cannot be ended for a trial";
                    return Err(ApiError::new(ErrorCode::BadRequest, message).hint(
                        "end it for good, or first make the grant that is to take its place, and try \
                         without that one",
                    ));
                }
                let mut defaults = sight.access.defaults_of(policy.me);
                let is_it = |grant: &&Grant| matches!(grant.to, Grantee::Local(one, _) if one.word() == rank);
                let default = defaults.find(is_it).ok_or_else(|| nobody("grant", &request.id))?;
                let mut edit = default.making(touch);
                edit.set.extend(ending.set);
                let path = Subject::Grant(GrantId(rand::random())).path();
                return Ok((shown(default, policy), vec![(path, edit)]));
            }
            let grant = sight.access.grant_named(&request.id);
            let grant = grant.ok_or_else(|| nobody("grant", &request.id))?;
            let path = grant.id.map(|id| Subject::Grant(id).path());
            let path = path.ok_or_else(|| nobody("grant", &request.id))?;
            let told = api::Grant { rests_until: until_ms.map(rfc3339), ..shown(grant, policy) };
            Ok((told, vec![(path, ending)]))
        };
        Ok(write(self, caller, request, decide).await?.0)
    }
}
