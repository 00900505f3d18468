//! Form data and form rendering for the permission pages. A rejected form is shown again, expanded,
//! with the error and all input except passwords.

use std::sync::atomic::{AtomicBool, Ordering};

use maud::{Markup, html};
use peerage_api::{ApiError, ApiResult, Span};
use serde::Deserialize;

use super::return_to::PermissionsPage;
use crate::page::render_field;
use crate::view::View;
use crate::widgets::input::{FieldError, Input, bad_request, non_empty};

/// The submitted fields of a form.
#[derive(Debug, Default, Deserialize)]
#[serde(transparent)]
pub(crate) struct SubmittedFields(Vec<(String, String)>);

impl SubmittedFields {
    /// Returns the value of a field, or an empty string if the field is missing.
    pub(super) fn field_value(&self, name: &str) -> &str {
        self.all_values(name).next().unwrap_or_default()
    }

    /// Returns the trimmed value of a field, or `None` if it is empty.
    pub(super) fn non_empty_value(&self, name: &str) -> Option<String> {
        non_empty(self.field_value(name))
    }

    /// Returns all values of a multi-value field.
    pub(super) fn all_values(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |field| field.0 == name).map(|field| field.1.as_str())
    }

    /// Returns all values of a multi-value field as owned strings.
    pub(super) fn all_values_owned(&self, name: &str) -> Vec<String> {
        self.all_values(name).map(str::to_owned).collect()
    }

    /// Returns the value of a field if the user edited it. An untouched field yields `None`, so
    /// that it does not overwrite a concurrent change.
    pub(super) fn changed_value(&self, name: &str) -> Option<String> {
        let text = self.field_value(name).trim();
        (text != self.field_value(&original_field_name(name))).then(|| text.to_owned())
    }

    /// Parses a field as a duration. Returns `None` if it is empty.
    pub(super) fn parse_duration_field(&self, name: &str) -> ApiResult<Option<Span>> {
        self.non_empty_value(name)
            .map(|text| text.parse::<Span>())
            .transpose()
            .map_err(|error| bad_request(error).at(name))
    }

    /// Returns the page that the form was submitted from.
    pub(super) fn return_page(&self) -> PermissionsPage {
        PermissionsPage::parse(self.field_value("from"))
    }
}

/// Returns the name of the hidden field that holds the original value of the field `name`.
pub(super) fn original_field_name(name: &str) -> String {
    format!("was-{name}")
}

/// A rejected form submission.
pub(super) struct RejectedForm {
    /// The name of the form.
    pub(super) form_name: String,
    pub(super) submitted: SubmittedFields,
    pub(super) error: ApiError,
    /// The field of the request that the error is about.
    field: Option<String>,
    /// Whether a form on the page has already rendered the error.
    is_shown: AtomicBool,
}

impl RejectedForm {
    pub(super) fn new(form_name: String, submitted: SubmittedFields, rejection: ApiError) -> Self {
        Self {
            form_name,
            submitted,
            field: rejection.field.clone(),
            error: rejection,
            is_shown: AtomicBool::new(false),
        }
    }

    /// Returns the error with the input that it is about.
    fn field_error(&self) -> FieldError<'_> {
        let input = match self.field.as_deref() {
            Some("scopes") => "scope",
            Some(field) => field,
            None => return FieldError::general(&self.error),
        };
        // Only an input that the form has can show the error.
        if self.submitted.all_values(input).next().is_none() {
            return FieldError::general(&self.error);
        }
        FieldError::at(input, &self.error)
    }
}

/// Options of a single-line text input.
#[derive(Clone, Copy, Default)]
pub(super) struct TextInput<'a> {
    /// The initial value.
    pub(super) initial_value: &'a str,
    /// The placeholder.
    pub(super) example: &'a str,
    pub(super) help: &'a str,
    pub(super) is_required: bool,
    /// The id of the `datalist` with suggestions.
    pub(super) list: Option<&'a str>,
}

impl<'a> TextInput<'a> {
    pub(super) fn with_value(initial_value: &'a str) -> Self {
        Self { initial_value, ..Self::default() }
    }

    pub(super) fn with_example(example: &'a str) -> Self {
        Self { example, ..Self::default() }
    }

    pub(super) fn help(self, help: &'a str) -> Self {
        Self { help, ..self }
    }

    pub(super) fn required(self) -> Self {
        Self { is_required: true, ..self }
    }
}

/// A form being rendered: either fresh, or refilled from a rejected submission.
pub(super) struct FormRenderer<'a> {
    view: &'a View,
    form_name: &'a str,
    return_page: &'a PermissionsPage,
    rejected: Option<&'a RejectedForm>,
}

impl<'a> FormRenderer<'a> {
    pub(super) fn new(
        view: &'a View,
        form_name: &'a str,
        return_page: &'a PermissionsPage,
        rejected: Option<&'a RejectedForm>,
    ) -> Self {
        Self {
            view,
            form_name,
            return_page,
            rejected: rejected.filter(|rejected| rejected.form_name == form_name),
        }
    }

    /// Returns the value to show in a field: the submitted one if the form was rejected, otherwise
    /// `initial`.
    pub(super) fn value_to_show(&self, name: &str, initial: &'a str) -> &'a str {
        self.rejected.map_or(initial, |rejected| rejected.submitted.field_value(name))
    }

    /// Returns whether the option `value` was selected in the rejected submission. Returns
    /// `initial` if the form has not been submitted.
    pub(super) fn is_selected(&self, name: &str, value: &str, initial: bool) -> bool {
        self.rejected
            .map_or(initial, |rejected| rejected.submitted.all_values(name).any(|one| one == value))
    }

    /// Returns the error of this form, and marks it as shown.
    fn error(&self) -> Option<FieldError<'a>> {
        self.rejected
            .inspect(|rejected| rejected.is_shown.store(true, Ordering::Relaxed))
            .map(RejectedForm::field_error)
    }

    /// Returns the HTML id of a field, for its label.
    pub(super) fn field_id(&self, name: &str) -> String {
        format!("{}-{name}", self.form_name)
    }

    pub(super) fn render_text_input(
        &self,
        name: &str,
        label: &str,
        options: &TextInput<'a>,
    ) -> Markup {
        let id = self.field_id(name);
        let TextInput { example, help, is_required, list, initial_value } = *options;
        let input = Input {
            id: &id,
            example,
            help,
            is_required,
            list,
            ..Input::new(name, label, self.value_to_show(name, initial_value))
        };
        html! {
            @if !initial_value.is_empty() {
                input type="hidden" name=(original_field_name(name)) value=(self.value_to_show(&original_field_name(name), initial_value));
            }
            (input.render(self.view, self.error().as_ref()))
        }
    }

    /// Renders a password input, which is never refilled. `kind` is its `autocomplete` attribute.
    pub(super) fn render_password_input(
        &self,
        name: &str,
        label: &str,
        help: &str,
        kind: &str,
    ) -> Markup {
        let id = self.field_id(name);
        let is_required = self.form_name == "password";
        Input { id: &id, help, is_required, password: Some(kind), ..Input::new(name, label, "") }
            .render(self.view, self.error().as_ref())
    }

    /// Renders a drop-down list of (value, label) pairs. `none` is the label shown while nothing is
    /// selected.
    pub(super) fn render_select<'b>(
        &self,
        name: &str,
        label: &str,
        none: &str,
        choices: impl IntoIterator<Item = (&'b str, &'b str)>,
    ) -> Markup {
        let id = self.field_id(name);
        let select = html! {
            select id=(id) name=(name) required aria-invalid=[FieldError::is_about(self.error().as_ref(), name).then_some("true")] {
                option value="" { (none) }
                @for (value, shown) in choices {
                    option value=(value) data-key=(value) selected[self.is_selected(name, value, false)] { (shown) }
                }
            }
            (FieldError::render_at(self.view, self.error().as_ref(), name, &id))
        };
        render_field(&id, label, "", &select)
    }

    /// Renders checkboxes for (value, label) pairs. `is_enabled` selects those that are initially
    /// checked.
    pub(super) fn render_checkboxes<'b>(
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
    pub(super) fn render_collapsible_form(
        &self,
        summary: &str,
        fields: &Markup,
        button: &str,
    ) -> Markup {
        html! {
            details open[self.rejected.is_some()] data-key=(self.form_name) {
                summary.foot.opens-form { span.btn.s-btn { (summary) } }
                (self.render_form(fields, button))
            }
        }
    }

    /// Renders the form, with the error if it was rejected.
    pub(super) fn render_form(&self, fields: &Markup, button: &str) -> Markup {
        html! {
            form.body method="post" action={ "/permissions/" (self.form_name) } {
                (self.return_page.render_hidden_return_field())
                (FieldError::render_general(self.view, self.error().as_ref()))
                div.fields.two { (fields) }
                button.btn.primary { (button) }
            }
        }
    }
}

/// Renders the error of a rejected submission unless a form on the page has already shown it. No
/// form does if the action was a single button, or if the user is no longer allowed to use the
/// form. Call this after rendering the forms.
pub(super) fn render_unshown_error(view: &View, rejected: Option<&RejectedForm>) -> Markup {
    let unshown = rejected.filter(|rejected| !rejected.is_shown.load(Ordering::Relaxed));
    html! { @if let Some(rejected) = unshown { (view.render_error(&rejected.error)) } }
}
