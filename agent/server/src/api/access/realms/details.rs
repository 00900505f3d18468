//! Lists the realms, with what is known to be wrong with each.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use peerage_api::doctor::Finding;
use peerage_api::realms::{GroupRule, ListRealms, RealmDetails};
use peerage_api::{ApiError, ErrorCode};
use peerage_host::clock::rfc3339;
use peerage_model::access::{Access, Caller, Realm};
use peerage_services::realms::{redirect_url, web_origin};

use crate::api::access::write::not_found_error;
use crate::api::members::list_members;
use crate::api::{Agent, ApiResult, Serve};

/// How late a sync may be before that is reported. It covers the takeover by another node.
const SYNC_GRACE: Duration = Duration::from_secs(120);

impl Serve<ListRealms> for Agent {
    async fn serve(&self, caller: &Caller, _: ListRealms) -> ApiResult<Vec<RealmDetails>> {
        Ok(self.access().realms().all().map(|realm| self.realm_to_api(caller, realm)).collect())
    }
}

impl Agent {
    pub(super) fn access(&self) -> Arc<Access> {
        self.sign_in.rights().policy().access
    }

    pub(super) fn realm_to_api(&self, caller: &Caller, realm: &Realm) -> RealmDetails {
        let access = self.access();
        let users = || access.realms().users(&realm.name);
        let signed_in_ms = users().filter_map(|it| it.1.signed_in_ms).max().filter(|it| *it > 0);
        let origins: BTreeSet<_> = match &realm.options.public_url {
            _ if realm.kind.is_directory() => BTreeSet::new(),
            Some(url) => [url.clone()].into(),
            None => {
                let visibility = self.visibility_filter(caller);
                list_members(&self.node)
                    .into_iter()
                    .filter(|it| visibility.is_visible(it))
                    .filter_map(|it| it.web)
                    .collect()
            }
        };
        RealmDetails {
            realm: realm.name.clone(),
            kind: realm.kind,
            options: realm.options.with_defaults(realm.kind),
            has_secret: realm.secret.is_some(),
            rules: realm
                .rules
                .iter()
                .map(|it| GroupRule { from: it.from.clone(), group: access.name_of_group(&it.to) })
                .collect(),
            redirect_urls: origins
                .iter()
                .filter_map(|it| Some(redirect_url(&web_origin(it)?, &realm.name)))
                .collect(),
            trusted_cas: access.realms().trust().0.keys().cloned().collect(),
            users: users().count() as u32,
            last_success: access
                .realms()
                .status(realm)
                .success
                .map(|it| it.at_ms)
                .or(signed_in_ms)
                .map(rfc3339),
            problems: self.known_problems(realm),
        }
    }

    /// Returns what the replica shows to be wrong, without asking the provider.
    pub(super) fn known_problems(&self, realm: &Realm) -> Vec<Finding> {
        let policy = self.sign_in.rights().policy();
        let name = &realm.name;
        let mut problems = Vec::new();
        let access = &policy.access;
        let status = policy.access.realms().status(realm);
        if realm.is_contested {
            problems.push(Finding::failed(
                "conflict",
                "the realm was changed on both sides of a partition, so it is disabled, and has only the rules that both kept",
                format!(
                    "check its options and rules, and run `peerage realm set {name} --enable`"
                ),
            ));
        }
        if !realm.is_in_use() {
            return problems;
        }
        let test = format!("run `peerage realm test {name}`");
        let revision = realm.revision();
        let is_late =
            status.success.as_ref().zip(realm.sync_interval()).is_some_and(|(last, interval)| {
                policy.now_ms.saturating_sub(last.at_ms)
                    > (interval + SYNC_GRACE).as_millis() as u64
            });
        if let Some(failure) = status.failure.filter(|it| it.revision == revision) {
            let node = policy.roster.name_of(&failure.node);
            let why = failure.problem.unwrap_or_default();
            problems.push(Finding::failed(
                "sync",
                format!("the last sync failed on {node}: {why}"),
                format!("run `peerage realm sync {name}`, which shows what to do"),
            ));
        } else if is_late {
            problems.push(Finding::warning(
                "sync",
                "the sync with the directory is overdue",
                &test,
            ));
        }
        problems.extend(
            status
                .success
                .filter(|it| it.revision == revision)
                .and_then(|it| it.problem)
                .map(|why| Finding::warning("groups", why, &test)),
        );
        problems.extend(status.sign_in_problem.map(|why| {
            Finding::warning(
                "sign-in",
                format!("at the last sign-in, {why}"),
                "once that is corrected, have a user sign in again",
            )
        }));
        if access.realms().users(name).any(|it| !it.1.is_of(realm) && it.1.left_ms.is_none()) {
            problems.push(Finding::warning(
                "users",
                "some users were linked under another issuer or id_attribute, and have no access",
                format!(
                    "undo that change, or link them again with `peerage realm link {name} USER`"
                ),
            ));
        }
        for rule in realm.rules.iter().filter(|rule| access.groups().all(|it| it.id != rule.to)) {
            problems.push(Finding::warning(
                "groups",
                format!("the rule for {} names a group that was removed", rule.from),
                "remove the rule, or add it again",
            ));
        }
        problems
    }
}

pub(super) fn find_realm(access: &Access, name: &str) -> ApiResult<Arc<Realm>> {
    access.realms().named(name.trim()).cloned().ok_or_else(|| not_found_error("realm", name))
}

pub(super) fn bad_request(message: impl ToString) -> ApiError {
    ApiError::new(ErrorCode::BadRequest, message.to_string())
}

/// Converts the failure of a request to a provider.
pub(super) fn provider_error(finding: Finding) -> ApiError {
    ApiError::new(ErrorCode::Refused, finding.message).hint(finding.remedy.unwrap_or_default())
}
