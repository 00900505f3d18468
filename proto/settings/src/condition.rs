//! A matcher's condition on one field of a notification.

use regex_lite::{Regex, RegexBuilder};
use serde::Deserialize;

/// Maximum length of a condition, in bytes.
const TEXT_BYTES_MAX: usize = 1024;
const PATTERN_BYTES_MAX: usize = 16 * 1024;

/// A condition on one notification field, written `exact:FIELD=VALUE,VALUE` or
/// `regex:FIELD=PATTERN`.
#[derive(Debug, Clone, Deserialize)]
#[serde(try_from = "String")]
pub struct Condition {
    /// The name of the field.
    pub field: String,
    wanted: FieldPredicate,
}

#[derive(Debug, Clone)]
enum FieldPredicate {
    OneOf(String),
    Pattern(Regex),
}

impl Condition {
    /// Returns whether `value` satisfies the condition.
    pub fn matches(&self, value: &str) -> bool {
        match &self.wanted {
            FieldPredicate::OneOf(values) => values.split(',').any(|one| one.trim() == value),
            FieldPredicate::Pattern(pattern) => pattern.is_match(value),
        }
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let (mode, rest) = text.split_once(':').filter(|_| text.len() <= TEXT_BYTES_MAX)?;
        let (field, value) = rest.split_once('=').filter(|(field, _)| !field.is_empty())?;
        let predicate = match mode {
            "exact" => FieldPredicate::OneOf(value.to_owned()),
            "regex" => FieldPredicate::Pattern(
                RegexBuilder::new(value).size_limit(PATTERN_BYTES_MAX).build().ok()?,
            ),
            _ => return None,
        };
        Some(Self { field: field.to_owned(), wanted: predicate })
    }
}

impl TryFrom<String> for Condition {
    type Error = crate::FieldProblem;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::parse(&text)
            .ok_or_else(|| Self::Error::general(format!("{text:.80} is not a valid condition")))
    }
}
