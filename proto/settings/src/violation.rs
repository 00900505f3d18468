//! Schema violations, with messages that say what to write instead.

use std::fmt;

use crate::field_problem::FieldProblem;

/// A violation of a document's schema.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Violation {
    /// The location in the document, such as `server`, `nodes[2]` or `prune-backups.keep-last`.
    /// Empty if the document's path is invalid.
    pub place: String,
    /// The kind of violation.
    pub wrong: ViolationKind,
}

/// The kind of a schema violation.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ViolationKind {
    /// A required field is missing.
    Missing {
        /// A description of the accepted values.
        expected: String,
        /// An example of a valid value.
        example: String,
    },
    /// The field is unknown to this version.
    Unknown {
        /// A known field with a similar name.
        near: Option<&'static str>,
    },
    /// The document type is unknown to this version.
    UnknownType {
        /// The known types, separated by commas.
        known: String,
    },
    /// The value has the wrong type or is out of range.
    Value {
        /// The actual value.
        found: String,
        /// A description of the accepted values.
        expected: String,
        /// An example of a valid value.
        example: String,
    },
    /// A list contains a duplicate.
    Twice {
        /// The duplicated value.
        value: String,
    },
    /// A reference points to a document or node that does not exist.
    Nowhere {
        /// The missing document or node.
        what: String,
    },
    /// An immutable field was changed.
    Fixed {
        /// The field's current value.
        value: String,
    },
}

impl Violation {
    pub(super) fn new(place: impl Into<String>, kind: ViolationKind) -> Self {
        Self { place: place.into(), wrong: kind }
    }

    /// Redacts the value, for a field that is a secret.
    pub(super) fn redact_value(&mut self) {
        if let ViolationKind::Value { found: value, .. }
        | ViolationKind::Twice { value }
        | ViolationKind::Fixed { value } = &mut self.wrong
        {
            *value = "a secret of another type".to_owned();
        }
    }

    /// Returns whether the document might be valid for a newer version.
    pub fn may_be_newer(&self) -> bool {
        matches!(self.wrong, ViolationKind::Unknown { .. } | ViolationKind::UnknownType { .. })
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = describe_place(&self.place);
        let wrong = &self.wrong;
        match (wrong, place.as_str()) {
            (ViolationKind::Missing { expected, example }, _) => {
                write!(f, "{place} is missing: {expected}, such as {example}")
            }
            (ViolationKind::Unknown { near: Some(near) }, _) => {
                write!(f, "there is no field {place}; did you mean {near}?")
            }
            (ViolationKind::Unknown { near: None }, _) => write!(f, "there is no field {place}"),
            (ViolationKind::UnknownType { known }, _) => {
                write!(f, "this version does not support this {place}; valid values: {known}")
            }
            (ViolationKind::Value { found, expected, example }, "") => {
                write!(f, "{found} is not {expected}, such as {example}")
            }
            (ViolationKind::Value { found, expected, example }, _) => {
                write!(f, "{place} is {found}, but must be {expected}, for example {example}")
            }
            (ViolationKind::Twice { value }, _) => write!(f, "{place} names {value} twice"),
            (ViolationKind::Nowhere { what }, _) => {
                write!(f, "{place} names {what}, which does not exist")
            }
            // Only a storage has an immutable path.
            (ViolationKind::Fixed { value }, _) if self.place == "path" => write!(
                f,
                "path cannot be changed from {value} by this write: use `peerage storage set NAME \
                 path=PATH`, which updates its VMs"
            ),
            (ViolationKind::Fixed { value }, _) => write!(
                f,
                "{place} cannot be changed from {value}: remove the object and create it again"
            ),
        }
    }
}

/// Describes a location such as `dhcp-range[0].start` in words, counting items from 1.
pub fn describe_place(place: &str) -> String {
    let item = place.split_once('[').and_then(|(list, rest)| {
        let (index, rest) = rest.split_once(']')?;
        Some((list, index.parse::<usize>().ok()?.checked_add(1)?, rest.trim_start_matches('.')))
    });
    match item {
        None => place.to_owned(),
        Some((list, number, "")) => format!("item {number} of {list}"),
        Some((list, number, field)) => format!("{field} in item {number} of {list}"),
    }
}

/// Formats a value for an error message, truncating it if it is long.
pub(super) fn format_value(value: &serde_json::Value) -> String {
    const CHARS_MAX: usize = 60;
    let text = value.to_string();
    match text.char_indices().nth(CHARS_MAX) {
        Some((at, _)) => format!("{}…", &text[..at]),
        None => text,
    }
}

impl From<Violation> for FieldProblem {
    fn from(violation: Violation) -> Self {
        match violation.place.split(['.', '[']).next() {
            None | Some("") => Self::general(violation.to_string()),
            Some(field) => Self::at(field, violation.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn place_in_a_list_is_described_in_words() {
        for (place, words) in [
            ("prune-backups.keep-last", "prune-backups.keep-last"),
            ("contact[0]", "item 1 of contact"),
            ("dhcp-range[1].start", "start in item 2 of dhcp-range"),
            ("header.a[b]", "header.a[b]"),
        ] {
            assert_eq!(describe_place(place), words);
        }
    }
}
