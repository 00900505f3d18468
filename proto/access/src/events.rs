//! Human-readable descriptions of RBAC changes.

use std::collections::BTreeSet;

use peerage_cluster::roster::Roster;
use peerage_crdt::SignedChange;

use super::access_map::Access;
use super::grant::{Grant, SUSPENDED};
use super::realm::{REALM_MARK, REALM_RECORDS};
use super::record::Subject;

impl Grant {
    /// Describes the grant, with names in place of IDs.
    pub fn describe(&self, access: &Access, roster: &Roster) -> String {
        let to = access.name_of_grantee(&self.to, |node| roster.name_of(node));
        let role = access.name_of_role(&self.role);
        let place = access.format_resource_path(&self.place, roster);
        let has = if self.forbid { "is forbidden" } else { "has" };
        let which = match self.id {
            Some(id) => format!("grant {}", id.short()),
            None => "by default".to_owned(),
        };
        let reason = self.reason.as_ref().map_or_else(String::new, |reason| format!(": {reason}"));
        format!("{to} {has} the role {role} on {place} ({which}{reason})")
    }
}

impl Access {
    /// Describes an RBAC change for the event feed, or returns `None` if it is not worth reporting.
    /// `self` must already include the change.
    pub fn describe_change(&self, change: &SignedChange, roster: &Roster) -> Option<String> {
        let realm = change.path.as_str().strip_prefix(REALM_RECORDS);
        let what = if change.set.get("removed").is_some_and(|value| value != REALM_MARK)
            || realm.is_some() && change.set.is_empty()
        {
            "removed".to_owned()
        } else if change.set.contains_key("revoked") {
            "revoked".to_owned()
        } else if change.set.contains_key("added")
            || (change.set.contains_key("token") && change.set.contains_key("name"))
        {
            "added".to_owned()
        } else {
            let fields = change.set.keys().chain(&change.unset);
            let labels: BTreeSet<&str> =
                fields.filter_map(|field| field_label(field.as_str())).collect();
            if labels.is_empty() {
                return None;
            }
            format!("changed ({})", labels.into_iter().collect::<Vec<_>>().join(", "))
        };
        let on = roster.name_of(&change.dot.writer.node);
        if let Some(name) = realm {
            let about = format!("the realm {name} was {what}");
            return Some(format!("{about}, by {} on {on}", change.actor.who));
        }
        if let Some(about) = self.pools().describe_change(change, &what) {
            return Some(format!("{about}, by {} on {on}", change.actor.who));
        }
        let about = match Subject::at(&change.path)? {
            Subject::User(id) => format!("the user {} was {what}", self.name_of(&id)),
            Subject::Group(id) => format!("the group {} was {what}", self.name_of_group(&id)),
            Subject::Role(id) => {
                format!("the role {} was {what}", self.name_of_role(&super::RoleRef::with_id(id)))
            }
            Subject::Token(id) => format!("the token {} was {what}", self.name_of_token(&id)),
            Subject::Grant(id) => {
                let description = self.grant_including_revoked(&id)?.describe(self, roster);
                match change.set.contains_key(SUSPENDED) {
                    _ if change.set.contains_key("removed") => {
                        format!("permission removed: {description}")
                    }
                    true => format!("permission suspended: {description}"),
                    false => description,
                }
            }
            Subject::Ended => "a session was ended".to_owned(),
        };
        Some(format!("{about}, by {} on {on}", change.actor.who))
    }
}

/// Returns a field's label in events, or `None` if changes to it are not reported.
fn field_label(field: &str) -> Option<&str> {
    match field {
        "used_ms" | "removed" | "realm_signed_in_ms" | "realm_primary_groups" => None,
        "realm_groups" => Some("groups"),
        "realm_left_ms" => Some("state in the directory"),
        "totp" => Some("codes"),
        // These fields track used TOTP and recovery codes. Every TOTP sign-in changes one, so they
        // are not reported.
        _ if field.starts_with("step:") || field.starts_with("recovery:") => None,
        "token" => Some("nodes in its scopes"),
        "expires_ms" => Some("expiry"),
        "disabled" => Some("enabled or disabled"),
        "generation" => Some("signed out everywhere"),
        _ if field.starts_with("in:") => Some("groups"),
        _ if field.starts_with("may:") => Some("rights"),
        _ => Some(field),
    }
}
