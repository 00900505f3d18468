//! Lists the realms, with what is known to be wrong with each.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use peerage_access::realms::{RealmError, redirect_url, web_origin};
use peerage_access_proto::{Access, Caller, Realm, RealmStatus};
use peerage_api::access::realms::{GroupRule, ListRealms, RealmDetails};
use peerage_api::monitor::doctor::{Finding, Level};
use peerage_api::{ApiError, ApiResult};
use peerage_host::clock::rfc3339;

use crate::api::access::write::not_found_error;
use crate::api::failure::refused_error;
use crate::api::members::list_members;
use crate::api::{Agent, Serve};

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
        RealmDetails {
            realm: realm.name.clone(),
            kind: realm.kind,
            options: realm.options.with_defaults(realm.kind),
            has_secret: realm.secret.is_some(),
            rules: realm
                .rules
                .iter()
                .map(|rule| GroupRule {
                    from: rule.from.clone(),
                    group: access.name_of_group(&rule.to),
                })
                .collect(),
            redirect_urls: self.realm_redirect_urls(caller, realm),
            trusted_cas: access.realms().trust().0.keys().cloned().collect(),
            users: access.realms().users(&realm.name).count() as u32,
            last_success: last_success_ms(&access, realm).map(rfc3339),
            problems: self.known_problems(realm, Level::Failed),
        }
    }

    /// Returns the addresses to register with an OpenID Connect provider: one for the public URL,
    /// or else one for each member that the caller may see.
    fn realm_redirect_urls(&self, caller: &Caller, realm: &Realm) -> Vec<String> {
        if realm.kind.is_directory() {
            return Vec::new();
        }
        let web_urls: BTreeSet<String> = match &realm.options.public_url {
            Some(url) => [url.clone()].into(),
            None => {
                let visibility = self.visibility_filter(caller);
                list_members(&self.node)
                    .into_iter()
                    .filter(|member| visibility.is_visible(member))
                    .filter_map(|member| member.web)
                    .collect()
            }
        };
        web_urls
            .iter()
            .filter_map(|url| web_origin(url))
            .map(|origin| redirect_url(&origin, &realm.name))
            .collect()
    }

    /// Returns what the replica shows to be wrong, without asking the provider.
    pub(super) fn known_problems(&self, realm: &Realm, failed_sync_level: Level) -> Vec<Finding> {
        let policy = self.sign_in.rights().policy();
        let name = &realm.name;
        let mut problems = Vec::new();
        let access = &policy.access;
        let status = access.realms().status(realm);

        if realm.is_contested {
            problems.push(Finding::failed(
                "conflict",
                "the realm was changed on both sides of a partition, so it is disabled, and has \
                 only the rules that both kept",
                format!("check its options and rules, and run `peerage realm set {name} --enable`"),
            ));
        }
        if !realm.is_in_use() {
            return problems;
        }

        let test_remedy = format!("run `peerage realm test {name}`");
        // The last sync counts only if it used the realm's current options.
        let revision = realm.revision();
        let is_late = is_sync_overdue(realm, &status, policy.now_ms);
        if let Some(failure) = status.failure
            && failure.revision == revision
        {
            let node = policy.roster.name_of(&failure.node);
            let why = failure.problem.unwrap_or_default();
            let finding = Finding::failed(
                "sync",
                format!("the last sync failed on {node}: {why}"),
                format!("run `peerage realm sync {name}`, which shows what to do"),
            );
            problems.push(Finding { level: failed_sync_level, ..finding });
        } else if is_late {
            let message = "the sync with the directory is overdue";
            problems.push(Finding::warning("sync", message, &test_remedy));
        }
        if let Some(success) = status.success
            && success.revision == revision
            && let Some(why) = success.problem
        {
            problems.push(Finding::warning("groups", why, &test_remedy));
        }

        if let Some(why) = status.sign_in_problem {
            problems.push(Finding::warning(
                "sign-in",
                format!("at the last sign-in, {why}"),
                "once that is corrected, have a user sign in again",
            ));
        }

        // Changes of the options can cut existing users off.
        if let Some(former) = status.former_client_id {
            problems.push(Finding::warning(
                "users",
                format!(
                    "no existing user has signed in since client_id was changed from {former}, and \
                     some providers, such as Entra ID, give each client other subjects"
                ),
                "have an existing user sign in; if that is refused, undo the change, or link each \
                 user again with the command that the refusal shows",
            ));
        }

        let has_outdated_links = access
            .realms()
            .users(name)
            .any(|(_, link)| !link.is_of(realm) && link.left_ms.is_none());
        if has_outdated_links {
            problems.push(Finding::warning(
                "users",
                "some users were linked under another issuer or id_attribute, and have no access",
                format!(
                    "undo that change, or link them again with `peerage realm link {name} USER`"
                ),
            ));
        }

        for rule in &realm.rules {
            if access.groups().any(|group| group.id == rule.to) {
                continue;
            }
            problems.push(Finding::warning(
                "groups",
                format!("the rule for {} names a group that was removed", rule.from),
                "remove the rule, or add it again",
            ));
        }
        problems
    }
}

/// Returns the time of the last complete sync, or else of the last sign-in.
fn last_success_ms(access: &Access, realm: &Realm) -> Option<u64> {
    let realms = access.realms();
    if let Some(sync) = realms.status(realm).success {
        return Some(sync.at_ms);
    }
    // A user who has never signed in is stored with the time 0.
    realms
        .users(&realm.name)
        .filter_map(|(_, link)| link.signed_in_ms)
        .filter(|time_ms| *time_ms > 0)
        .max()
}

fn is_sync_overdue(realm: &Realm, status: &RealmStatus, now_ms: u64) -> bool {
    let Some(last_sync) = &status.success else { return false };
    let Some(interval) = realm.sync_interval() else { return false };
    now_ms.saturating_sub(last_sync.at_ms) > (interval + SYNC_GRACE).as_millis() as u64
}

pub(super) fn find_realm(access: &Access, name: &str) -> ApiResult<Arc<Realm>> {
    access.realms().named(name.trim()).cloned().ok_or_else(|| not_found_error("realm", name))
}

/// Converts the failure of a request to a provider.
pub(super) fn provider_error(error: RealmError) -> ApiError {
    refused_error(error.message).hint(error.remedy)
}
