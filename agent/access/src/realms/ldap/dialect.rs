//! The differences between servers that a realm's type does not express.

use super::entry::USER_ATTRIBUTES;

/// The number of users in one search. OpenLDAP's default limit is 500, even with paging.
const BATCH_USERS: usize = 250;

/// Kanidm refuses a filter with more than 32 elements, and adds seven itself (`from_ldap_ro` in its
/// `filter.rs`). This leaves 13 for the realm's `user_filter`.
const KANIDM_BATCH_USERS: usize = 10;

/// The attributes that Kanidm has of those that describe a user.
const KANIDM_USER_ATTRIBUTES: &[&str] = &["mail", "account_expire"];

/// Which searches a server accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    /// An unknown attribute in a filter matches nothing (RFC 4511, section 4.5.1.7).
    Standard,
    /// An unknown attribute fails the search. Groups list their members only in `member`.
    Kanidm,
}

impl Dialect {
    /// Returns the dialect for the `vendorName` of a root DSE (RFC 3045).
    pub(super) fn of_vendor(name: &str) -> Self {
        if name.starts_with("Kanidm") { Self::Kanidm } else { Self::Standard }
    }

    /// Returns how many users one filter may name.
    pub(super) fn batch_users(self) -> usize {
        match self {
            Self::Standard => BATCH_USERS,
            Self::Kanidm => KANIDM_BATCH_USERS,
        }
    }

    /// Returns the attributes that are read of every user, besides the realm's own.
    pub(super) fn user_attributes(self) -> &'static [&'static str] {
        match self {
            Self::Standard => USER_ATTRIBUTES,
            Self::Kanidm => KANIDM_USER_ATTRIBUTES,
        }
    }
}
