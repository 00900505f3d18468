//! The settings schema: the sections, the fields of their documents, and the values that each field
//! accepts.
//!
//! A single table ([`SECTIONS`]) drives write validation, the forms of the web UI,
//! `peerage settings schema` and the reference in the guide. A document outside every section is
//! free-form and may hold anything.

mod check;
mod condition;
mod destinations;
pub mod dns_provider;
pub mod field_problem;
mod format;
pub mod former_nodes;
mod normalize;
mod pem;
mod presentation;
pub mod references;
mod schema;
mod sections;
mod spelling;
mod stored;
mod stored_only;
mod strict;
pub mod system_record;
mod usable;
mod violation;
pub mod zone;

pub use check::{Fields, TYPE, new_violations, section_violations};
pub use condition::Condition;
pub use format::Form;
pub use former_nodes::{documents_with_nodes, former_nodes};
pub use normalize::normalize_fields;
pub use presentation::{FieldGroup, Widget};
pub use references::{Reference, map_node_refs, nodes, references};
pub use schema::json_schema;
pub use sections::SECTIONS;
use serde_json::Value;
pub use stored::{
    applies_to_node, deserialize_document, display_value, effective_fields,
    effective_fields_for_node, last_valid_state, validate_by_custom_schema,
};
pub use strict::unusable_values;
pub use violation::{Violation, ViolationKind, describe_place};

pub use self::dns_provider::plugin_spelling::is_provider_variable;
pub use self::schema::custom::{
    SCHEMA, custom_violations, is_violation_list_complete, may_hold_schema, schema_violations,
    schemas_above,
};
pub use crate::field_problem::FieldProblem;

/// A help text in each language of the web UI.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Help {
    /// In English.
    pub english: &'static str,
    /// In Traditional Chinese.
    pub chinese: &'static str,
}

/// The schema of one kind of document, such as those under `storage/`.
#[derive(Debug)]
pub struct Section {
    /// The path prefix of its documents, such as `storage` or `acme/accounts`.
    pub name: &'static str,
    /// A description of the section.
    pub help: Help,
    /// The format of the last path segment. `None` for a singleton, whose path is the section name.
    pub id: Option<&'static Form>,
    /// The fields common to all its documents.
    pub fields: &'static [Rule],
    /// The allowed values of the `type` field. Empty if its documents are untyped.
    pub types: &'static [Type],
}

/// A document type within a section.
#[derive(Debug)]
pub struct Type {
    /// The value of the `type` field.
    pub name: &'static str,
    /// A description of the type.
    pub help: Help,
    /// The type's fields, in groups that several types can share.
    pub fields: &'static [&'static [Rule]],
}

/// The schema of one field.
#[derive(Debug, Clone, Copy)]
pub struct Rule {
    /// The name of the field.
    pub name: &'static str,
    /// The values that the field accepts.
    pub kind: Kind,
    /// Whether the field is mandatory.
    pub required: bool,
    /// Whether the field is immutable after the document is created.
    pub fixed: bool,
    /// Whether the field is a secret.
    pub secret: bool,
    /// The default value, in human-readable form.
    pub default: Option<&'static str>,
    /// A description of the field.
    pub help: Help,
}

/// The value type of a field.
#[derive(Debug, Clone, Copy)]
pub enum Kind {
    /// A string in this format.
    Text(&'static Form),
    /// One of these strings.
    Choice(&'static [&'static str]),
    /// `true` or `false`.
    Switch,
    /// An integer within these inclusive bounds.
    Whole(i64, i64),
    /// A list of values of the given kind, without duplicates.
    List(&'static Self),
    /// An object with these fields.
    Group(&'static [Rule]),
    /// A map from arbitrary keys to values of the given kind.
    Named(&'static Self),
    /// A reference to a document of the named section, by its last path segment. If types are
    /// listed, the document must have one of them.
    Document(&'static str, &'static [&'static str]),
    /// A node, given by name. It is stored by id, so that the reference survives a rename.
    Node,
}

impl Rule {
    /// Creates an optional field.
    const fn new(
        name: &'static str,
        kind: Kind,
        english: &'static str,
        chinese: &'static str,
    ) -> Self {
        let help = Help { english, chinese };
        Self { name, kind, required: false, fixed: false, secret: false, default: None, help }
    }

    const fn required(self) -> Self {
        Self { required: true, ..self }
    }

    const fn immutable(self) -> Self {
        Self { fixed: true, ..self }
    }

    const fn secret(self) -> Self {
        Self { secret: true, ..self }
    }

    const fn with_default(self, default: &'static str) -> Self {
        Self { default: Some(default), ..self }
    }
}

/// Returns whether `text` is a valid tag for a node or guest.
pub fn is_tag(text: &str) -> bool {
    format::TAG.fits(text)
}

/// Returns whether the schema declares `field` of the document at `path` a secret.
pub fn is_secret(path: &str, field: &str) -> bool {
    let rule = Section::of(path).and_then(|section| section.rule(field));
    rule.is_some_and(|rule| rule.secret)
}

impl Section {
    /// Returns the section that `path` belongs to, or `None` for a free-form document.
    pub fn of(path: &str) -> Option<&'static Self> {
        SECTIONS.iter().find(|section| {
            let rest = path.strip_prefix(section.name);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        })
    }

    /// Returns the document id in `path`: the part after the section name, if any.
    pub fn id_in<'p>(&self, path: &'p str) -> Option<&'p str> {
        path.strip_prefix(self.name)?.strip_prefix('/')
    }

    /// Returns whether this section's documents can refer to documents of `other`.
    pub fn can_reference(&self, other: &Self) -> bool {
        self.all_rules().any(|rule| references::can_reference_section(&rule.kind, other.name))
    }

    /// Returns the schema of the field with this name, from any of the section's types. Types can
    /// have different bounds for a field, but always agree on its kind.
    pub fn rule(&self, name: &str) -> Option<&'static Rule> {
        self.all_rules().find(|rule| rule.name == name)
    }

    /// Returns the type with this name.
    pub fn of_type(&self, name: &str) -> Option<&'static Type> {
        self.types.iter().find(|of_type| of_type.name == name)
    }

    /// Returns the type that a document's field `type` names.
    fn type_of(&self, fields: &Fields) -> Option<&'static Type> {
        self.of_type(fields.get(TYPE)?.as_str()?)
    }

    /// Returns the fields of all types, and then the common ones.
    fn all_rules(&self) -> impl Iterator<Item = &'static Rule> {
        let groups = self.types.iter().flat_map(|of_type| of_type.fields);
        groups.copied().flatten().chain(self.fields)
    }

    /// Returns the fields of documents of this type, excluding `type` itself.
    pub fn rules(
        &self,
        of_type: Option<&'static Type>,
    ) -> impl Iterator<Item = &'static Rule> + Clone {
        let specific =
            of_type.into_iter().flat_map(|of_type| of_type.fields.iter().copied().flatten());
        specific.chain(self.fields)
    }
}

impl Kind {
    /// Converts user input to this kind of value: `a, b` becomes a list if a list is expected, and
    /// a number becomes a string if a string is expected.
    pub fn coerce(&self, value: Value) -> Value {
        check::coerce_to_kind(self, value)
    }

    /// Describes the accepted values, such as "one of tcp, udp".
    pub fn expected(&self) -> String {
        check::describe_kind(self).expected
    }

    /// Returns an example value, as a user would type it.
    pub fn example(&self) -> String {
        check::describe_kind(self).example
    }
}

#[cfg(test)]
mod tests;
