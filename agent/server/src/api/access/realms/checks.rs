//! Tests and syncs a realm on request, and checks all realms for `peerage doctor`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use peerage_access::realms::{RealmErrorKind, redirect_url, web_origin};
use peerage_access_proto::{Caller, Privilege, Realm, Resource};
use peerage_api::ApiResult;
use peerage_api::access::realms::{RealmDetails, SyncRealm, TestRealm};
use peerage_api::monitor::doctor::{Finding, Level};
use tokio::time::timeout;

use super::details::{find_realm, provider_error};
use crate::api::failure::bad_request;
use crate::api::members::list_members;
use crate::api::{Agent, Serve};

/// Timeout for the checks of one realm. It is below the time that a client waits for all checks of
/// a node.
const DOCTOR_TIMEOUT: Duration = Duration::from_secs(7);

impl Serve<TestRealm> for Agent {
    async fn serve(&self, _: &Caller, request: TestRealm) -> ApiResult<Vec<Finding>> {
        let realm = find_realm(&self.access(), &request.realm)?;
        if !realm.kind.is_directory() && request.login.is_some() {
            return Err(bad_request("only a directory can look up a login"));
        }
        if let Some(url) = &request.url {
            if realm.kind.is_directory() {
                return Err(bad_request("a directory has no redirect address"));
            }
            if web_origin(url).is_none() {
                return Err(bad_request("the URL must be https://HOST, with an optional port"));
            }
        }

        let login = request.login.as_deref().map(|name| realm.login_in(name).unwrap_or(name));
        let mut findings = self.check_realm(&realm, login, request.url).await;
        if !realm.is_in_use() {
            findings.push(Finding::warning(
                "realm",
                "the realm is disabled",
                format!("run `peerage realm set {} --enable`", realm.name),
            ));
        }
        Ok(findings)
    }
}

impl Serve<SyncRealm> for Agent {
    async fn serve(&self, caller: &Caller, request: SyncRealm) -> ApiResult<RealmDetails> {
        let realm = find_realm(&self.access(), &request.realm)?;
        if !realm.kind.is_directory() || !realm.is_in_use() {
            return Err(bad_request(
                "only a directory that is enabled can be synced; OpenID Connect updates a user \
                 at each sign-in",
            ));
        }

        let result = Box::pin(self.sign_in.realms().sync(&realm, request.force)).await;
        if let Err(mut error) = result {
            if error.kind == RealmErrorKind::Filter {
                let remedy = &error.remedy;
                error.remedy = format!(
                    "{remedy}; if that answer is right, run `peerage realm sync {} --force`",
                    realm.name
                );
            }
            return Err(provider_error(error));
        }
        Ok(self.realm_to_api(caller, &realm))
    }
}

impl Agent {
    /// Returns the problems of each enabled realm, or one finding if it has none.
    pub(in crate::api) async fn check_realms(&self, caller: &Caller) -> Vec<Finding> {
        let realms: Vec<_> = self
            .access()
            .realms()
            .all()
            .filter(|realm| realm.is_in_use() || realm.is_contested)
            .cloned()
            .collect();
        let audit_access = Privilege::AccessAudit.on(Resource::Access);
        if !realms.is_empty() && self.visibility_filter(caller).authorize(audit_access).is_err() {
            return vec![Finding::warning(
                "skipped",
                "the realms could not be checked without the privilege access.audit",
                "run this again as root",
            )];
        }

        let checks = realms.into_iter().map(|realm| self.check_realm_for_doctor(realm));
        join_all(checks).await.concat()
    }

    /// Returns a realm's problems, each labelled with the realm, or one finding if it has none.
    async fn check_realm_for_doctor(&self, realm: Arc<Realm>) -> Vec<Finding> {
        let name = &realm.name;
        let checked = timeout(DOCTOR_TIMEOUT, self.check_realm(&realm, None, None)).await;
        let mut findings = checked.unwrap_or_else(|_| {
            vec![Finding::failed(
                "connection",
                "the provider did not answer in time",
                format!("run `peerage realm test {name}`"),
            )]
        });

        findings.retain(|finding| finding.level != Level::Ok);
        if findings.is_empty() {
            return vec![Finding::ok("realm", format!("the realm {name} passes its checks"))];
        }
        for finding in &mut findings {
            finding.message = format!("{name} ({}): {}", finding.check, finding.message);
            finding.check = "realm".to_owned();
        }
        findings
    }

    /// Checks a realm's provider, and adds the recorded problems that the check did not find.
    async fn check_realm(
        &self,
        realm: &Arc<Realm>,
        login: Option<&str>,
        url: Option<String>,
    ) -> Vec<Finding> {
        let mut web_url = url.or(realm.options.public_url.clone());
        let uses_node_url = web_url.is_none();
        if uses_node_url {
            let this_node = list_members(&self.node).into_iter().find(|member| member.is_self);
            web_url = this_node.and_then(|member| member.web);
        }
        let origin = web_url.as_deref().and_then(web_origin);
        let redirect = origin.map(|origin| redirect_url(&origin, &realm.name));

        // Users may open this node only under another name, so the provider need not know this one.
        let refused_redirect_level = if uses_node_url { Level::Warning } else { Level::Failed };
        let realms = self.sign_in.realms();
        let mut findings =
            Box::pin(realms.check(realm, login, redirect.as_deref(), refused_redirect_level)).await;

        // A failed sync is in the past, and its cause may just have been fixed.
        for problem in self.known_problems(realm, Level::Warning) {
            let is_duplicate =
                findings.iter().any(|finding| problem.message.ends_with(&finding.message));
            if !is_duplicate {
                findings.push(problem);
            }
        }
        findings
    }
}
