//! Tests and syncs a realm on request, and checks all realms for `peerage doctor`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use peerage_api::doctor::{Finding, Level};
use peerage_api::realms::{RealmDetails, SyncRealm, TestRealm};
use peerage_model::access::{Area, Caller, Realm, Resource, Verb};
use peerage_services::realms::{redirect_url, web_origin};
use tokio::time::timeout;

use super::details::{bad_request, find_realm, provider_error};
use crate::api::members::list_members;
use crate::api::{Agent, ApiResult, Serve};

/// It is below the time that a client waits for all checks of a node.
const DOCTOR_TIMEOUT: Duration = Duration::from_secs(7);

impl Serve<TestRealm> for Agent {
    async fn serve(&self, _: &Caller, request: TestRealm) -> ApiResult<Vec<Finding>> {
        let realm = find_realm(&self.access(), &request.realm)?;
        match (realm.kind.is_directory(), &request.login, &request.url) {
            (false, Some(_), _) => return Err(bad_request("only a directory can look up a login")),
            (true, _, Some(_)) => return Err(bad_request("a directory has no redirect address")),
            (.., Some(url)) if web_origin(url).is_none() => {
                return Err(bad_request("the URL must be https://HOST, with an optional port"));
            }
            _ => {}
        }
        let login = request.login.as_deref().map(|it| realm.login_in(it).unwrap_or(it));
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
                "only a directory that is enabled can be synced; OpenID Connect updates a user at each sign-in",
            ));
        }
        Box::pin(self.sign_in.realms().sync(&realm, request.force)).await.map_err(|mut finding| {
            if finding.check == "filter" {
                finding.remedy = finding.remedy.map(|remedy| format!("{remedy}; if that answer is right, run `peerage realm sync {} --force`", realm.name));
            }
            provider_error(finding)
        })?;
        Ok(self.realm_to_api(caller, &realm))
    }
}

impl Agent {
    /// Returns the problems of each enabled realm, or one finding if it has none.
    pub(in crate::api) async fn check_realms(&self, caller: &Caller) -> Vec<Finding> {
        let realms = Vec::from_iter(
            self.access().realms().all().filter(|it| it.is_in_use() || it.is_contested).cloned(),
        );
        if !realms.is_empty()
            && self
                .visibility_filter(caller)
                .authorize(Verb::audit(Area::Access).on(Resource::Access))
                .is_err()
        {
            return vec![Finding::warning(
                "skipped",
                "the realms could not be checked without the privilege access.audit",
                "run this again as root",
            )];
        }
        let check = |realm: Arc<Realm>| async move {
            let name = &realm.name;
            let checked = timeout(DOCTOR_TIMEOUT, self.check_realm(&realm, None, None)).await;
            let mut findings = checked.unwrap_or_else(|_| {
                vec![Finding::failed(
                    "connection",
                    "the provider did not answer in time",
                    format!("run `peerage realm test {name}`"),
                )]
            });
            findings.retain(|it| it.level != Level::Ok);
            if findings.is_empty() {
                return vec![Finding::ok("realm", format!("the realm {name} passes its checks"))];
            }
            findings
                .into_iter()
                .map(|it| Finding {
                    message: format!("{name} ({}): {}", it.check, it.message),
                    check: "realm".to_owned(),
                    ..it
                })
                .collect()
        };
        join_all(realms.into_iter().map(check)).await.concat()
    }

    async fn check_realm(
        &self,
        realm: &Arc<Realm>,
        login: Option<&str>,
        url: Option<String>,
    ) -> Vec<Finding> {
        let chosen = url.or(realm.options.public_url.clone());
        let own = || list_members(&self.node).into_iter().find(|it| it.is_self)?.web;
        let redirect = chosen
            .clone()
            .or_else(own)
            .and_then(|it| Some(redirect_url(&web_origin(&it)?, &realm.name)));
        let mut findings =
            Box::pin(self.sign_in.realms().check(realm, login, redirect.as_deref())).await;
        // Users may open this node only under another name.
        for finding in findings.iter_mut().filter(|it| it.check == "redirect" && chosen.is_none()) {
            finding.level = finding.level.min(Level::Warning);
        }
        for mut problem in self.known_problems(realm) {
            // A failed sync is in the past, and its cause may just have been fixed.
            if problem.check == "sync" {
                problem.level = Level::Warning;
            }
            if findings.iter().all(|it| !problem.message.ends_with(&it.message)) {
                findings.push(problem);
            }
        }
        findings
    }
}
