//! The options of a realm, and their defaults for each type.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// The protocol of a realm. For a directory, it also selects the default filters and attributes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum RealmType {
    /// OpenID Connect.
    #[default]
    Oidc,
    /// OpenLDAP, and other directories with the standard schema.
    Ldap,
    /// Active Directory, including Samba's.
    Ad,
    /// FreeIPA.
    Freeipa,
}

impl RealmType {
    /// All types.
    pub const ALL: [Self; 4] = [Self::Oidc, Self::Ldap, Self::Ad, Self::Freeipa];

    /// Returns the name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Oidc => "oidc",
            Self::Ldap => "ldap",
            Self::Ad => "ad",
            Self::Freeipa => "freeipa",
        }
    }

    /// Parses a name. `openid` is Proxmox VE's.
    pub fn named(name: &str) -> Option<Self> {
        let name = if name == "openid" { "oidc" } else { name };
        Self::ALL.into_iter().find(|kind| kind.as_str() == name)
    }

    /// Whether the realm is an LDAP directory.
    pub fn is_directory(self) -> bool {
        self != Self::Oidc
    }

    /// Returns the text options of this type, each with its default, which may be empty.
    pub fn defaults(self) -> Vec<(&'static str, &'static str)> {
        let [user_filter, user_attribute, id_attribute, group_filter] = match self {
            Self::Oidc => {
                return vec![
                    ("issuer", ""),
                    ("client_id", ""),
                    ("public_url", ""),
                    ("scopes", "email,profile"),
                    ("username_claim", "preferred_username"),
                    ("groups_claim", "groups"),
                    ("session_lifetime", "8h"),
                    ("token_lifetime", "7d"),
                    ("comment", ""),
                ];
            }
            Self::Ldap => [
                "(|(objectClass=person)(objectClass=posixAccount))",
                "uid",
                "entryUUID",
                "(|(objectClass=groupOfNames)(objectClass=groupOfUniqueNames)\
                 (objectClass=posixGroup))",
            ],
            Self::Ad => [
                "(&(objectCategory=person)(objectClass=user))",
                "sAMAccountName",
                "objectGUID",
                "(objectClass=group)",
            ],
            // Staged and preserved users have no group, and the compat tree repeats all others.
            Self::Freeipa => [
                "(&(objectClass=person)(objectClass=ipaObject)(memberOf=*))",
                "uid",
                "ipaUniqueID",
                "(objectClass=ipaUserGroup)",
            ],
        };
        vec![
            ("server", ""),
            ("fallback_server", ""),
            ("base_dn", ""),
            ("bind_dn", ""),
            ("user_filter", user_filter),
            ("user_attribute", user_attribute),
            ("id_attribute", id_attribute),
            ("group_dn", ""),
            ("group_filter", group_filter),
            ("sync_interval", "5m"),
            ("comment", ""),
        ]
    }

    /// Returns the options that must be set.
    pub fn required(self) -> &'static [&'static str] {
        if self.is_directory() { &["server", "base_dn"] } else { &["issuer", "client_id"] }
    }
}

/// The options of a realm. In a request, an omitted one is unchanged, and an empty one returns to
/// its default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RealmOptions {
    /// Whether the realm's users have access. The default is true.
    pub enabled: Option<bool>,
    /// Whether a user is created at the first sign-in. The default is false.
    pub autocreate: Option<bool>,
    /// An administrator's comment.
    pub comment: Option<String>,
    /// OpenID Connect: the issuer's URL, exactly as the provider spells it.
    pub issuer: Option<String>,
    /// OpenID Connect: the client ID.
    pub client_id: Option<String>,
    /// OpenID Connect: the one address of the web UI to which the provider returns all users.
    pub public_url: Option<String>,
    /// OpenID Connect: the scopes besides `openid`, separated by commas or spaces.
    pub scopes: Option<String>,
    /// OpenID Connect: the claim after which a new user is named.
    pub username_claim: Option<String>,
    /// OpenID Connect: the claim with the user's groups. Dots select a nested one.
    pub groups_claim: Option<String>,
    /// OpenID Connect: how long a session lasts, at most one day.
    pub session_lifetime: Option<String>,
    /// OpenID Connect: how long a user's API tokens work after the last sign-in.
    pub token_lifetime: Option<String>,
    /// LDAP: `ldaps://HOST`, or `ldap://HOST` for StartTLS, with an optional port.
    pub server: Option<String>,
    /// LDAP: the server that is used if the first one fails.
    pub fallback_server: Option<String>,
    /// LDAP: the entry below which users are searched.
    pub base_dn: Option<String>,
    /// LDAP: the search account. Without one, searches are anonymous.
    pub bind_dn: Option<String>,
    /// LDAP: the filter for the users who may sign in.
    pub user_filter: Option<String>,
    /// LDAP: the attribute with the name that a user enters.
    pub user_attribute: Option<String>,
    /// LDAP: the attribute that identifies a user for good.
    pub id_attribute: Option<String>,
    /// LDAP: the entry below which groups are searched. The default is `base_dn`.
    pub group_dn: Option<String>,
    /// LDAP: the filter for the groups that a rule may name.
    pub group_filter: Option<String>,
    /// LDAP: how often users and groups are compared with the directory.
    pub sync_interval: Option<String>,
}

impl RealmOptions {
    /// Returns the options that are set, by name.
    pub fn to_map(&self) -> Map<String, Value> {
        let Value::Object(mut map) = json!(self) else { return Map::new() };
        map.retain(|_, value| !value.is_null());
        map
    }

    /// Returns these options with those of a request applied.
    #[must_use]
    pub fn with_changes(&self, changes: &Self) -> Self {
        let mut map = self.to_map();
        for (name, value) in changes.to_map() {
            match value.as_str().map(str::trim) {
                Some("") => map.remove(&name),
                Some(text) => map.insert(name, text.into()),
                None => map.insert(name, value),
            };
        }
        serde_json::from_value(map.into()).expect("the fields are those of this type")
    }

    /// Returns these options with the defaults of a type filled in.
    #[must_use]
    pub fn with_defaults(&self, kind: RealmType) -> Self {
        let object: Value = kind.defaults().into_iter().collect();
        let defaults: Self =
            serde_json::from_value(object).expect("the defaults name fields of this type");
        Self { enabled: Some(true), autocreate: Some(false), ..Self::default() }
            .with_changes(&defaults)
            .with_changes(self)
    }

    /// Returns the addresses to which the realm's secret is sent.
    pub fn destinations(&self) -> Vec<String> {
        [&self.issuer, &self.server, &self.fallback_server].into_iter().flatten().cloned().collect()
    }
}

pub(super) fn parse_duration(text: Option<&String>) -> Option<Duration> {
    humantime::parse_duration(text?).ok()
}
