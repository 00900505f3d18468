//! Authentication and authorization of requests to this node. The logic is in
//! `peerage_access_proto`.
//!
//! [`Rights`] combines the cluster's access policy with this host's local users. [`SignIn`]
//! authenticates a caller by password, sign-in link, session ticket or API token.

mod context;
mod host_user;
mod login_links;
mod passwords;
mod realm_sign_in;
pub mod realms;
mod replication;
mod rights;
mod sessions;
mod sign_in;
mod totp;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use context::{RequestContext, UnauthenticatedReason};
pub use host_user::HostUser;
pub use login_links::LINK_LIFETIME;
pub use rights::Rights;
pub use sessions::{ClientInfo, SessionRecord};
pub use sign_in::{IssuedTicket, SignIn, SignInError, TicketCaller};

/// Locks a mutex, even if it is poisoned.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
