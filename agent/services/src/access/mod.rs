//! Authentication and authorization of requests to this node. The logic is in
//! `peerage_model::access`.
//!
//! [`Rights`] combines the cluster's access policy with this host's local users. [`SignIn`]
//! authenticates a caller by password, sign-in link, session ticket or API token.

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
