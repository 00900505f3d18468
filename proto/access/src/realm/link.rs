//! The fields of a user's record that tie it to a realm.

use std::collections::BTreeSet;

use peerage_crdt::Edit;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::definition::Realm;
use crate::record::{REMOVED, Record, parse_field};

/// The value of the field `removed` in the record of a realm's user. A version without realms
/// would ignore mapped deny rules and let the user set a password, so it must see no such user.
/// The field is write-once, so that version cannot undo this, and neither can unlinking.
pub(crate) const REALM_MARK: &str = "realm";

const IDENTITY: &str = "realm";
const GROUPS: &str = "realm_groups";
const LEFT: &str = "realm_left_ms";
const PRIMARY: &str = "realm_primary_groups";
const SIGNED_IN: &str = "realm_signed_in_ms";

pub(crate) const LINK_FIELDS: [&str; 5] = [IDENTITY, PRIMARY, GROUPS, LEFT, SIGNED_IN];

/// Whether a realm gives one of its users access.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RealmUserState {
    /// It does.
    Active,
    /// The directory no longer has the user, or has disabled the account.
    Left,
    /// The realm is disabled, removed or in conflict.
    RealmDisabled,
    /// The realm has another issuer or ID attribute now, or the user was linked twice in a partition.
    NeedsLink,
}

impl RealmUserState {
    /// Returns why the user has no access.
    pub fn refusal(self) -> Option<&'static str> {
        match self {
            Self::Active => None,
            Self::Left => Some("removed or disabled in the directory"),
            Self::RealmDisabled => Some("the realm is disabled or removed"),
            Self::NeedsLink => Some("must be linked to the realm again"),
        }
    }
}

/// A user's groups at the provider, as far as rules name them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProviderGroups {
    /// The groups that the user is in. Only these grant privileges.
    pub sure: BTreeSet<String>,
    /// Those, and the groups that the provider did not show or on which concurrent writes disagree.
    /// Their deny rules apply.
    pub maybe: BTreeSet<String>,
}

impl ProviderGroups {
    /// Returns the groups after an answer. An uncertain membership is kept, but never added.
    pub(crate) fn after(&self, answer: &Self, may_be_stale: bool) -> Self {
        let still_possible = &self.maybe & &answer.maybe;
        let maybe = &answer.sure | &still_possible;
        if may_be_stale {
            // A stale answer grants no new privilege, and lifts no deny rule.
            Self { sure: &answer.sure & &self.sure, maybe: &maybe | &self.maybe }
        } else {
            Self { sure: answer.sure.clone(), maybe }
        }
    }

    /// Merges concurrent writes. A group stays certain only if both writes say so.
    fn merge(self, other: Self) -> Self {
        Self { sure: &self.sure & &other.sure, maybe: &self.maybe | &other.maybe }
    }
}

/// A user's identity in a realm, and what the provider last said about it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RealmLink {
    /// The realm.
    pub realm: String,
    /// The [`Realm::authority`] that gave out the subject. Empty if concurrent links disagree.
    pub authority: String,
    /// The `sub` claim, or the value of the ID attribute, escaped as in an LDAP filter.
    pub subject: String,
    /// The provider's groups.
    pub groups: ProviderGroups,
    /// When the user was seen to have left the directory, in Unix milliseconds.
    pub left_ms: Option<u64>,
    /// The groups according to the first server, while the fallback server gives the user less.
    /// The fallback may give back what it has taken, and no more.
    pub(crate) primary_groups: Option<ProviderGroups>,
    /// The last sign-in with OpenID Connect, in Unix milliseconds.
    pub signed_in_ms: Option<u64>,
}

impl RealmLink {
    pub(crate) fn new(realm: &Realm, subject: &str) -> Self {
        Self {
            realm: realm.name.clone(),
            authority: realm.authority(),
            subject: subject.to_owned(),
            ..Self::default()
        }
    }

    /// Whether any concurrent write has put a link into the user's record.
    pub(crate) fn is_in(record: &Record) -> bool {
        record.is_set_by_any(IDENTITY)
    }

    /// Returns `None` for a local or removed user.
    pub(super) fn from_record(record: &Record) -> Option<Self> {
        let is_removed = record.concurrent_values(REMOVED).any(|mark| mark != REALM_MARK);
        if !Self::is_in(record) || is_removed {
            return None;
        }

        let identity = record.concurrent_values(IDENTITY).next();
        let groups = record
            .concurrent_values(GROUPS)
            .map(|value| ProviderGroups::deserialize(value).unwrap_or_default())
            .reduce(ProviderGroups::merge)
            .unwrap_or_default();
        Some(Self {
            realm: identity_text(identity, "name"),
            authority: identity_text(record.agreed_value(IDENTITY), "authority"),
            subject: identity_text(identity, "subject"),
            groups,
            // A user who has not left is stored with the time 0.
            left_ms: record.latest_time(LEFT).filter(|time_ms| *time_ms > 0),
            primary_groups: record
                .agreed_value(PRIMARY)
                .and_then(|value| ProviderGroups::deserialize(value).ok()),
            signed_in_ms: record.latest_time(SIGNED_IN),
        })
    }

    /// Whether the subject is one of this realm, as it is defined now.
    pub fn is_of(&self, realm: &Realm) -> bool {
        self.realm == realm.name && self.authority == realm.authority()
    }

    /// Returns the link without what the fallback server has taken.
    pub(crate) fn by_primary(&self) -> Self {
        match self.primary_groups.clone() {
            Some(groups) => Self { groups, left_ms: None, primary_groups: None, ..self.clone() },
            None => self.clone(),
        }
    }

    /// Returns the link given the reported groups, which are `None` for a user who has left.
    pub(crate) fn after(
        &self,
        groups: Option<&ProviderGroups>,
        may_be_stale: bool,
        now_ms: u64,
    ) -> Self {
        let base = self.by_primary();
        // The fallback server cannot bring back a user whom the first server has seen leave.
        if may_be_stale && base.left_ms.is_some() {
            return base;
        }

        let mut link = match groups {
            Some(groups) => Self {
                groups: base.groups.after(groups, may_be_stale),
                left_ms: None,
                ..base.clone()
            },
            None => Self { left_ms: self.left_ms.or(Some(now_ms)), ..base.clone() },
        };

        // Remember the first server's answer for as long as the fallback server's differs.
        let differs_from_primary = may_be_stale && link != base;
        link.primary_groups = if differs_from_primary { Some(base.groups) } else { None };
        link
    }

    /// Adds to `edit` the fields in which this link differs from `before`.
    pub(crate) fn write(&self, before: Option<&Self>, edit: &mut Edit) {
        let stored = before.map(Self::fields).unwrap_or_default();
        for field in self.fields() {
            if !stored.contains(&field) {
                let (name, value) = field;
                edit.set.insert(parse_field(name), value);
            }
        }
    }

    /// Returns the fields of the user's record that store this link.
    fn fields(&self) -> Vec<(&'static str, Value)> {
        let identity =
            json!({"name": self.realm, "authority": self.authority, "subject": self.subject});
        let primary_groups = match &self.primary_groups {
            Some(groups) => json!(groups),
            None => json!(false),
        };
        vec![
            (IDENTITY, identity),
            (GROUPS, json!(self.groups)),
            (LEFT, json!(self.left_ms.unwrap_or_default())),
            (PRIMARY, primary_groups),
            (SIGNED_IN, json!(self.signed_in_ms.unwrap_or_default())),
            (REMOVED, json!(REALM_MARK)),
        ]
    }

    /// Adds to `edit` what makes the user a local one.
    pub(crate) fn erase(edit: &mut Edit) {
        edit.unset.extend(LINK_FIELDS.map(parse_field));
    }
}

/// Returns one part of a stored identity, or an empty string if the part is missing.
fn identity_text(identity: Option<&Value>, name: &str) -> String {
    let Some(identity) = identity else { return String::new() };
    identity[name].as_str().unwrap_or_default().to_owned()
}
