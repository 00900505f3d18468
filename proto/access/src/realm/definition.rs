//! The record that defines a realm.

use std::collections::BTreeSet;
use std::time::Duration;

use data_encoding::HEXLOWER;
use peerage_crdt::{Edit, Field, Path};
use peerage_settings::system_record;
use peerage_types::hash::sha256;
use peerage_types::id::GroupId;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::options::{RealmOptions, RealmType, parse_duration};
use crate::record::Record;

/// The path prefix of the realms' records. The name follows.
pub const REALM_RECORDS: &str = "@access/realm/";

/// Maximum number of realms.
pub const REALMS_MAX: usize = 16;

/// Maximum number of mapping rules in a realm.
pub const RULES_MAX: usize = 256;

/// One field holds the whole definition, so that concurrent edits cannot merge into one that nobody
/// wrote.
const DEFINITION: &str = "definition";
const SECRET: &str = "secret";

/// The length to which [`digest`] cuts a SHA-256 hash.
const DIGEST_BYTES: usize = 16;

/// Puts the members of a provider's group into one of the cluster's.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MappingRule {
    /// The provider's group.
    pub from: String,
    /// The cluster's group.
    pub to: GroupId,
}

/// The plaintext of a realm's secret. It names its destinations, so that no edit or merge of the
/// definition can send it elsewhere.
#[derive(Serialize, Deserialize)]
pub struct BoundSecret {
    /// The client secret, or the password of the search account.
    pub value: String,
    /// The addresses for which it was entered.
    pub destinations: Vec<String>,
}

/// A realm.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Realm {
    /// The name, in lowercase.
    pub name: String,
    /// The type.
    pub kind: RealmType,
    /// The options. Those of a stored realm include the defaults.
    pub options: RealmOptions,
    /// The group mapping.
    pub rules: BTreeSet<MappingRule>,
    /// The encrypted [`BoundSecret`].
    pub secret: Option<Value>,
    /// Whether two definitions were written concurrently. The realm is then disabled.
    pub is_contested: bool,
}

#[derive(Deserialize)]
struct Definition {
    r#type: RealmType,
    options: RealmOptions,
    rules: BTreeSet<MappingRule>,
}

impl Realm {
    /// Reads a record. An unknown option makes it unreadable, because it may be a restriction.
    pub(super) fn from_record(name: &str, record: &Record) -> Option<Self> {
        // The winning write must be a definition. It is then the first of the concurrent values.
        let winner = record.value(DEFINITION)?;
        let Definition { r#type: kind, mut options, mut rules } =
            Definition::deserialize(winner).ok()?;
        options.validate(kind).ok()?;

        let is_contested = record.agreed_value(DEFINITION).is_none();
        // Whoever resolves a conflict starts from what both sides allowed.
        if is_contested {
            options.enabled = Some(false);
        }
        for value in record.concurrent_values(DEFINITION).skip(1) {
            let Ok(other) = Definition::deserialize(value) else { continue };
            // `None < Some(false) < Some(true)`, so it stays on only if both sides set it.
            options.autocreate = options.autocreate.min(other.options.autocreate);
            rules = &rules & &other.rules;
        }

        let options = options.with_defaults(kind);
        let secret = record.value(SECRET).cloned();
        Some(Self { name: name.to_owned(), kind, options, rules, secret, is_contested })
    }

    /// Returns the path of the record.
    pub fn path(&self) -> Path {
        system_record::path(&format!("{REALM_RECORDS}{}", self.name))
    }

    /// Returns the field of the secret.
    pub fn secret_field() -> Field {
        system_record::field(SECRET)
    }

    /// Returns the edit that stores the realm in place of `before`.
    pub fn edit(&self, before: Option<&Self>) -> (Path, Edit) {
        let (path, mut edit) = system_record::set(self.path(), DEFINITION, &self.definition());
        let old_secret = before.and_then(|realm| realm.secret.as_ref());
        if self.secret.as_ref() != old_secret {
            if let Some(secret) = &self.secret {
                edit.set.insert(Self::secret_field(), secret.clone());
            } else {
                edit.unset.insert(Self::secret_field());
            }
        }
        (path, edit)
    }

    fn definition(&self) -> Value {
        let options = self.options.with_defaults(self.kind).to_map();
        json!({"type": self.kind, "options": options, "rules": self.rules})
    }

    /// Returns a digest that changes with the definition and the secret.
    pub fn revision(&self) -> String {
        digest(&json!([self.definition(), self.secret]).to_string())
    }

    /// Returns a digest that changes with the issuer, the client ID and the secret.
    pub(super) fn client_revision(&self) -> String {
        digest(&json!([self.options.issuer, self.options.client_id, self.secret]).to_string())
    }

    /// Whether its users have access.
    pub fn is_in_use(&self) -> bool {
        self.options.enabled != Some(false)
    }

    /// Returns what gives a user's subject its meaning: the issuer, or the directory's ID
    /// attribute.
    pub fn authority(&self) -> String {
        match &self.options.issuer {
            Some(issuer) => issuer.clone(),
            None => self.options.id_attribute.as_deref().unwrap_or_default().to_ascii_lowercase(),
        }
    }

    /// Returns the provider's groups that the rules name.
    pub fn provider_groups(&self) -> BTreeSet<&str> {
        self.rules.iter().map(|rule| rule.from.as_str()).collect()
    }

    /// Whether the rules decide which of the realm's users are in this group.
    pub fn manages(&self, group: &GroupId) -> bool {
        self.rules.iter().any(|rule| rule.to == *group)
    }

    /// Returns how long a session lasts, if the realm limits that.
    pub fn session_lifetime(&self) -> Option<Duration> {
        parse_duration(self.options.session_lifetime.as_ref())
    }

    /// Returns how long API tokens work after a sign-in, if the realm limits that.
    pub fn token_lifetime(&self) -> Option<Duration> {
        parse_duration(self.options.token_lifetime.as_ref())
    }

    /// Returns the time between two syncs, if the realm is a directory.
    pub fn sync_interval(&self) -> Option<Duration> {
        parse_duration(self.options.sync_interval.as_ref())
    }
}

pub(super) fn digest(text: &str) -> String {
    HEXLOWER.encode(&sha256(&[text.as_bytes()])[..DIGEST_BYTES])
}
