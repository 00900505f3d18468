//! The checks of a directory, for `realm test` and `doctor`.

use futures_util::future::join_all;
use peerage_api::monitor::doctor::Finding;

use super::directory::{Directory, QUERY_TIMEOUT};
use super::groups::GroupResolver;
use super::users::UserQuery;
use crate::realms::error::RealmError;
use crate::realms::provider::{Provider, excerpt};

impl Provider {
    /// Checks each server up to its first failure.
    pub(in crate::realms) async fn check_directory(&self, login: Option<&str>) -> Vec<Finding> {
        let mut checks = Vec::new();
        for address in self.servers() {
            checks.push(async move {
                let mut findings = Vec::new();
                let result = self
                    .on_server(address, QUERY_TIMEOUT, |directory| {
                        directory.check(login, &mut findings)
                    })
                    .await;
                if let Err(failure) = result {
                    findings.push(Finding::from(failure));
                }
                findings
            });
        }
        join_all(checks).await.concat()
    }
}

impl Directory<'_> {
    /// Adds the result of each check to `findings`, and returns the first failure.
    async fn check(
        mut self,
        login: Option<&str>,
        findings: &mut Vec<Finding>,
    ) -> Result<(), RealmError> {
        let address = self.address;
        let realm = &self.provider.realm;
        // Opening the connection has already checked the certificate and the search account.
        findings.push(Finding::ok("certificate", format!("{address} has a trusted certificate")));
        if realm.options.bind_dn.is_some() {
            findings.push(Finding::ok("bind", format!("{address} accepts the search account")));
        }

        self.check_users_are_visible().await?;
        findings.push(Finding::ok("filter", format!("{address} has users who match the filter")));

        self.check_groups_are_visible().await?;
        let warnings = GroupResolver::new(&mut self).await?.warnings;
        if warnings.is_empty() && !realm.rules.is_empty() {
            findings.push(Finding::ok("groups", format!("{address} has the groups of all rules")));
        }
        findings.extend(warnings);

        let Some(login) = login else { return Ok(()) };
        let user = self.find_user(UserQuery::Login(login)).await??;
        let dn = excerpt(&user.dn);
        if user.must_change_password(self.provider.now_s) {
            findings.push(Finding::warning(
                "user",
                format!("the password of {dn} has expired or is temporary"),
                "have the user change it in the directory",
            ));
        }

        let identity = self.identity_of(&user).await?;
        let groups = identity.groups.sure.into_iter().collect::<Vec<_>>().join("; ");
        if groups.is_empty() {
            findings.push(Finding::warning(
                "user",
                format!("{dn} is in no mapped group"),
                "add the user to one in the directory, or add a rule",
            ));
        } else {
            findings.push(Finding::ok("user", format!("{dn} is in these mapped groups: {groups}")));
        }
        Ok(())
    }
}
