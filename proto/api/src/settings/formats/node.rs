//! The tree that a file is parsed into, before the type of each field is known.

use std::collections::BTreeMap;

use serde_json::Value;

/// A parsed value.
#[derive(Debug, Clone)]
pub(super) enum Node {
    /// A value that has only one reading.
    Value(Value),
    /// An unquoted literal that JSON would spell differently, such as `0o640` or `True`.
    Literal {
        written: String,
        /// What the format says that it means, or `None` if JSON cannot hold that exactly.
        meaning: Option<Box<Value>>,
    },
    List(Vec<Self>),
    Map(BTreeMap<String, Self>),
}

impl Node {
    /// Creates the node for an unquoted literal.
    pub(super) fn literal(written: &str, meaning: Option<Value>) -> Self {
        match meaning {
            Some(value) if is_json_spelling(written, &value) => Self::Value(value),
            meaning => {
                Self::Literal { written: written.to_owned(), meaning: meaning.map(Box::new) }
            }
        }
    }

    /// Turns a JSON array or object into a [`List`](Self::List) or [`Map`](Self::Map).
    pub(super) fn unpacked(self) -> Self {
        match self {
            Self::Value(Value::Array(list)) => {
                Self::List(list.into_iter().map(Self::Value).collect())
            }
            Self::Value(Value::Object(map)) => {
                Self::Map(map.into_iter().map(|(key, value)| (key, Self::Value(value))).collect())
            }
            other => other,
        }
    }

    /// Converts to JSON. With `as_written`, each literal becomes a string.
    pub(super) fn into_value(self, as_written: bool) -> Value {
        match self {
            Self::Value(value) => value,
            Self::Literal { meaning: Some(meaning), .. } if !as_written => *meaning,
            Self::Literal { written, .. } => Value::String(written),
            Self::List(list) => list.into_iter().map(|node| node.into_value(as_written)).collect(),
            Self::Map(map) => {
                map.into_iter().map(|(key, node)| (key, node.into_value(as_written))).collect()
            }
        }
    }

    /// Returns the number of values in this one, including itself.
    pub(super) fn count_values(&self) -> usize {
        fn count_json(value: &Value) -> usize {
            1 + match value {
                Value::Array(list) => list.iter().map(count_json).sum(),
                Value::Object(map) => map.values().map(count_json).sum(),
                _ => 0,
            }
        }
        match self {
            Self::Value(value) => count_json(value),
            Self::Literal { .. } => 1,
            Self::List(list) => 1 + list.iter().map(Self::count_values).sum::<usize>(),
            Self::Map(map) => 1 + map.values().map(Self::count_values).sum::<usize>(),
        }
    }

    /// Returns the first literal whose meaning JSON cannot hold.
    pub(super) fn find_lossy_literal(&self) -> Option<&str> {
        match self {
            Self::Literal { written, meaning: None } => Some(written),
            Self::Value(_) | Self::Literal { .. } => None,
            Self::List(list) => list.iter().find_map(Self::find_lossy_literal),
            Self::Map(map) => map.values().find_map(Self::find_lossy_literal),
        }
    }

    /// Describes the kind of the value for a message, without quoting what may be a secret.
    pub(super) fn describe(&self) -> &'static str {
        match self {
            Self::Value(Value::Null) => "an empty value",
            Self::List(_) => "a list",
            Self::Map(_) => "a map",
            Self::Value(_) | Self::Literal { .. } => "a single value",
        }
    }
}

/// Returns whether `written` is how JSON prints `value`.
pub(super) fn is_json_spelling(written: &str, value: &Value) -> bool {
    serde_json::to_string(value).is_ok_and(|printed| printed == written)
}
