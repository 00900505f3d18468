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
pub(super) use crate::widgets::merge::original_field_name;
use crate::widgets::merge::{Values, merge_current};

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

    /// Returns a password as it was typed, or `None` if it is empty.
    pub(super) fn password(&self, name: &str) -> Option<String> {
        Some(self.field_value(name).to_owned()).filter(|text| !text.is_empty())
    }

    /// Returns all values of a multi-value field.
    pub(super) fn all_values(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |field| field.0 == name).map(|field| field.1.as_str())
    }

    pub(super) fn all_values_owned(&self, name: &str) -> Vec<String> {
        self.all_values(name).map(str::to_owned).collect()
    }

    /// Returns the value of a field if the user edited it. An untouched field yields `None`, so
    /// that it does not overwrite a concurrent change.
    pub(super) fn changed_value(&self, name: &str) -> Option<String> {
        let text = self.field_value(name).trim();
        (text != self.field_value(&original_field_name(name))).then(|| text.to_owned())
    }

    /// Merges the fields that `current` names, as [`merge_current`] does.
    pub(super) fn merge_current(&mut self, view: &View, current: &Values) -> ApiResult<()> {
        let names = current.keys().flat_map(|name| [name.clone(), original_field_name(name)]);
        let names = Vec::from_iter(names.chain([original_field_name("")]));
        let mut form = Values::from_iter(self.0.extract_if(.., |(name, _)| names.contains(name)));
        let merged = merge_current(view.messages(), &mut form, current, &[]);
        self.0.extend(form);
        merged
    }

    /// Parses a field as a duration. Returns `None` if it is empty.
    pub(super) fn parse_duration_field(&self, name: &str) -> ApiResult<Option<Span>> {
        let Some(text) = self.non_empty_value(name) else { return Ok(None) };
        text.parse::<Span>().map(Some).map_err(|error| bad_request(error).at(name))
    }

    pub(super) fn return_page(&self) -> PermissionsPage {
        PermissionsPage::parse(self.field_value("from"))
    }
}

pub(super) struct RejectedForm {
    pub(super) form_name: String,
    pub(super) submitted: SubmittedFields,
    pub(super) error: ApiError,
    /// Whether a form on the page has already rendered the error.
    is_shown: AtomicBool,
}

impl RejectedForm {
    pub(super) fn new(form_name: String, submitted: SubmittedFields, error: ApiError) -> Self {
        Self { form_name, submitted, error, is_shown: AtomicBool::new(false) }
    }

    /// Returns the error with the input that it is about.
    fn field_error(&self) -> FieldError<'_> {
        let input = match self.error.field.as_deref() {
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

/// What the forms of one page share.
#[derive(Clone, Copy)]
pub(super) struct PageForms<'a> {
    /// The page to which they return.
    pub(super) page: &'a PermissionsPage,
    pub(super) rejected: Option<&'a RejectedForm>,
}

impl<'a> PageForms<'a> {
    /// Returns the renderer of the form with this name.
    pub(super) fn form(self, view: &'a View, form_name: &'a str) -> FormRenderer<'a> {
        let rejected = self.rejected.filter(|rejected| rejected.form_name == form_name);
        FormRenderer { view, form_name, return_page: self.page, rejected }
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
    /// Returns the value to show in a field: the submitted one if the form was rejected, otherwise
    /// `initial`.
    fn value_to_show(&self, name: &str, initial: &'a str) -> &'a str {
        self.rejected.map_or(initial, |rejected| rejected.submitted.field_value(name))
    }

    /// Returns whether the option `value` was selected in the rejected submission. Returns
    /// `initial` if the form has not been submitted.
    pub(super) fn is_selected(&self, name: &str, value: &str, initial: bool) -> bool {
        let Some(rejected) = self.rejected else { return initial };
        rejected.submitted.all_values(name).any(|selected| selected == value)
    }

    /// Returns the error of this form, and marks it as shown.
    fn error(&self) -> Option<FieldError<'a>> {
        let rejected = self.rejected?;
        rejected.is_shown.store(true, Ordering::Relaxed);
        Some(rejected.field_error())
    }

    /// Returns the HTML id of a field, for its label.
    pub(super) fn field_id(&self, name: &str) -> String {
        format!("{}-{name}", self.form_name)
    }

    /// Renders a text input. Its value is the initial one, which a rejected submission replaces.
    pub(super) fn render_input(&self, input: Input<'_>) -> Markup {
        let id = self.field_id(input.name);
        let refilled =
            Input { id: &id, value: self.value_to_show(input.name, input.value), ..input };
        html! {
            @if !input.value.is_empty() { (self.render_original(input.name, input.value)) }
            (refilled.render(self.view, self.error().as_ref()))
        }
    }

    /// Renders the hidden input that later shows whether the user has edited the field `name`.
    pub(super) fn render_original(&self, name: &str, initial: &str) -> Markup {
        let name = original_field_name(name);
        html! { input type="hidden" name=(name) value=(self.value_to_show(&name, initial)); }
    }

    /// Renders the inputs for the name and the comment of a user, group, role or pool.
    pub(super) fn render_name_and_comment(&self, name: &str, comment: Option<&str>) -> Markup {
        let labels = &self.view.messages().permissions;
        html! {
            (self.render_input(Input::new("name", labels.name, name).required()))
            (self.render_input(Input::new("comment", labels.comment, comment.unwrap_or_default())))
        }
    }

    /// Renders a password input, which is never refilled. `autocomplete` is its HTML attribute.
    pub(super) fn render_password_input(
        &self,
        name: &str,
        label: &str,
        help: &str,
        autocomplete: &str,
    ) -> Markup {
        let id = self.field_id(name);
        // Only the form that sets a password always needs one. A new user may have none, and only
        // some tokens need one.
        let is_required = self.form_name == "password";
        Input {
            id: &id,
            help,
            is_required,
            password: Some(autocomplete),
            ..Input::new(name, label, "")
        }
        .render(self.view, self.error().as_ref())
    }

    /// Renders a drop-down list of (value, label) pairs. `placeholder` is shown while nothing is
    /// selected.
    pub(super) fn render_select<'b>(
        &self,
        name: &str,
        label: &str,
        placeholder: &str,
        choices: impl IntoIterator<Item = (&'b str, &'b str)>,
    ) -> Markup {
        let id = self.field_id(name);
        let select = html! {
            select id=(id) name=(name) required aria-invalid=[FieldError::is_about(self.error().as_ref(), name).then_some("true")] {
                option value="" { (placeholder) }
                @for (value, shown) in choices {
                    option value=(value) data-key=(value) selected[self.is_selected(name, value, false)] { (shown) }
                }
            }
            (FieldError::render_at(self.view, self.error().as_ref(), name, &id))
        };
        render_field(&id, label, "", &select)
    }

    /// Renders checkboxes for (value, label) pairs. `is_on` selects those that are initially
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
            form.body method="post" action={ "/permissions/" (self.form_name) }
                data-whole[self.form_name.starts_with("set-") || self.form_name.ends_with("-quota")]
            {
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
