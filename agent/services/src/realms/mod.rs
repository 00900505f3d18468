//! The clients for OpenID Connect providers and LDAP directories, and the sync of directories.
//!
//! Each realm has its own limits for concurrency, name lookups and failed attempts, so one that
//! hangs delays neither local users nor other realms. An error is a [`Finding`], whose check names
//! the cause.
//!
//! [`Finding`]: peerage_api::doctor::Finding

mod ldap;
mod oidc;
mod provider;
mod service;
mod sync;
mod validation;

pub(crate) use ldap::{PasswordCheck, UserQuery};
pub(crate) use oidc::Claims;
pub use oidc::{Callback, FLOW_LIFETIME, Flow, redirect_url};
pub use service::RealmService;
pub(crate) use service::Replication;
pub use validation::{check_realm_syntax, web_origin};
