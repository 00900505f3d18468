//! Form data and form rendering for the permission pages. A rejected form is shown again, expanded,
//! with the error and all input except passwords.

use std::sync::atomic::{AtomicBool, Ordering};

use maud::{Markup, html};
use peerage_api::{ApiError, ErrorCode, Span};
use peerage_server::api::ApiResult;
use serde::Deserialize;

use super::return_to::PermissionsPage;
use crate::page::{error_notice, field};

/// The submitted fields of a form.
#[derive(Debug, Default, Deserialize)]
#[serde(transparent)]
pub(crate) struct SubmittedFields(Vec<(String, String)>);

impl SubmittedFields {
    /// Returns the value of a field, or an empty string if the field is missing.
    pub(super) fn text(&self, name: &str) -> &str {
        self.all(name).next().unwrap_or_default()
    }

    /// Returns the trimmed value of a field, or `None` if it is empty.
    pub(super) fn non_empty(&self, name: &str) -> Option<String> {
        Some(self.text(name).trim().to_owned()).filter(|text| !text.is_empty())
    }

    /// Returns all values of a multi-value field.
    pub(super) fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |field| field.0 == name).map(|field| field.1.as_str())
    }

    /// Returns all values of a multi-value field as owned strings.
    pub(super) fn all_owned(&self, name: &str) -> Vec<String> {
        self.all(name).map(str::to_owned).collect()
    }

    /// Returns the value of a field if the user edited it. An untouched field yields `None`, so
    /// that it does not overwrite a concurrent change.
    pub(super) fn changed(&self, name: &str) -> Option<String> {
        let text = self.text(name).trim();
        (text != self.text(&original_field_name(name))).then(|| text.to_owned())
    }

    /// Parses a field as a duration. Returns `None` if it is empty.
    pub(super) fn span(&self, name: &str) -> ApiResult<Option<Span>> {
        let wrong = |error| ApiError::new(ErrorCode::BadRequest, format!("{error}"));
        self.non_empty(name).map(|text| text.parse().map_err(wrong)).transpose()
    }

    /// Returns the page that the form was submitted from.
    pub(super) fn return_page(&self) -> PermissionsPage {
        PermissionsPage::parse(self.text("from"))
    }
}

/// Returns the name of the hidden field that holds the original value of the field `name`.
pub(super) fn original_field_name(name: &str) -> String {
    format!("was-{name}")
}

/// A rejected form submission.
pub(super) struct RejectedForm {
    /// The name of the form.
    pub(super) what: String,
    pub(super) filled: SubmittedFields,
    pub(super) error: ApiError,
    /// Whether a form on the page has already rendered the error.
    is_shown: AtomicBool,
}

impl RejectedForm {
    pub(super) fn new(what: String, filled: SubmittedFields, error: ApiError) -> Self {
        Self { what, filled, error, is_shown: AtomicBool::new(false) }
    }

    /// Renders the error and marks it as shown.
    fn render_error(&self) -> Markup {
        self.is_shown.store(true, Ordering::Relaxed);
        error_notice(&self.error)
    }
}

/// Options of a single-line text input.
#[derive(Default)]
pub(super) struct TextInput<'a> {
    /// The initial value.
    pub(super) now: &'a str,
    /// The placeholder.
    pub(super) example: &'a str,
    pub(super) help: &'a str,
    pub(super) is_required: bool,
    /// The id of the `datalist` with suggestions.
    pub(super) list: Option<&'a str>,
}

/// A form being rendered: either fresh, or refilled from a rejected submission.
pub(super) struct FormRenderer<'a> {
    what: &'a str,
    place: &'a PermissionsPage,
    refused: Option<&'a RejectedForm>,
}

impl<'a> FormRenderer<'a> {
    pub(super) fn new(
        what: &'a str,
        place: &'a PermissionsPage,
        refused: Option<&'a RejectedForm>,
    ) -> Self {
        Self { what, place, refused: refused.filter(|refused| refused.what == what) }
    }

    /// Returns the value to show in a field: the submitted one if the form was rejected, otherwise
    /// `initial`.
    pub(super) fn text(&self, name: &str, now: &'a str) -> &'a str {
        self.refused.map_or(now, |refused| refused.filled.text(name))
    }

    /// Returns whether the option `value` was selected in the rejected submission. Returns
    /// `initial` if the form has not been submitted.
    pub(super) fn is_selected(&self, name: &str, value: &str, now: bool) -> bool {
        self.refused.map_or(now, |refused| refused.filled.all(name).any(|one| one == value))
    }

    /// Returns the HTML id of a field, for its label.
    pub(super) fn id(&self, name: &str) -> String {
        format!("{}-{name}", self.what)
    }

    pub(super) fn text_input(&self, name: &str, label: &str, line: &TextInput<'a>) -> Markup {
        let id = self.id(name);
        let input = html! {
            @if !line.now.is_empty() {
                input type="hidden" name=(original_field_name(name)) value=(self.text(&original_field_name(name), line.now));
            }
            input.mono id=(id) name=(name) value=(self.text(name, line.now)) placeholder=(line.example)
                required[line.is_required] list=[line.list] spellcheck="false" autocomplete="off";
        };
        field(&id, label, line.help, &input)
    }

    /// Renders a password input, which is never refilled. `kind` is its `autocomplete` attribute.
    pub(super) fn password(&self, name: &str, label: &str, help: &str, kind: &str) -> Markup {
        let (id, is_required) = (self.id(name), self.what == "password");
        let input = html! {
            input id=(id) name=(name) type="password" required[is_required] autocomplete=(kind);
        };
        field(&id, label, help, &input)
    }

    /// Renders a drop-down list of (value, label) pairs. `none` is the label shown while nothing is
    /// selected.
    pub(super) fn select<'b>(
        &self,
        name: &str,
        label: &str,
        none: &str,
        choices: impl IntoIterator<Item = (&'b str, &'b str)>,
    ) -> Markup {
        let id = self.id(name);
        let select = html! {
            select id=(id) name=(name) required {
                option value="" { (none) }
                @for (value, shown) in choices {
                    option value=(value) data-key=(value) selected[self.is_selected(name, value, false)] { (shown) }
                }
            }
        };
        field(&id, label, "", &select)
    }

    /// Renders checkboxes for (value, label) pairs. `is_on` selects those that are initially
    /// checked.
    pub(super) fn checkboxes<'b>(
        &self,
        name: &str,
        label: &str,
        choices: impl IntoIterator<Item = (&'b str, &'b str)>,
        is_on: impl Fn(&str) -> bool,
    ) -> Markup {
        html! {
            fieldset.field.wide {
                legend.label { (label) }
                div.count {
                    @for (value, shown) in choices {
                        label.check data-key=(value) {
                            input type="checkbox" name=(name) value=(value)
                                checked[self.is_selected(name, value, is_on(value))];
                            span { (shown) }
                        }
                    }
                }
            }
        }
    }

    /// Renders the form in a `details` element, collapsed unless it was rejected.
    pub(super) fn collapsible(&self, summary: &str, fields: &Markup, button: &str) -> Markup {
        html! {
            details open[self.refused.is_some()] data-key=(self.what) {
                summary.foot { (summary) }
                (self.form(fields, button))
            }
        }
    }

    /// Renders the form, with the error if it was rejected.
    pub(super) fn form(&self, fields: &Markup, button: &str) -> Markup {
        html! {
            form.body method="post" action={ "/permissions/" (self.what) } {
                (self.place.hidden_field())
                @if let Some(refused) = self.refused { (refused.render_error()) }
                div.fields.two { (fields) }
                button.btn { (button) }
            }
        }
    }
}

/// Renders the error of a rejected submission unless a form on the page has already shown it. No
/// form does if the action was a single button, or if the user is no longer allowed to use the
/// form. Call this after rendering the forms.
pub(super) fn unshown_error(refused: Option<&RejectedForm>) -> Markup {
    let unshown = refused.filter(|refused| !refused.is_shown.load(Ordering::Relaxed));
    html! { @if let Some(refused) = unshown { (error_notice(&refused.error)) } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_form_is_refilled_except_passwords() {
        let typed = [("name", "ada <b>"), ("password", "hunter2"), ("groups", "g1")];
        let typed = typed.map(|(name, text)| (name.to_owned(), text.to_owned()));
        let error = ApiError::new(ErrorCode::BadRequest, "bad name");
        let refused = RejectedForm::new("user".to_owned(), SubmittedFields(typed.into()), error);
        let shown = |what| {
            let draft = FormRenderer::new(what, &PermissionsPage::All, Some(&refused));
            let fields = html! {
                (draft.text_input("name", "Name", &TextInput::default()))
                (draft.password("password", "Password", "", "new-password"))
                (draft.checkboxes("groups", "Groups", [("g1", "ops"), ("g2", "dev")], |_| false))
            };
            draft.collapsible("Add", &fields, "Add").into_string()
        };
        let (back, other) = (shown("user"), shown("group"));
        assert!(back.contains("<details open") && back.contains("bad name"), "{back}");
        assert!(back.contains("ada &lt;b&gt;") && !back.contains("hunter2"), "{back}");
        assert_eq!(back.matches(" checked").count(), 1, "{back}");
        assert!(!other.contains("<details open") && !other.contains("ada"), "{other}");
    }
}
