//! Matchers: which notifications go to which targets.

use peerage_settings::{Condition, FieldProblem};
use serde::Deserialize;

use super::{Notification, Severity};

const CONDITIONS_MAX: usize = 16;

/// Reads one field of a notification.
type Field = fn(&Notification) -> &str;

/// The fields that conditions can name.
const FIELDS: [(&str, Field); 3] =
    [("kind", |event| &event.kind), ("node", |event| &event.node), ("path", |event| &event.path)];

/// A rule that routes matching notifications to targets, parsed from a document of type `matcher`.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Matcher {
    /// The names of the targets.
    #[serde(rename = "target")]
    pub targets: Vec<String>,
    #[serde(default)]
    match_severity: Vec<Severity>,
    #[serde(default)]
    match_field: Vec<Condition>,
    mode: Mode,
    invert_match: bool,
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Mode {
    All,
    Any,
}

impl Matcher {
    /// Validates the matcher and returns it.
    ///
    /// # Errors
    /// It has too many conditions, or one refers to a field that notifications do not have.
    pub fn checked(self) -> Result<Self, FieldProblem> {
        if self.match_field.len() > CONDITIONS_MAX {
            let message = format!("a matcher has at most {CONDITIONS_MAX} conditions");
            return Err(FieldProblem::at("match-field", message));
        }
        match self.match_field.iter().find(|condition| field_getter(&condition.field).is_none()) {
            None => Ok(self),
            Some(Condition { field, .. }) => {
                let known = FIELDS.map(|(name, _)| name).join(", ");
                let message = format!("notifications have no field {field}; valid fields: {known}");
                Err(FieldProblem::at("match-field", message))
            }
        }
    }

    /// Returns whether the notification should go to this matcher's targets. A matcher without
    /// conditions matches everything.
    pub fn matches(&self, notification: &Notification) -> bool {
        let by_severity = (!self.match_severity.is_empty())
            .then(|| self.match_severity.contains(&notification.severity));
        let by_field = self.match_field.iter().map(|condition| {
            field_getter(&condition.field).is_some_and(|read| condition.matches(read(notification)))
        });
        let mut results = by_severity.into_iter().chain(by_field).peekable();
        let matches = match self.mode {
            Mode::All => results.all(|holds| holds),
            Mode::Any => results.peek().is_none() || results.any(|holds| holds),
        };
        matches != self.invert_match
    }
}

fn field_getter(name: &str) -> Option<Field> {
    FIELDS.into_iter().find(|(known, _)| *known == name).map(|(_, read)| read)
}
