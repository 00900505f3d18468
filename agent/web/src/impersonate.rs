//! Impersonation: lets an administrator view the web UI as another user, to check that user's
//! permissions.
//!
//! It requires every privilege on every path, because it reveals whatever the other user can see.
//! The web UI is read-only meanwhile.

use std::sync::Arc;

use axum::http::{HeaderMap, HeaderValue};
use peerage_access::RequestContext;
use peerage_access_proto::{AuthMethod, Caller, Policy, Privilege, User, is_allowed_everywhere};
use peerage_api::{ApiError, ErrorCode};
use peerage_server::api::Agent;
use peerage_server::http::cookie_value;
use peerage_types::id::{NodeId, SessionId};

/// The cookie that holds the ID of the impersonated user.
const IMPERSONATION_COOKIE: &str = "__Host-eyes";

/// Returns the effective request context and, during impersonation, the real caller.
pub(super) fn effective_caller(
    context: RequestContext,
    agent: &Agent,
    headers: &HeaderMap,
) -> (RequestContext, Option<Arc<Caller>>) {
    let Some(id) = cookie_value(headers, IMPERSONATION_COOKIE).filter(|id| !id.is_empty()) else {
        return (context, None);
    };
    let Ok(caller) = context.who.clone() else { return (context, None) };
    let policy = agent.sign_in().rights().policy();
    match impersonated_caller(&policy, &caller, id) {
        Some(user) => (RequestContext { who: Ok(Arc::new(user)), ..context }, Some(caller)),
        // The impersonated user no longer exists, or the caller is no longer an administrator. Stay
        // read-only, so that a page that is still open cannot act with the caller's own privileges.
        None => (context, Some(caller)),
    }
}

/// Resolves the name or ID of a user to impersonate to the user's ID. Returns `None` unless the
/// caller is allowed to impersonate, so that this cannot be used to enumerate users.
pub(super) fn resolve_user_id(policy: &Policy, caller: &Caller, user: &str) -> Option<String> {
    if !can_impersonate(policy, caller) {
        return None;
    }
    Some(policy.access.account_named(user)?.id.to_string())
}

/// Returns whether the caller may impersonate users.
fn can_impersonate(policy: &Policy, caller: &Caller) -> bool {
    Privilege::BASE.iter().all(|&privilege| is_allowed_everywhere(policy, caller, privilege))
}

fn impersonated_caller(policy: &Policy, caller: &Caller, id: &str) -> Option<Caller> {
    if !can_impersonate(policy, caller) {
        return None;
    }
    let account = policy.access.account_named(id)?;
    // A dummy session is enough: this caller is used only with the local agent, which does not
    // verify its ticket.
    let by = AuthMethod::Session { id: SessionId([0; 16]), signer: NodeId([0; 32]) };
    Some(Caller::User(User { id: account.id, name: account.name.shown.clone(), by }))
}

/// Returns the error for a write during impersonation.
pub(super) fn read_only_error() -> ApiError {
    let message = "you are viewing the web UI as another user, so you cannot make changes";
    ApiError::new(ErrorCode::Refused, message).hint("go back to your own view first")
}

/// Returns the `Set-Cookie` value that impersonates `user`. An empty string ends the impersonation.
pub(super) fn impersonation_cookie(user: &str) -> Option<HeaderValue> {
    let id: String = user.chars().filter(char::is_ascii_alphanumeric).collect();
    let lasts = if id.is_empty() { "; Max-Age=0" } else { "" };
    let cookie =
        format!("{IMPERSONATION_COOKIE}={id}; Path=/; Secure; HttpOnly; SameSite=Lax{lasts}");
    HeaderValue::from_bytes(cookie.as_bytes()).ok()
}
