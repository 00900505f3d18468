//! Who asks this node, and what they may do here: the rule is `peerage_model::access`.
//!
//! [`Rights`] puts together what the Data Center has decided and what this host knows of its users.
//! [`SignIn`] finds out who somebody is: by a password, a sign-in link, the ticket of a session, or an
//! API token.

mod asking;
mod codes;
mod host_user;
mod links;
mod passwords;
mod rights;
mod sessions;
mod sign_in;

pub use asking::{Asking, Stranger};
pub use host_user::HostUser;
pub use links::LINK_LASTS;
pub use rights::Rights;
pub use sessions::{Seen, Visitor};
pub use sign_in::{NotSignedIn, Recognised, SignIn, SignedIn};
