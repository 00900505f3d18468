//! What is wrong with a document, in words that say what to write instead.

use std::fmt;

/// Something of a document that does not fit its section.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fault {
    /// Where in the document: `server`, `nodes[2]`, `prune-backups.keep-last`; empty where it is the
    /// path.
    pub place: String,
    /// What is wrong there.
    pub wrong: Wrong,
}

/// What is wrong.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wrong {
    /// A field is missing.
    Missing {
        /// What it would hold.
        expected: String,
        /// A value that fits.
        example: String,
    },
    /// There is no field of that name, as far as this version knows.
    Unknown {
        /// A field that has nearly the same name.
        near: Option<&'static str>,
    },
    /// There is no type of that name, as far as this version knows.
    UnknownType {
        /// Those that there are.
        known: String,
    },
    /// A value of another kind, or out of its bounds.
    Value {
        /// What is there.
        found: String,
        /// What is expected.
        expected: String,
        /// A value that fits.
        example: String,
    },
    /// A list names a value twice.
    Twice {
        /// The value.
        value: String,
    },
    /// It names something that is not there.
    Nowhere {
        /// The document or the node.
        what: String,
    },
    /// It cannot be changed any more.
    Fixed {
        /// The value that it has.
        value: String,
    },
}

impl Fault {
    /// Leaves out the value, which is a secret.
    pub(super) fn hide(&mut self) {
        if let Wrong::Value { found: value, .. } | Wrong::Twice { value } | Wrong::Fixed { value } =
            &mut self.wrong
        {
            *value = "a secret of another kind".to_owned();
        }
    }

    /// Whether a newer version may well know what is meant.
    pub fn may_be_newer(&self) -> bool {
        matches!(self.wrong, Wrong::Unknown { .. } | Wrong::UnknownType { .. })
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { place, wrong } = self;
        match (wrong, place.as_str()) {
            (Wrong::Missing { expected, example }, _) => {
                write!(f, "{place} is missing: {expected}, such as {example}")
            }
            (Wrong::Unknown { near: Some(near) }, _) => {
                write!(f, "there is no field {place}; did you mean {near}?")
            }
            (Wrong::Unknown { near: None }, _) => write!(f, "there is no field {place}"),
            (Wrong::UnknownType { known }, _) => {
                write!(f, "this version does not know this {place}; it knows: {known}")
            }
            (Wrong::Value { found, expected, example }, "") => {
                write!(f, "{found} is not {expected}, such as {example}")
            }
            (Wrong::Value { found, expected, example }, _) => {
                write!(f, "{place} is {found}, but must be {expected}, for example {example}")
            }
            (Wrong::Twice { value }, _) => write!(f, "{place} names {value} twice"),
            (Wrong::Nowhere { what }, _) => write!(f, "{place} names {what}, which does not exist"),
            (Wrong::Fixed { value }, _) => write!(
                f,
                "{place} cannot be changed from {value}: remove the document and create it again"
            ),
        }
    }
}

/// A value in a message.
pub(super) fn told(value: &serde_json::Value) -> String {
    const CHARS_MAX: usize = 60;
    let text = value.to_string();
    match text.char_indices().nth(CHARS_MAX) {
        Some((at, _)) => format!("{}…", &text[..at]),
        None => text,
    }
}
