//! Who asks, as every handler of a request finds it.

use std::sync::Arc;

use peerage_model::access::{Caller, Proof, User};

use super::sessions::Visitor;
use super::sign_in::{NotSignedIn, SignIn};

/// Who asks, and from where. It has no `Debug`, since whoever has the ticket is signed in.
#[derive(Clone)]
pub struct Asking {
    /// The caller; why it is not known, where it is not.
    pub who: Result<Arc<Caller>, Stranger>,
    /// From where it asks; `None` for a process on the socket, and for a member.
    pub from: Option<Visitor>,
    /// The ticket that it has shown.
    pub ticket: Option<Arc<str>>,
}

/// Why a caller is not known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stranger {
    /// It has shown nothing.
    Silent,
    /// What it has shown does not hold.
    Refused(NotSignedIn),
}

impl Asking {
    /// A caller that its listener knows.
    pub fn known(caller: Arc<Caller>) -> Self {
        Self { who: Ok(caller), from: None, ticket: None }
    }

    /// Whether the caller's ticket or token still holds. Streams ask this, since they may stay open for
    /// longer.
    pub fn still_holds(&self, sign_in: &SignIn) -> bool {
        match (&self.who, &self.ticket, &self.from) {
            (Ok(_), Some(ticket), Some(from)) => sign_in.by_ticket(ticket, from, false).is_ok(),
            (Ok(caller), ..) => match caller.user() {
                Some(User { by: Proof::Token(id), .. }) => {
                    let policy = sign_in.rights().policy();
                    policy.access.token(id).is_some_and(|token| token.holds_at(policy.now_ms))
                }
                _ => true,
            },
            (Err(_), ..) => false,
        }
    }
}
