//! Realms: the OpenID Connect providers and LDAP directories whose users may sign in.
//!
//! A realm is a system record, which no write to the settings can create or change. A user's record
//! holds what the provider last said about the user. Privileges are derived from both, so a change
//! to a realm applies at once and needs no provider.

mod catalog;
mod definition;
mod link;
mod options;
mod status;
mod trust;
mod validation;

pub use catalog::Realms;
pub use definition::{BoundSecret, MappingRule, REALM_RECORDS, REALMS_MAX, RULES_MAX, Realm};
pub(super) use link::{LINK_FIELDS, REALM_MARK};
pub use link::{ProviderGroups, RealmLink, RealmUserState};
pub use options::{RealmOptions, RealmType};
pub use status::{ProviderSignIn, RealmStatus, SyncRecord};
pub use trust::RealmTrust;
pub use validation::realm_name;
