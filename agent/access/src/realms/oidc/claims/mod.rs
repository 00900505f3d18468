//! Reads a user's identity from the claims of the ID token and of the UserInfo endpoint.

use std::collections::BTreeSet;

use peerage_access_proto::{Access, Identity, ProviderGroups, Realm};
use serde_json::Value;

use super::group_hints::find_mismatch;
use crate::realms::error::{RealmError, RealmErrorKind};
use crate::realms::provider::{excerpt, option};

/// Maximum length of a subject (OpenID Connect Core 1.0, section 2).
const SUBJECT_BYTES_MAX: usize = 255;

pub(super) const CLAIM_REMEDY: &str =
    "have the provider send it, add its scope to the realm's scopes, or choose another claim";

/// The claims about one user.
pub(crate) struct Claims<'r> {
    pub(super) realm: &'r Realm,
    pub(super) id_token: Value,
    /// Null if the endpoint was not asked.
    pub(super) user_info: Value,
    pub(super) user_info_error: Option<RealmError>,
}

impl Claims<'_> {
    fn get(&self, name: &str) -> Option<&Value> {
        find(&self.id_token, name).or_else(|| find(&self.user_info, name))
    }

    /// Returns a text. An e-mail address does not count if the provider says that it is unverified.
    fn text(&self, name: &str) -> Option<&str> {
        let is_unverified = name == "email" && self.is_email_unverified();
        let text = self.get(name)?.as_str()?;
        if text.is_empty() || is_unverified {
            return None;
        }
        Some(text)
    }

    fn is_email_unverified(&self) -> bool {
        // The token's flag cannot vouch for an address that only the UserInfo endpoint has sent.
        if self.id_token["email"].is_null() && is_false(&self.user_info["email_verified"]) {
            return true;
        }
        self.get("email_verified").is_some_and(is_false)
    }

    /// Describes the lack of the claim after which a new user is named.
    pub(crate) fn missing_name(&self) -> Option<RealmError> {
        let name = option(&self.realm.options.username_claim);
        if self.text(name).is_some() {
            return None;
        }
        if name == "email" && self.get(name).is_some() && self.is_email_unverified() {
            return Some(RealmErrorKind::Claim.error(
                "the provider marks the e-mail address as unverified",
                "choose another username_claim or, if users cannot enter an address of their \
                 choice, have the provider send email_verified as true: authentik sends false \
                 unless you replace its scope mapping for email",
            ));
        }
        if self.get(name).is_some() {
            return Some(
                RealmErrorKind::Claim
                    .error(format!("the claim {name} is empty or not a text"), CLAIM_REMEDY),
            );
        }
        match &self.user_info_error {
            Some(error) => Some(error.clone()),
            None => Some(self.missing(name)),
        }
    }

    /// Describes the lack of the groups claim, if the realm has rules. Some providers omit the
    /// claim when it is empty.
    pub(crate) fn missing_groups(&self) -> Option<RealmError> {
        let name = option(&self.realm.options.groups_claim);
        if self.get(name).is_some() || self.realm.rules.is_empty() {
            return None;
        }
        Some(self.missing(name))
    }

    /// Describes a rule that probably names one of the user's groups in another spelling.
    pub(crate) fn mismatched_groups(&self, access: &Access) -> Option<RealmError> {
        let rules = self.realm.provider_groups();
        // The groups of the rules that some user is already in.
        let mut proven = BTreeSet::new();
        for (_, link) in access.realms().users(&self.realm.name) {
            proven.extend(link.groups.sure.iter().filter_map(|group| rules.get(group.as_str())));
        }
        find_mismatch(&rules, &proven, &self.sent_groups(option(&self.realm.options.groups_claim)))
    }

    fn missing(&self, name: &str) -> RealmError {
        let objects = [&self.id_token, &self.user_info].into_iter().filter_map(Value::as_object);
        let names: BTreeSet<_> =
            objects.flat_map(|object| object.keys()).map(String::as_str).collect();
        let sent = excerpt(&names.into_iter().collect::<Vec<_>>().join(", "));
        RealmErrorKind::Claim
            .error(format!("the claim {name} is missing; the provider sent {sent}"), CLAIM_REMEDY)
    }

    pub(crate) fn to_identity(&self) -> Result<Identity, RealmError> {
        let options = &self.realm.options;
        let subject = match self.id_token["sub"].as_str() {
            Some(subject) if (1..=SUBJECT_BYTES_MAX).contains(&subject.len()) => subject,
            _ => return Err(self.missing("sub")),
        };

        let claim = option(&options.groups_claim);
        // Entra ID replaces more than 200 groups with a reference to its own API.
        if self.missing_groups().is_some() && !self.id_token["_claim_names"][claim].is_null() {
            return Err(RealmErrorKind::Claim.error(
                "the provider left out the groups, because the user is in too many",
                "have it send only the groups that are assigned to this application",
            ));
        }

        Ok(Identity {
            subject: subject.to_owned(),
            login: self.text(option(&options.username_claim)).unwrap_or_default().to_owned(),
            mail: self.text("email").map(str::to_owned),
            groups: self.groups(claim),
            may_be_stale: false,
        })
    }

    /// Returns all the groups in `claim`.
    fn sent_groups(&self, claim: &str) -> Vec<&str> {
        match self.get(claim) {
            // Zitadel's roles are the keys of an object.
            Some(Value::Object(roles)) => roles
                .iter()
                .filter(|(_, role)| role.is_object() || role.as_bool() == Some(true))
                .map(|(name, _)| name.as_str())
                .collect(),
            Some(list) => strings(list),
            None => Vec::new(),
        }
    }

    /// Returns the user's groups according to `claim`, as far as the realm's rules name them.
    fn groups(&self, claim: &str) -> ProviderGroups {
        let sent = self.sent_groups(claim);
        let is_claim_missing = self.get(claim).is_none();
        let mut groups = ProviderGroups::default();
        for name in self.realm.provider_groups() {
            let is_member = sent.contains(&name);
            if is_member {
                groups.sure.insert(name.to_owned());
            }
            // A missing claim may be an empty one, or a mistake in the configuration.
            if is_member || is_claim_missing {
                groups.maybe.insert(name.to_owned());
            }
        }
        groups
    }
}

/// Some providers send a boolean claim as a string.
fn is_false(flag: &Value) -> bool {
    flag == false || flag == "false"
}

/// Returns the claim at a path with dots. A name may have dots too, as a URL or a host name does.
fn find<'v>(claims: &'v Value, path: &str) -> Option<&'v Value> {
    if let Some(value) = claims.get(path)
        && !value.is_null()
    {
        return Some(value);
    }
    for (dot, _) in path.match_indices('.') {
        if let Some(parent) = claims.get(&path[..dot])
            && let Some(value) = find(parent, &path[dot + 1..])
        {
            return Some(value);
        }
    }
    None
}

/// Reads a list of strings. A list with a single item may be written as just that string.
pub(super) fn strings(value: &Value) -> Vec<&str> {
    match value {
        Value::Array(items) => items.iter().filter_map(Value::as_str).collect(),
        Value::String(text) => vec![text.as_str()],
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests;
