//! Paths and decoding of the records of users, groups, roles, grants and tokens.
//!
//! Concurrent writes resolve to the more restrictive reading. A flag or list element therefore has
//! two readings: it is *sure* if all concurrent writes set it, and *maybe* if any did. Granting a
//! right requires sure; denying one requires only maybe.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use peerage_crdt::{Actor, Document, Edit, Field, Path, Replica};
use peerage_types::id::{GrantId, GroupId, NodeId, RoleId, TokenId, UserId};
use peerage_types::time::Hlc;
use serde_json::{Value, json};

/// Path prefix of all RBAC records.
pub(super) const ROOT: &str = "@access/";

/// Path of the record of revoked sessions.
const ENDED: &str = "@access/ended";

/// The JSON key under which a stored [`AuditStamp`] names the node on which the request was made.
pub(super) const MADE_ON: &str = "by";

/// Fields that users, groups, roles, pools and tokens have in common.
pub(super) const NAME: &str = "name";
pub(super) const COMMENT: &str = "comment";

/// The write-once field that marks a record as removed.
pub(super) const REMOVED: &str = "removed";

/// The entity that an RBAC record describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// A user.
    User(UserId),
    /// A group of users.
    Group(GroupId),
    /// A custom role.
    Role(RoleId),
    /// A grant.
    Grant(GrantId),
    /// An API token.
    Token(TokenId),
    /// The list of revoked sessions.
    Ended,
}

impl Subject {
    /// Returns the path of the record.
    pub fn path(self) -> Path {
        let text = match self {
            Self::User(id) => format!("{ROOT}user/{id}"),
            Self::Group(id) => format!("{ROOT}group/{id}"),
            Self::Role(id) => format!("{ROOT}role/{id}"),
            Self::Grant(id) => format!("{ROOT}grant/{id}"),
            Self::Token(id) => format!("{ROOT}token/{id}"),
            Self::Ended => ENDED.to_owned(),
        };
        text.parse().expect("an id in hex is a well-formed part of a path")
    }

    /// Parses a record's path. Only the canonical spelling of the ID is accepted.
    pub fn at(path: &Path) -> Option<Self> {
        let (kind, id) = match path.as_str().strip_prefix(ROOT)? {
            "ended" => return Some(Self::Ended),
            rest => rest.split_once('/')?,
        };
        let subject = match kind {
            "user" => Self::User(id.parse().ok()?),
            "group" => Self::Group(id.parse().ok()?),
            "role" => Self::Role(id.parse().ok()?),
            "grant" => Self::Grant(id.parse().ok()?),
            "token" => Self::Token(id.parse().ok()?),
            _ => return None,
        };
        (subject.path() == *path).then_some(subject)
    }
}

/// The fields of an RBAC record, including conflicting values.
#[derive(Debug, Clone, Default)]
pub(super) struct Record {
    fields: BTreeMap<String, ConcurrentValues>,
}

/// The concurrent values of one field.
#[derive(Debug, Clone)]
struct ConcurrentValues {
    /// The values, winner first. `None` is a deletion.
    values: Vec<Option<Value>>,
    /// When the winning value was written.
    at: Hlc,
}

impl Record {
    /// Reads a document. Returns `None` if it has no fields.
    pub(super) fn from_document(document: &Document) -> Option<Self> {
        let mut fields = BTreeMap::new();
        for (field, value, change) in document.fields() {
            let entry = ConcurrentValues { values: vec![Some(value.clone())], at: change.at };
            fields.insert(field.to_string(), entry);
        }
        for conflict in document.conflicts() {
            let sides = std::iter::once(&conflict.winner).chain(&conflict.losers);
            let values = sides.map(|side| side.value.clone()).collect();
            let at = conflict.winner.change.at;
            fields.insert(conflict.field.to_string(), ConcurrentValues { values, at });
        }
        // A write-once field has no conflicts, and its first value would hide the later ones.
        if let Some(entry) = fields.get_mut(REMOVED) {
            entry.values =
                document.siblings(REMOVED).map(|change| change.set.get(REMOVED).cloned()).collect();
        }
        (!fields.is_empty()).then_some(Self { fields })
    }

    pub(super) fn load(replica: &Replica, path: &Path) -> Option<Self> {
        Self::from_document(replica.document(path)?)
    }

    /// Returns the record as it would be after `edit` is written at time `at`.
    pub(super) fn with_edit(mut self, edit: &Edit, at: Hlc) -> Self {
        for (field, value) in &edit.set {
            let entry = ConcurrentValues { values: vec![Some(value.clone())], at };
            self.fields.insert(field.to_string(), entry);
        }
        for field in &edit.unset {
            self.fields.remove(field.as_str());
        }
        self
    }

    /// Returns the winning value.
    pub(super) fn value(&self, field: &str) -> Option<&Value> {
        self.fields.get(field)?.values.first()?.as_ref()
    }

    /// Returns when the winning value was written.
    pub(super) fn written_at(&self, field: &str) -> Hlc {
        self.fields.get(field).map_or(Hlc::ZERO, |entry| entry.at)
    }

    /// Returns the winning value as a string.
    pub(super) fn text(&self, field: &str) -> Option<String> {
        self.value(field)?.as_str().map(str::to_owned)
    }

    /// Returns the string, if all concurrent writes agree on it.
    pub(super) fn agreed_text(&self, field: &str) -> Option<String> {
        self.agreed_value(field)?.as_str().map(str::to_owned)
    }

    /// Returns the value, if all concurrent writes agree on it.
    pub(super) fn agreed_value(&self, field: &str) -> Option<&Value> {
        let values = &self.fields.get(field)?.values;
        let value = values.first()?.as_ref()?;
        values.iter().all(|other| other.as_ref() == Some(value)).then_some(value)
    }

    /// Returns the fields that start with `prefix`, each with all its concurrent strings. A
    /// deletion appears as an empty string.
    pub(super) fn concurrent_strings_by_field(
        &self,
        prefix: &'static str,
    ) -> impl Iterator<Item = (String, BTreeSet<String>)> {
        let fields = self.fields.iter().filter(move |(field, _)| field.starts_with(prefix));
        fields.map(|(field, entry)| {
            let strings = entry.values.iter().filter_map(|value| match value {
                Some(value) => value.as_str().map(str::to_owned),
                None => Some(String::new()),
            });
            (field.clone(), strings.collect())
        })
    }

    /// Returns all concurrent strings, sorted and joined with `+`.
    pub(super) fn joined_text(&self, field: &str) -> String {
        let mut texts: Vec<&str> =
            self.concurrent_values(field).filter_map(Value::as_str).collect();
        texts.sort_unstable();
        texts.join("+")
    }

    /// Returns the earliest of the concurrent times.
    pub(super) fn earliest_time(&self, field: &str) -> Option<u64> {
        self.concurrent_values(field).filter_map(Value::as_u64).min()
    }

    /// Returns the latest of the concurrent times.
    pub(super) fn latest_time(&self, field: &str) -> Option<u64> {
        self.concurrent_values(field).filter_map(Value::as_u64).max()
    }

    /// Returns the concurrent values, without deletions.
    pub(super) fn concurrent_values(&self, field: &str) -> impl Iterator<Item = &Value> {
        self.values_and_deletions(field).flatten()
    }

    /// Returns the concurrent values. `None` is a deletion.
    pub(super) fn values_and_deletions(&self, field: &str) -> impl Iterator<Item = Option<&Value>> {
        self.fields.get(field).into_iter().flat_map(|entry| &entry.values).map(Option::as_ref)
    }

    /// Whether any concurrent write sets the field.
    pub(super) fn is_set_by_any(&self, field: &str) -> bool {
        self.concurrent_values(field).next().is_some()
    }

    /// Returns the elements of the list stored in fields that start with `prefix`, each with
    /// whether all concurrent writes include it.
    pub(super) fn list_elements(&self, prefix: &str) -> impl Iterator<Item = (&str, bool)> {
        self.fields.iter().filter_map(move |(field, entry)| {
            let element = field.strip_prefix(prefix)?;
            let maybe = entry.values.iter().any(Option::is_some);
            let sure = entry.values.iter().all(Option::is_some);
            maybe.then_some((element, sure))
        })
    }

    /// Returns the fields among `names` that are set in the record.
    pub(super) fn existing_fields(&self, names: &[&str]) -> impl Iterator<Item = Field> {
        names.iter().filter(|name| self.is_set_by_any(name)).map(|name| parse_field(name))
    }
}

/// Parses a known-valid field name.
pub(super) fn parse_field(name: &str) -> Field {
    name.parse().expect("the field names of records are well-formed")
}

/// Returns the edit that sets one field.
pub(super) fn set_field_edit(name: &str, value: Value) -> Edit {
    Edit { set: [(parse_field(name), value)].into(), ..Edit::default() }
}

/// Who created or revoked a record, on which node and when.
#[derive(Debug, Clone)]
pub struct AuditStamp {
    /// The node on which the request was made.
    pub by: NodeId,
    /// The requester.
    pub actor: Actor,
    /// The time, in milliseconds since the Unix epoch.
    pub at_ms: u64,
}

impl AuditStamp {
    /// Adds this stamp to the edit that creates a record.
    pub fn stamp_creation(&self, mut edit: Edit) -> Edit {
        edit.set.insert(parse_field("added"), self.to_json());
        edit
    }

    pub(super) fn to_json(&self) -> Value {
        json!({MADE_ON: self.by, "who": self.actor.who, "at_ms": self.at_ms})
    }
}

/// Stores a decoded record in a view, or removes it if the record is gone.
pub(crate) fn insert_or_remove<I: Ord, T>(map: &mut BTreeMap<I, Arc<T>>, id: I, entry: Option<T>) {
    match entry {
        Some(entry) => map.insert(id, Arc::new(entry)),
        None => map.remove(&id),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_record_has_one_path() {
        for subject in [
            Subject::User(UserId([0xab; 16])),
            Subject::Group(GroupId([1; 16])),
            Subject::Role(RoleId([2; 16])),
            Subject::Grant(GrantId([3; 16])),
            Subject::Token(TokenId([4; 16])),
            Subject::Ended,
        ] {
            assert_eq!(Subject::at(&subject.path()), Some(subject));
        }
        let upper = format!("@access/user/{}", "AB".repeat(16)).parse().unwrap();
        assert_eq!(Subject::at(&upper), None);
        assert_eq!(Subject::at(&"@access/zebra/00".parse().unwrap()), None);
    }
}
