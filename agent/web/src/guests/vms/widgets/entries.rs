//! What a user has entered into a form for a VM, and why it was rejected.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;

use axum::response::Response;
use peerage_api::ApiError;
use serde::Deserialize;

use crate::page::with_error_status;
use crate::widgets::input::{bad_request, non_empty};

/// Pairs of a field's name in API requests and its name in the forms, where the two differ. An
/// error from the API has the first name, and must be shown at the input with the second.
const FORM_NAMES: [(&str, &str); 5] = [
    ("ssh_keys", "keys"),
    ("addresses", "ip"),
    ("gateways", "gateway"),
    ("job", "name"),
    ("every_s", "every"),
];

/// The fields of a form, as text.
#[derive(Clone, Default, Deserialize)]
#[serde(transparent)]
pub(crate) struct Entries(pub(crate) BTreeMap<String, String>);

/// An error, and the field that it is about.
#[derive(Debug)]
pub(crate) struct EntryError {
    pub(crate) field: Option<String>,
    pub(crate) error: ApiError,
    /// Errors in other fields of the same submission.
    pub(crate) others: Box<[EntryError]>,
}

impl EntryError {
    pub(crate) fn at(field: &str, message: impl Display) -> Self {
        Self { field: Some(field.to_owned()), error: bad_request(message), others: Box::default() }
    }

    /// Returns this error or one of the others, if it is about the field.
    pub(crate) fn about(&self, field: &str) -> Option<&ApiError> {
        let mut errors = std::iter::once(self).chain(&self.others);
        errors.find(|entry| entry.field.as_deref() == Some(field)).map(|entry| &entry.error)
    }
}

/// Returns the error to show if a form cannot be loaded. The reason why a submission was rejected
/// takes precedence over the error from loading the form again.
pub(crate) fn error_to_show<'e>(
    rejection: Option<&'e EntryError>,
    load_error: &'e ApiError,
) -> &'e ApiError {
    match rejection {
        Some(rejection) => &rejection.error,
        None => load_error,
    }
}

/// Gives the page of a rejected form the HTTP status of the error.
pub(crate) fn with_rejection_status(rejection: Option<&EntryError>, page: Response) -> Response {
    with_error_status(rejection.map(|rejection| &rejection.error), page)
}

impl From<ApiError> for EntryError {
    fn from(mut error: ApiError) -> Self {
        let field = error.field.take();
        let renamed = FORM_NAMES.iter().find(|(name, _)| field.as_deref() == Some(*name));
        let field = renamed.map(|(_, form_name)| (*form_name).to_owned()).or(field);
        Self { field, error, others: Box::default() }
    }
}

impl Entries {
    pub(crate) fn set(&mut self, name: &str, value: impl Display) {
        self.0.insert(name.to_owned(), value.to_string());
    }

    /// Returns whether the form had this field, even if it was blank.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Returns the text as it was entered. A missing field is empty.
    pub(crate) fn raw(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// Returns the trimmed text, unless it is empty.
    pub(crate) fn text(&self, name: &str) -> Option<String> {
        non_empty(self.raw(name))
    }

    /// Returns the items of a list that is separated by commas or spaces.
    pub(crate) fn items(&self, name: &str) -> impl Iterator<Item = &str> {
        self.raw(name).split([',', ' ']).filter(|item| !item.is_empty())
    }

    pub(crate) fn is_on(&self, name: &str) -> bool {
        self.raw(name) == "true"
    }

    /// Returns the action that the field `do` names. `actions` pairs each value of that field with
    /// its action. A form without the field selects the action whose value is empty.
    pub(crate) fn action<A: Copy>(&self, actions: &[(&str, A)]) -> Result<A, EntryError> {
        match actions.iter().find(|(name, _)| *name == self.raw("do")) {
            Some(&(_, action)) => Ok(action),
            None => Err(EntryError::at("do", "there is no such action")),
        }
    }

    /// Parses an optional field. Returns `None` if the field is blank.
    pub(crate) fn parse<T>(&self, name: &str) -> Result<Option<T>, EntryError>
    where
        T: FromStr<Err: Display>,
    {
        let Some(text) = self.text(name) else { return Ok(None) };
        text.parse().map(Some).map_err(|why| EntryError::at(name, why))
    }

    /// Parses a required field. `if_empty` is the error message for a blank field.
    pub(crate) fn require<T>(&self, name: &str, if_empty: &str) -> Result<T, EntryError>
    where
        T: FromStr<Err: Display>,
    {
        self.parse(name)?.ok_or_else(|| EntryError::at(name, if_empty))
    }
}

#[cfg(test)]
mod tests {
    use peerage_api::ErrorCode;

    use super::*;

    #[test]
    fn unknown_action_does_not_select_the_default() {
        let actions = [("", "add"), ("remove", "remove")];
        let mut entries = Entries::default();
        assert_eq!(entries.action(&actions).unwrap(), "add");
        entries.set("do", "remove");
        assert_eq!(entries.action(&actions).unwrap(), "remove");
        entries.set("do", "delete");
        let error = entries.action(&actions).unwrap_err().error;
        assert_eq!(error.code, ErrorCode::BadRequest);
        assert_eq!(error.message, "there is no such action");
    }

    #[test]
    fn error_is_shown_only_at_the_field_that_it_names() {
        let error = bad_request("the memory is wrong");
        assert_eq!(EntryError::from(error.clone()).field, None);
        assert_eq!(EntryError::from(error.at("ssh_keys")).field.as_deref(), Some("keys"));
    }
}
