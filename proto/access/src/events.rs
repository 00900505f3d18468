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
        let what = describe_kind_of_change(change)?;
        let about = self.describe_subject(change, &what, roster)?;
        let on = roster.name_of(&change.dot.writer.node);
        Some(format!("{about}, by {} on {on}", change.actor.who))
    }

    /// Says which record a change is about, and that it was `what`.
    fn describe_subject(
        &self,
        change: &SignedChange,
        what: &str,
        roster: &Roster,
    ) -> Option<String> {
        if let Some(name) = change.path.as_str().strip_prefix(REALM_RECORDS) {
            return Some(format!("the realm {name} was {what}"));
        }
        if let Some(about) = self.pools().describe_change(change, what) {
            return Some(about);
        }
        Some(match Subject::at(&change.path)? {
            Subject::User(id) => format!("the user {} was {what}", self.name_of(&id)),
            Subject::Group(id) => format!("the group {} was {what}", self.name_of_group(&id)),
            Subject::Role(id) => {
                format!("the role {} was {what}", self.name_of_role(&super::RoleRef::with_id(id)))
            }
            Subject::Token(id) => format!("the token {} was {what}", self.name_of_token(&id)),
            Subject::Grant(id) => {
                let description = self.grant_including_revoked(&id)?.describe(self, roster);
                if change.set.contains_key("removed") {
                    format!("permission removed: {description}")
                } else if change.set.contains_key(SUSPENDED) {
                    format!("permission suspended: {description}")
                } else {
                    description
                }
            }
            Subject::Ended => "a session was ended".to_owned(),
        })
    }
}

/// Returns what a change does to its record, such as "added" or "changed (name)".
fn describe_kind_of_change(change: &SignedChange) -> Option<String> {
    let set = &change.set;
    let removes_realm = change.path.as_str().starts_with(REALM_RECORDS) && set.is_empty();
    // The realm mark removes nothing: it hides a realm's user from versions without realms.
    let sets_removed = set.get("removed").is_some_and(|value| value != REALM_MARK);
    if removes_realm || sets_removed {
        return Some("removed".to_owned());
    }
    if set.contains_key("revoked") {
        return Some("revoked".to_owned());
    }
    let creates_token = set.contains_key("token") && set.contains_key("name");
    if set.contains_key("added") || creates_token {
        return Some("added".to_owned());
    }

    let fields = set.keys().chain(&change.unset);
    let labels: BTreeSet<&str> = fields.filter_map(|field| field_label(field.as_str())).collect();
    if labels.is_empty() {
        return None;
    }
    Some(format!("changed ({})", Vec::from_iter(labels).join(", ")))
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
