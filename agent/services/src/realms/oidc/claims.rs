//! Reads a user's identity from the claims of the ID token and of the UserInfo endpoint.

use peerage_api::doctor::Finding;
use peerage_model::access::{Identity, ProviderGroups, Realm};
use serde_json::Value;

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
    pub(super) user_info_error: Option<Finding>,
}

impl Claims<'_> {
    fn get(&self, name: &str) -> Option<&Value> {
        find(&self.id_token, name).or_else(|| find(&self.user_info, name))
    }

    /// Returns a text. An e-mail address does not count if the provider says that it is unverified.
    fn text(&self, name: &str) -> Option<&str> {
        let is_unverified = name == "email"
            && self.get("email_verified").is_some_and(|it| it == false || it == "false");
        self.get(name)?.as_str().filter(|it| !it.is_empty() && !is_unverified)
    }

    /// Describes the lack of the claim after which a new user is named.
    pub(crate) fn missing_name(&self) -> Option<Finding> {
        let name = option(&self.realm.options.username_claim);
        self.text(name).is_none().then(|| match self.get(name) {
            Some(_) => Finding::failed(
                "claim",
                format!("the claim {name} is empty, unverified or not a text"),
                CLAIM_REMEDY,
            ),
            None => self.user_info_error.clone().unwrap_or_else(|| self.missing(name)),
        })
    }

    /// Describes the lack of the groups claim, if the realm has rules. Some providers omit an empty one.
    pub(crate) fn missing_groups(&self) -> Option<Finding> {
        let name = option(&self.realm.options.groups_claim);
        (self.get(name).is_none() && !self.realm.rules.is_empty()).then(|| self.missing(name))
    }

    fn missing(&self, name: &str) -> Finding {
        let objects = [&self.id_token, &self.user_info].into_iter().filter_map(Value::as_object);
        let names = std::collections::BTreeSet::from_iter(
            objects.flat_map(|it| it.keys()).map(String::as_str),
        );
        let sent = excerpt(&Vec::from_iter(names).join(", "));
        Finding::failed(
            "claim",
            format!("the claim {name} is missing; the provider sent {sent}"),
            CLAIM_REMEDY,
        )
    }

    pub(crate) fn to_identity(&self) -> Result<Identity, Finding> {
        let options = &self.realm.options;
        let subject = self.id_token["sub"].as_str();
        let subject = subject
            .filter(|it| (1..=SUBJECT_BYTES_MAX).contains(&it.len()))
            .ok_or_else(|| self.missing("sub"))?;
        let claim = option(&options.groups_claim);
        // Entra ID replaces more than 200 groups with a reference to its own API.
        if self.missing_groups().is_some() && !self.id_token["_claim_names"][claim].is_null() {
            return Err(Finding::failed(
                "claim",
                "the provider left out the groups, because the user is in too many",
                "have it send only the groups that are assigned to this application",
            ));
        }
        let sent = match self.get(claim) {
            // Zitadel's roles are the keys of an object.
            Some(Value::Object(roles)) => roles
                .iter()
                .filter(|it| it.1.is_object() || it.1 == true)
                .map(|it| it.0.as_str())
                .collect(),
            groups => groups.map(strings).unwrap_or_default(),
        };
        let select = |all: bool| {
            self.realm
                .provider_groups()
                .into_iter()
                .filter(|it| all || sent.contains(it))
                .map(str::to_owned)
                .collect()
        };
        Ok(Identity {
            subject: subject.to_owned(),
            login: self.text(option(&options.username_claim)).unwrap_or_default().to_owned(),
            mail: self.text("email").map(str::to_owned),
            // A missing claim may be an empty one, or a mistake in the configuration.
            groups: ProviderGroups {
                sure: select(false),
                maybe: select(self.get(claim).is_none()),
            },
            may_be_stale: false,
        })
    }
}

/// Returns the claim at a path with dots. A name may have dots too, as a URL or a host name does.
fn find<'v>(claims: &'v Value, path: &str) -> Option<&'v Value> {
    let nested = || {
        path.match_indices('.').find_map(|(at, _)| find(claims.get(&path[..at])?, &path[at + 1..]))
    };
    claims.get(path).filter(|it| !it.is_null()).or_else(nested)
}

/// Reads a list of strings. One with a single item may be just that string.
pub(super) fn strings(value: &Value) -> Vec<&str> {
    value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice)
        .iter()
        .filter_map(Value::as_str)
        .collect()
}
