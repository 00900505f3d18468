//! The records of users, groups, roles, grants and tokens: where each lies, and how it is read.
//!
//! Where two sides of a partition wrote different things, the reading that allows less counts. So a
//! flag or an element of a list has two readings: it *surely* holds where all writers said it, and
//! *maybe* where one did. What gives a right has to hold surely; what takes one away, maybe.

use std::collections::{BTreeMap, BTreeSet};

use peerage_crdt::{Actor, Document, Edit, Field, Path};
use peerage_types::id::{GrantId, GroupId, NodeId, RoleId, TokenId, UserId};
use peerage_types::time::Hlc;
use serde_json::{Value, json};

/// What the paths of all records begin with.
pub(super) const ROOT: &str = "@access/";

/// The record of the sessions that were ended before their time.
const ENDED: &str = "@access/ended";

/// What names the node on which something was asked, in the value that a [`Touch`] makes.
pub(super) const MADE_ON: &str = "by";

/// What a record is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// A user.
    User(UserId),
    /// A group of users.
    Group(GroupId),
    /// A role that the Data Center has made for itself.
    Role(RoleId),
    /// A grant.
    Grant(GrantId),
    /// An API token.
    Token(TokenId),
    /// The sessions that were ended before their time.
    Ended,
}

impl Subject {
    /// The path of the record.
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

    /// What the record at a path is about. An id can be written in several ways, and only one of
    /// them counts.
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

/// What a record says, as far as it counts.
#[derive(Debug, Clone, Default)]
pub(super) struct Record {
    fields: BTreeMap<String, Said>,
}

/// What a field says.
#[derive(Debug, Clone)]
struct Said {
    /// The values of those that wrote it without knowledge of each other, the one that shows first;
    /// `None` of one that took the field away.
    values: Vec<Option<Value>>,
    /// When the value that shows was written.
    at: Hlc,
}

impl Record {
    /// Reads a document; `None` where it says nothing.
    pub(super) fn of(document: &Document) -> Option<Self> {
        let mut fields = BTreeMap::new();
        for (field, value, change) in document.fields() {
            let said = Said { values: vec![Some(value.clone())], at: change.at };
            fields.insert(field.to_string(), said);
        }
        for conflict in document.conflicts() {
            let sides = std::iter::once(&conflict.winner).chain(&conflict.losers);
            let values = sides.map(|side| side.value.clone()).collect();
            let at = conflict.winner.change.at;
            fields.insert(conflict.field.to_string(), Said { values, at });
        }
        (!fields.is_empty()).then_some(Self { fields })
    }

    /// What the record will say after an edit that was written at this time.
    pub(super) fn edited(mut self, edit: &Edit, at: Hlc) -> Self {
        for (field, value) in &edit.set {
            let said = Said { values: vec![Some(value.clone())], at };
            self.fields.insert(field.to_string(), said);
        }
        edit.unset.iter().for_each(|field| drop(self.fields.remove(field.as_str())));
        self
    }

    /// The value that shows.
    pub(super) fn value(&self, field: &str) -> Option<&Value> {
        self.fields.get(field)?.values.first()?.as_ref()
    }

    /// When the value that shows was written.
    pub(super) fn since(&self, field: &str) -> Hlc {
        self.fields.get(field).map_or(Hlc::ZERO, |said| said.at)
    }

    /// The text that shows.
    pub(super) fn text(&self, field: &str) -> Option<String> {
        self.value(field)?.as_str().map(str::to_owned)
    }

    /// The text, where all that wrote it without knowledge of each other wrote the same.
    pub(super) fn agreed(&self, field: &str) -> Option<String> {
        self.agreed_value(field)?.as_str().map(str::to_owned)
    }

    /// The value, where all that wrote it without knowledge of each other wrote the same.
    pub(super) fn agreed_value(&self, field: &str) -> Option<&Value> {
        let values = &self.fields.get(field)?.values;
        let value = values.first()?.as_ref()?;
        values.iter().all(|other| other.as_ref() == Some(value)).then_some(value)
    }

    /// The fields that begin with `prefix`, each with the texts that anyone gave it. An empty text stands
    /// for whoever took the field away.
    pub(super) fn claims(
        &self,
        prefix: &'static str,
    ) -> impl Iterator<Item = (String, BTreeSet<String>)> {
        let fields = self.fields.iter().filter(move |(field, _)| field.starts_with(prefix));
        fields.map(|(field, said)| {
            let text = |value: &Option<Value>| match value {
                Some(value) => value.as_str().map(str::to_owned),
                None => Some(String::new()),
            };
            (field.clone(), said.values.iter().filter_map(text).collect())
        })
    }

    /// All texts that were written without knowledge of each other, as one text.
    pub(super) fn joined(&self, field: &str) -> String {
        let values = self.fields.get(field).map_or(&[][..], |said| &said.values);
        let mut texts: Vec<&str> = values.iter().flatten().filter_map(Value::as_str).collect();
        texts.sort_unstable();
        texts.join("+")
    }

    /// The earliest of the times that anyone gave.
    pub(super) fn earliest(&self, field: &str) -> Option<u64> {
        let values = &self.fields.get(field)?.values;
        values.iter().flatten().filter_map(Value::as_u64).min()
    }

    /// The numbers of this name in all values that were written without knowledge of each other; `None` in the
    /// place of one that cannot be read.
    pub(super) fn numbers(&self, field: &str, name: &str) -> impl Iterator<Item = Option<u64>> {
        let values = self.fields.get(field).into_iter().flat_map(|said| &said.values).flatten();
        values.map(move |value| value.get(name).and_then(Value::as_u64))
    }

    /// The latest of the times that anyone gave.
    pub(super) fn latest(&self, field: &str) -> Option<u64> {
        let values = &self.fields.get(field)?.values;
        values.iter().flatten().filter_map(Value::as_u64).max()
    }

    /// Whether anyone has set the field.
    pub(super) fn maybe(&self, field: &str) -> bool {
        self.fields.get(field).is_some_and(|said| said.values.iter().any(Option::is_some))
    }

    /// The elements of the list whose fields begin with `prefix`, each with whether it surely is in
    /// the list.
    pub(super) fn elements(&self, prefix: &str) -> impl Iterator<Item = (&str, bool)> {
        self.fields.iter().filter_map(move |(field, said)| {
            let element = field.strip_prefix(prefix)?;
            let maybe = said.values.iter().any(Option::is_some);
            maybe.then(|| (element, said.values.iter().all(Option::is_some)))
        })
    }

    /// The fields among these that the record has.
    pub(super) fn those_of(&self, names: &[&str]) -> impl Iterator<Item = Field> {
        names.iter().filter(|name| self.maybe(name)).map(|name| field(name))
    }
}

/// The name of a field of a record.
pub(super) fn field(name: &str) -> Field {
    name.parse().expect("the field names of records are well-formed")
}

/// Who did something to a record, where and when: the value that tells how it began or ended.
#[derive(Debug, Clone)]
pub struct Touch {
    /// The node on which it was asked.
    pub by: NodeId,
    /// Who asked.
    pub actor: Actor,
    /// When, in milliseconds since 1970.
    pub at_ms: u64,
}

impl Touch {
    /// Adds to the first edit of a record who added its subject.
    pub fn adding(&self, mut edit: Edit) -> Edit {
        edit.set.insert(field("added"), self.value());
        edit
    }

    pub(super) fn value(&self) -> Value {
        json!({MADE_ON: self.by, "who": self.actor.who, "at_ms": self.at_ms})
    }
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
