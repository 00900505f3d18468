//! Finds tokens, invitations, grants and trials that expire late because a clock was ahead.
//!
//! Credentials are not shortened automatically: a clock that is behind looks the same, and would
//! end valid ones permanently.

use peerage_access_proto::{Access, Caller, Privilege, Resource};
use peerage_api::monitor::doctor::Finding;
use peerage_crdt::{Replica, TRIAL_MAX};
use peerage_host::clock::rfc3339;
use peerage_types::id::GrantId;
use peerage_types::time::is_in_future;

use crate::api::cluster::invites::is_invite_open;
use crate::api::{Agent, VisibilityFilter};

impl Agent {
    pub(super) async fn check_expiries(&self, caller: &Caller) -> Vec<Finding> {
        let Some(membership) = self.node.membership() else { return Vec::new() };
        let visibility = self.visibility_filter(caller);
        let findings = membership.replica.read(move |replica| {
            let mut findings = check_tokens(&visibility);
            findings.extend(check_invitations(&visibility));
            findings.extend(check_grants(replica, &visibility));
            findings.extend(check_trials(replica, &visibility));
            findings
        });
        findings.await.unwrap_or_else(|error| {
            let message = format!("expiry dates could not be checked: {error}");
            vec![Finding::warning("skipped", message, "run this again")]
        })
    }
}

fn late_expiry(subject: &str, until_ms: u64, remedy: &str) -> Finding {
    Finding::warning(
        "expiry",
        format!("{subject} is dated in the future, so it lasts until {}", rfc3339(until_ms)),
        format!("if this node's clock is right, {remedy}"),
    )
}

/// Returns whether even the longest trial that ends at `until_ms` begins in the future.
fn is_trial_misdated(until_ms: u64, now_ms: u64) -> bool {
    is_in_future(until_ms.saturating_sub(TRIAL_MAX.as_millis() as u64), now_ms)
}

fn check_tokens(visibility: &VisibilityFilter) -> Vec<Finding> {
    let policy = &visibility.policy;
    let mut findings = Vec::new();
    for token in policy.access.tokens() {
        let id = token.id.to_string();
        if let Some(expires_ms) = token.expires_ms
            && is_in_future(token.made_ms, policy.now_ms)
            && visibility.is_allowed(Privilege::AccessAudit.on(Resource::Token(&id)))
        {
            let subject = format!("the API token {}", token.name.shown);
            let remedy = format!("run `peerage token remove {id}`, and create a new token");
            findings.push(late_expiry(&subject, expires_ms, &remedy));
        }
    }
    findings
}

fn check_invitations(visibility: &VisibilityFilter) -> Vec<Finding> {
    if visibility.authorize(Privilege::MemberAudit.on(Resource::Root)).is_err() {
        return Vec::new();
    }
    let policy = &visibility.policy;
    let mut findings = Vec::new();
    for record in policy.roster.invites() {
        if let Some(terms) = &record.terms
            && is_in_future(terms.issued_ms, policy.now_ms)
            && is_invite_open(&policy.roster, &record.id, policy.now_ms)
        {
            let id = record.id.short();
            let remedy = format!("run `peerage invite remove {id}`");
            findings.push(late_expiry(&format!("the invitation {id}"), terms.expires_ms, &remedy));
        }
    }
    findings
}

fn check_grants(replica: &Replica, visibility: &VisibilityFilter) -> Vec<Finding> {
    let policy = &visibility.policy;
    let mut findings = Vec::new();
    for grant in policy.access.grants().filter(|grant| !grant.is_over_at(policy.now_ms)) {
        let Some(id) = grant.id else { continue };
        if let Some(until_ms) = grant.until_ms
            && let Some(created_ms) = Access::grant_created_ms(replica, id)
            && is_in_future(created_ms, policy.now_ms)
            && can_see_grant(visibility, id)
        {
            let subject = format!("the permission {}", id.short());
            let remedy =
                format!("run `peerage grant remove {id}`, and add it again if it is still needed");
            findings.push(late_expiry(&subject, until_ms, &remedy));
        }
        if let Some(until_ms) = grant.rests_until_ms
            && is_trial_misdated(until_ms, policy.now_ms)
            && can_see_grant(visibility, id)
        {
            let subject = format!("the suspension of the permission {}", id.short());
            let remedy = format!("end it with `peerage grant remove {id} --for 1s`");
            findings.push(late_expiry(&subject, until_ms, &remedy));
        }
    }
    findings
}

fn can_see_grant(visibility: &VisibilityFilter, id: GrantId) -> bool {
    let id = id.to_string();
    visibility.is_allowed(Privilege::AccessAudit.on(Resource::Grant(&id)))
}

/// Reports the trials that their writers have not reverted yet. A writer may be gone.
fn check_trials(replica: &Replica, visibility: &VisibilityFilter) -> Vec<Finding> {
    let mut findings = Vec::new();
    for change in replica.pending_trials() {
        let path = change.path.as_str();
        if let Some(trial) = &change.trial
            && is_trial_misdated(trial.until_ms, visibility.policy.now_ms)
            && visibility.can_read(path)
        {
            let remedy = format!(
                "keep it with `peerage settings confirm {path}`, or set the old values that \
                 `peerage settings history {path}` shows"
            );
            findings.push(late_expiry(&format!("the trial of {path}"), trial.until_ms, &remedy));
        }
    }
    findings
}
