//! Text inputs for the forms that have no schema, with an API error at the field that it concerns.

use maud::{Markup, html};
use peerage_api::{ApiError, ErrorCode};

use crate::page::with_inline_code;
use crate::view::View;

/// Returns the trimmed text of an input, or `None` if it is blank.
pub(crate) fn non_empty(text: &str) -> Option<String> {
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

/// Returns the error for input that is invalid.
pub(crate) fn bad_request(why: impl ToString) -> ApiError {
    ApiError::new(ErrorCode::BadRequest, why.to_string())
}

/// An API error, and the field that it is about.
#[derive(Clone, Copy)]
pub(crate) struct FieldError<'e> {
    field: Option<&'e str>,
    pub(crate) error: &'e ApiError,
}

impl<'e> FieldError<'e> {
    pub(crate) fn at(field: &'e str, error: &'e ApiError) -> Self {
        Self { field: Some(field), error }
    }

    /// Finds the input for the field that an error names. `inputs` maps the request's fields to the
    /// form's inputs. An error about any other field is shown above the form.
    pub(crate) fn locate(rejection: &'e ApiError, inputs: &[(&str, &'e str)]) -> Self {
        let named = inputs.iter().find(|(field, _)| rejection.field.as_deref() == Some(*field));
        Self { field: named.map(|(_, input)| *input), error: rejection }
    }

    /// Wraps an error that is about no field.
    pub(crate) fn general(error: &'e ApiError) -> Self {
        Self { field: None, error }
    }

    pub(crate) fn is_about(error: Option<&Self>, field: &str) -> bool {
        error.is_some_and(|error| error.field == Some(field))
    }

    /// Renders the error if it is about no field.
    pub(crate) fn render_general(view: &View, error: Option<&Self>) -> Markup {
        match error {
            Some(Self { field: None, error }) => view.render_error(error),
            _ => Markup::default(),
        }
    }

    /// Renders the error if it is about `field`, as the element `about-ID`.
    pub(crate) fn render_at(view: &View, error: Option<&Self>, field: &str, id: &str) -> Markup {
        let Some(Self { error, .. }) = error.filter(|failure| failure.field == Some(field)) else {
            return Markup::default();
        };
        // Beside a field, there is no room for commands and flags.
        let hint = error
            .hint
            .as_deref()
            .filter(|hint| !hint.contains(r"`peerage ") && !hint.contains("--"));
        html! {
            p.err id={ "about-" (id) } role="alert" {
                i.g.fail aria-hidden="true" {}
                span { (view.render_message(&error.message)) @if let Some(hint) = hint { (view.messages().forms.space) (view.render_message(hint)) } }
            }
        }
    }
}

/// A labelled input of one line.
#[derive(Clone, Copy, Default)]
pub(crate) struct Input<'i> {
    pub(crate) id: &'i str,
    pub(crate) name: &'i str,
    pub(crate) label: &'i str,
    pub(crate) value: &'i str,
    pub(crate) help: &'i str,
    pub(crate) example: &'i str,
    /// The ID of a `datalist` with suggestions.
    pub(crate) list: Option<&'i str>,
    /// For a password, the value of `autocomplete`.
    pub(crate) password: Option<&'i str>,
    pub(crate) is_required: bool,
    pub(crate) is_read_only: bool,
}

impl<'i> Input<'i> {
    pub(crate) fn new(name: &'i str, label: &'i str, value: &'i str) -> Self {
        Self { id: name, name, label, value, ..Self::default() }
    }

    pub(crate) fn help(self, help: &'i str) -> Self {
        Self { help, ..self }
    }

    pub(crate) fn placeholder(self, example: &'i str) -> Self {
        Self { example, ..self }
    }

    pub(crate) fn required(self) -> Self {
        Self { is_required: true, ..self }
    }

    pub(crate) fn secret(self) -> Self {
        Self { password: Some("new-password"), ..self }
    }

    pub(crate) fn render(&self, view: &View, error: Option<&FieldError<'_>>) -> Markup {
        let is_invalid = FieldError::is_about(error, self.name);
        let labels = &view.messages().forms;
        html! {
            div.field {
                label for=(self.id) { (self.label) @if self.is_required { (labels.space) em { (labels.required) } } }
                input id=(self.id) name=(self.name) value=(self.value) type=(if self.password.is_some() { "password" } else { "text" })
                    placeholder=[(!self.example.is_empty()).then(|| (labels.such_as)(self.example))] list=[self.list]
                    required[self.is_required] readonly[self.is_read_only] spellcheck="false" autocomplete=(self.password.unwrap_or("off"))
                    autofocus[is_invalid] aria-invalid=[is_invalid.then_some("true")] aria-describedby=[is_invalid.then(|| format!("about-{}", self.id))];
                (FieldError::render_at(view, error, self.name, self.id))
                @if !self.help.is_empty() { p.help { (with_inline_code(self.help)) } }
            }
        }
    }
}

/// Checks that a new password was typed the same twice. A client may leave the second field out.
pub(crate) fn check_repeated(
    view: &View,
    password: &str,
    repeated: Option<&str>,
) -> Result<(), ApiError> {
    match repeated.is_none_or(|repeated| repeated == password) {
        true => Ok(()),
        false => Err(bad_request(view.messages().cluster.passwords_differ)),
    }
}
