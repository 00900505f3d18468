//! The sections of the settings: which fields their documents have, and what each field may hold.
//!
//! One table of fields ([`SECTIONS`]) is the source of all that speaks of them: the check of a write,
//! the forms of the pages, `peerage settings schema` and the reference in the guide. A document whose
//! first segment is no section is free: it may hold anything.

mod check;
mod condition;
mod destinations;
mod fault;
mod form;
mod own;
mod references;
mod schema;
mod sections;
mod stored;

use serde_json::Value;

pub use check::{Fields, TYPE, faults, hardened};
pub use condition::Condition;
pub use fault::{Fault, Wrong};
pub use form::Form;
pub use own::{SCHEMA, are_all, may_hold_schema, own_faults, schema_faults, schemas_above};
#[expect(deprecated, reason = "it is a released item")]
pub use references::secrets_given;
pub use references::{Reference, nodes, references, renamed};
pub use schema::json_schema;
pub use sections::SECTIONS;
pub use stored::{by_own_schema, for_node, for_programs, for_readers, in_force, is_for, typed};

/// A text in the languages of the pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Help {
    /// In English.
    pub english: &'static str,
    /// In Traditional Chinese.
    pub chinese: &'static str,
}

/// Documents that are of one kind: all below `storage/`, say.
#[derive(Debug)]
pub struct Section {
    /// The beginning of their paths, as `storage` or `acme/accounts`.
    pub name: &'static str,
    /// What they are for.
    pub help: Help,
    /// How the last segment of their paths is formed. `None` where there is one document only, whose
    /// path is the name of the section.
    pub id: Option<&'static Form>,
    /// The fields that each of them may have.
    pub fields: &'static [Rule],
    /// The types, one of which their field `type` names. None where they are all alike.
    pub types: &'static [Type],
}

/// A type of the documents of a section.
#[derive(Debug)]
pub struct Type {
    /// What the field `type` says.
    pub name: &'static str,
    /// What it is.
    pub help: Help,
    /// Its fields, in groups which several types can share.
    pub fields: &'static [&'static [Rule]],
}

/// What one field holds.
#[derive(Debug, Clone, Copy)]
pub struct Rule {
    /// The name of the field.
    pub name: &'static str,
    /// Which values it takes.
    pub kind: Kind,
    /// Whether a document must have it.
    pub required: bool,
    /// Whether it stays as it was when the document came into being.
    pub fixed: bool,
    /// Whether it is a secret.
    pub secret: bool,
    /// What holds where the field is missing, for people.
    pub default: Option<&'static str>,
    /// What it is for.
    pub help: Help,
}

/// Which values a field takes.
#[derive(Debug, Clone, Copy)]
pub enum Kind {
    /// A text of this form.
    Text(&'static Form),
    /// One of these words.
    Choice(&'static [&'static str]),
    /// `true` or `false`.
    Switch,
    /// A whole number within these bounds.
    Whole(i64, i64),
    /// A list of such values, each at most once.
    List(&'static Self),
    /// An object with these fields.
    Group(&'static [Rule]),
    /// An object whose names are free, with such values.
    Named(&'static Self),
    /// The last segment of the path of a document of this section, of one of these types if any are
    /// named.
    Document(&'static str, &'static [&'static str]),
    /// A node, by its name. It is kept by its id, so that it stays the same node under another name.
    Node,
}

impl Rule {
    /// A field that a document may have.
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

    const fn fixed(self) -> Self {
        Self { fixed: true, ..self }
    }

    const fn secret(self) -> Self {
        Self { secret: true, ..self }
    }

    const fn or(self, default: &'static str) -> Self {
        Self { default: Some(default), ..self }
    }
}

/// Whether a text can be the tag of a node or of a guest.
pub fn is_tag(text: &str) -> bool {
    form::TAG.fits(text)
}

/// Whether a field is a secret by the section of its document.
pub fn is_secret(path: &str, field: &str) -> bool {
    let rule = Section::of(path).and_then(|section| section.rule(field));
    rule.is_some_and(|rule| rule.secret)
}

impl Section {
    /// The section to which a path belongs; `None` for a free document.
    pub fn of(path: &str) -> Option<&'static Self> {
        let is_in = |section: &&Self| {
            let rest = path.strip_prefix(section.name);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        SECTIONS.iter().find(is_in)
    }

    /// The last segment of a path of this section, as far as it has a form to follow.
    pub fn id_in<'p>(&self, path: &'p str) -> Option<&'p str> {
        path.strip_prefix(self.name)?.strip_prefix('/')
    }

    /// Whether its documents can name documents of another section.
    pub fn names(&self, other: &Self) -> bool {
        let all = self.types.iter().flat_map(|one| one.fields.iter().copied().flatten());
        all.chain(self.fields).any(|rule| references::may_name(&rule.kind, other.name))
    }

    /// The field of this name, of whichever type: two types may bound its values differently, but these
    /// are of one kind.
    pub fn rule(&self, name: &str) -> Option<&'static Rule> {
        let all = self.types.iter().flat_map(|one| one.fields.iter().copied().flatten());
        all.chain(self.fields).find(|rule| rule.name == name)
    }

    /// The type of this name.
    pub fn of_type(&self, name: &str) -> Option<&'static Type> {
        self.types.iter().find(|one| one.name == name)
    }

    /// The fields of its documents of this type, without `type` itself.
    pub fn rules(
        &self,
        of_type: Option<&'static Type>,
    ) -> impl Iterator<Item = &'static Rule> + Clone {
        let own = of_type.into_iter().flat_map(|one| one.fields.iter().copied().flatten());
        own.chain(self.fields)
    }
}

impl Kind {
    /// What is meant by a value that somebody typed: `a, b` where a list is expected, and a number
    /// where a text is.
    pub fn meant(&self, value: Value) -> Value {
        check::meant(self, value)
    }

    /// What a value of this kind is, in words: "one of tcp, udp".
    pub fn expected(&self) -> String {
        check::described(self).expected
    }

    /// A value that fits, as it is typed.
    pub fn example(&self) -> String {
        check::described(self).example
    }
}

#[cfg(test)]
mod tests;
