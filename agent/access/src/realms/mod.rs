//! The clients for OpenID Connect providers and LDAP directories, and the sync of directories.
//!
//! Each realm has its own limits for concurrency, name lookups and failed attempts, so one that
//! hangs delays neither local users nor other realms.

mod error;
mod ldap;
mod oidc;
mod provider;
mod service;
mod sync;
mod validation;

pub use error::{RealmError, RealmErrorKind};
pub(crate) use ldap::{PasswordCheck, UserQuery};
pub(crate) use oidc::Claims;
pub use oidc::{Callback, FLOW_LIFETIME, Flow, redirect_url};
pub use service::RealmService;
pub(crate) use service::Replication;
pub use validation::{check_realm_syntax, web_origin};
