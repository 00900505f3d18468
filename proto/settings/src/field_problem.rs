//! A problem with a user's input, with the field at which a form shows it.

/// What is wrong with a document or a request.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[error("{message}")]
pub struct FieldProblem {
    /// The top-level field to correct, unless the problem concerns no single one.
    pub field: Option<String>,
    /// What is wrong, and what to do.
    pub message: String,
}

impl FieldProblem {
    /// Creates a problem with one field.
    pub fn at(field: &str, message: impl Into<String>) -> Self {
        Self { field: Some(field.to_owned()), message: message.into() }
    }

    /// Creates a problem that concerns no single field.
    pub fn general(message: impl Into<String>) -> Self {
        Self { field: None, message: message.into() }
    }
}
