//! The pages as another user sees them, for administrators who want to know what somebody may do.
//!
//! Only who has every right everywhere may look so, since one sees what the other user sees. Nothing can
//! be changed meanwhile.

use std::sync::Arc;

use axum::http::{HeaderMap, HeaderValue};
use peerage_api::{ApiError, ErrorCode};
use peerage_model::access::{Caller, Policy, Proof, User, Verb, holds_everywhere};
use peerage_server::api::Agent;
use peerage_server::http::cookie_value;
use peerage_services::access::Asking;
use peerage_types::id::{NodeId, SessionId};

/// The cookie that names the user, by its id.
const EYES: &str = "__Host-eyes";

/// Who asks, as the pages are to take it; and who really asks, if that is somebody else.
pub(super) fn seen(
    asking: Asking,
    agent: &Agent,
    headers: &HeaderMap,
) -> (Asking, Option<Arc<Caller>>) {
    let Some(id) = cookie_value(headers, EYES).filter(|id| !id.is_empty()) else {
        return (asking, None);
    };
    let Ok(caller) = asking.who.clone() else { return (asking, None) };
    let policy = agent.sign_in().rights().policy();
    match sees_all(&policy, &caller).then(|| user(&policy, id)).flatten() {
        Some(user) => (Asking { who: Ok(Arc::new(user)), ..asking }, Some(caller)),
        // That user is gone, or the caller is no administrator any more. What was open meanwhile must not
        // change anything with the rights of the caller itself.
        None => (asking, Some(caller)),
    }
}

/// The id of the user with this name or id, for a caller that may see the pages as others do. The users are
/// looked at after that is sure, so that nobody else finds out by this who there is.
pub(super) fn whose(policy: &Policy, caller: &Caller, user: &str) -> Option<String> {
    let account = || policy.access.account_named(user).map(|account| account.id.to_string());
    sees_all(policy, caller).then(account).flatten()
}

/// Whether this caller may see the pages as others do.
fn sees_all(policy: &Policy, caller: &Caller) -> bool {
    Verb::ALL.into_iter().all(|verb| holds_everywhere(policy, caller, verb))
}

fn user(policy: &Policy, id: &str) -> Option<Caller> {
    let account = policy.access.account_named(id)?;
    // This caller asks nobody but the agent that made it, which checks no ticket of it.
    let by = Proof::Session { id: SessionId([0; 16]), signer: NodeId([0; 32]) };
    Some(Caller::User(User { id: account.id, name: account.name.shown.clone(), by }))
}

/// Why nothing is changed while one looks so.
pub(super) fn only_looks() -> ApiError {
    let message = "you see the pages as another user does, and change nothing meanwhile";
    ApiError::new(ErrorCode::Refused, message).hint("go back to your own view first")
}

/// The cookie by which a browser shows the pages as this user sees them; an empty text stands for whoever is
/// signed in.
pub(super) fn cookie(user: &str) -> Option<HeaderValue> {
    let id: String = user.chars().filter(char::is_ascii_alphanumeric).collect();
    let lasts = if id.is_empty() { "; Max-Age=0" } else { "" };
    let cookie = format!("{EYES}={id}; Path=/; Secure; HttpOnly; SameSite=Lax{lasts}");
    HeaderValue::try_from(cookie).ok()
}
