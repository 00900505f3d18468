//! The request context that every handler receives.

use std::sync::Arc;

use peerage_access_proto::{AuthMethod, Caller, User};

use super::sessions::ClientInfo;
use super::sign_in::{SignIn, SignInError};

/// The caller of a request and its origin. Does not implement `Debug`, because the ticket is a
/// credential.
#[derive(Clone)]
pub struct RequestContext {
    /// The authenticated caller, or the reason why there is none.
    pub who: Result<Arc<Caller>, UnauthenticatedReason>,
    /// The remote client's address and User-Agent. `None` if the caller is a process on the local
    /// socket or another member.
    pub from: Option<ClientInfo>,
    /// The session ticket that the caller presented.
    pub ticket: Option<Arc<str>>,
}

/// The reason why a caller is not authenticated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UnauthenticatedReason {
    /// The caller presented no credentials.
    Silent,
    /// The caller's credentials were rejected.
    Refused(SignInError),
}

impl RequestContext {
    /// Creates the context for a caller that the listener has already authenticated.
    pub fn authenticated(caller: Arc<Caller>) -> Self {
        Self { who: Ok(caller), from: None, ticket: None }
    }

    /// Returns whether the caller's ticket or token is still valid. Streaming responses call this,
    /// because they can outlive the credential.
    pub fn is_still_valid(&self, sign_in: &SignIn) -> bool {
        match (&self.who, &self.ticket, &self.from) {
            (Ok(_), Some(ticket), Some(from)) => sign_in.by_ticket(ticket, from, false).is_ok(),
            (Ok(caller), ..) => match caller.user() {
                Some(User { by: AuthMethod::Token(id), .. }) => {
                    let policy = sign_in.rights().policy();
                    policy.access.token(id).is_some_and(|token| token.is_valid_at(policy.now_ms))
                }
                _ => true,
            },
            (Err(_), ..) => false,
        }
    }
}
