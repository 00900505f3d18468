//! The inputs of the forms for VMs.
//!
//! When a submission is rejected, its form is rendered again. Each input then shows what the user
//! had entered, and the error appears at the field that it is about, or else above the form.

pub(crate) mod choices;
pub(crate) mod entries;
mod kept_password;
mod pool_field;
pub(crate) mod row_action;
pub(crate) mod sizes;

use std::cell::Cell;

use maud::{Markup, html};

use self::choices::{Choice, Choices};
use self::entries::{Entries, EntryError};
use self::kept_password::render_kept_password;
use self::sizes::SizeField;
use crate::page::{render_checkbox, with_inline_code};
use crate::view::View;
use crate::widgets::input::FieldError;

/// The fields whose label says "required", in every form that has them.
const REQUIRED_FIELDS: [&str; 2] = ["name", "image"];

/// Renders the controls of one form.
pub(super) struct Widgets<'w> {
    pub(super) view: &'w View,
    pub(super) entries: &'w Entries,
    error: Option<&'w EntryError>,
    /// Set once a field has rendered the error.
    is_error_shown: Cell<bool>,
}

/// A builder for one labelled field. It ends with the method for the kind of control, as in
/// `widgets.field("name", label).help(help).input()`.
#[derive(Clone, Copy)]
pub(super) struct Field<'f> {
    widgets: &'f Widgets<'f>,
    name: &'f str,
    label: &'f str,
    help: &'f str,
    placeholder: &'f str,
    is_required: bool,
}

pub(super) fn render_warning(text: &Markup) -> Markup {
    html! { div.notice.warned { i.g.warn aria-hidden="true" {} p.break { (text) } } }
}

/// Renders a warning for each of these messages of the API.
pub(super) fn render_warnings(view: &View, messages: &[String]) -> Markup {
    html! { @for message in messages { (render_warning(&view.render_message(message))) } }
}

/// Renders a warning of several paragraphs.
pub(super) fn render_advice(paragraphs: &Markup) -> Markup {
    html! { div.notice.warned { i.g.warn aria-hidden="true" {} div.break { (paragraphs) } } }
}

impl<'w> Widgets<'w> {
    /// Renders a form. The error goes above the form, unless one of the fields shows it.
    pub(super) fn render_form(
        view: &'w View,
        entries: &'w Entries,
        error: Option<&'w EntryError>,
        render: impl FnOnce(&Self) -> Markup,
    ) -> Markup {
        let widgets = Self { view, entries, error, is_error_shown: Cell::new(false) };
        let form = render(&widgets);
        match error {
            Some(rejection) if !widgets.is_error_shown.get() => html! {
                (view.render_error(&rejection.error))
                (form)
            },
            _ => form,
        }
    }

    /// Returns "Default (value)".
    pub(super) fn default_label(&self, value: &str) -> String {
        (self.view.messages().forms.default)(value)
    }

    pub(super) fn is_invalid(&self, name: &str) -> bool {
        self.error.is_some_and(|error| error.about(name).is_some())
    }

    /// Starts the field that is submitted as `name`.
    pub(super) fn field<'f>(&'f self, name: &'f str, label: &'f str) -> Field<'f> {
        let is_required = REQUIRED_FIELDS.contains(&name);
        Field { widgets: self, name, label, help: "", placeholder: "", is_required }
    }

    /// Returns whether any of these fields has an entry or the error, and so must not be collapsed.
    pub(super) fn has_entry_or_error(&self, names: &[&str]) -> bool {
        names.iter().any(|name| self.is_invalid(name) || !self.entries.raw(name).is_empty())
    }
}

impl<'f> Field<'f> {
    pub(super) fn help(self, help: &'f str) -> Self {
        Self { help, ..self }
    }

    /// Makes the label say "required".
    pub(super) fn required(self) -> Self {
        Self { is_required: true, ..self }
    }

    /// Renders an input of a type that the browser has a picker for, such as `number` or `time`.
    pub(super) fn typed_input(self, input_type: &str) -> Markup {
        let Self { widgets, name, .. } = self;
        let is_invalid = widgets.is_invalid(name);
        let control = html! {
            input id={ "vm-" (name) } name=(name) type=(input_type) value=(widgets.entries.raw(name))
                min=[(input_type == "number").then_some(0)] autofocus[is_invalid]
                aria-invalid=[is_invalid.then_some("true")] aria-describedby={ "help-" (name) };
        };
        self.wrap_control(&control)
    }

    /// Sets the text that a text input shows while it is empty.
    pub(super) fn placeholder(self, placeholder: &'f str) -> Self {
        Self { placeholder, ..self }
    }

    /// Renders a text input. The field `password` is masked, and is not filled in again.
    pub(super) fn input(self) -> Markup {
        let Self { widgets, name, placeholder, .. } = self;
        let is_invalid = widgets.is_invalid(name);
        let is_secret = name == "password";
        let input_type = if is_secret { "password" } else { "text" };
        let autocomplete = if is_secret { "new-password" } else { "off" };
        let value = if is_secret { None } else { Some(widgets.entries.raw(name)) };
        let control = html! {
            input id={ "vm-" (name) } name=(name) type=(input_type) value=[value]
                placeholder=(placeholder) spellcheck="false" autocapitalize="off"
                autocomplete=(autocomplete) autofocus[is_invalid]
                aria-invalid=[is_invalid.then_some("true")] aria-describedby={ "help-" (name) };
            @if is_secret { (render_kept_password(widgets.view, widgets.entries, is_invalid)) }
        };
        self.wrap_control(&control)
    }

    /// Renders an input for a number, beside the list of its units.
    pub(super) fn size(self, size: &SizeField) -> Markup {
        let Self { widgets, name, label, placeholder, .. } = self;
        let is_invalid = widgets.is_invalid(name);
        let chosen_unit = widgets.entries.unit_of(size);
        let control = html! {
            div.with-unit {
                // With `type="number"`, the browser would report its own errors, one at a time.
                input id={ "vm-" (name) } name=(name) type="text" inputmode="decimal"
                    value=(widgets.entries.raw(name)) placeholder=(placeholder) autocomplete="off"
                    autofocus[is_invalid] aria-invalid=[is_invalid.then_some("true")]
                    aria-describedby={ "help-" (name) };
                select name=(size.unit_name) aria-label=((widgets.view.messages().vms.unit_of)(label)) {
                    @for unit in size.units { option selected[*unit == chosen_unit] { (unit) } }
                }
            }
        };
        self.wrap_control(&control)
    }

    pub(super) fn textarea(self) -> Markup {
        let Self { widgets, name, .. } = self;
        let is_invalid = widgets.is_invalid(name);
        let control = html! {
            textarea id={ "vm-" (name) } name=(name) rows="3" spellcheck="false"
                autofocus[is_invalid] aria-invalid=[is_invalid.then_some("true")]
                aria-describedby={ "help-" (name) }
            {
                (widgets.entries.raw(name))
            }
        };
        html! { div.wide { (self.wrap_control(&control)) } }
    }

    pub(super) fn select(self, choices: &Choices) -> Markup {
        let Self { widgets, name, .. } = self;
        let is_invalid = widgets.is_invalid(name);
        let control = html! {
            select id={ "vm-" (name) } name=(name) autofocus[is_invalid]
                aria-invalid=[is_invalid.then_some("true")] aria-describedby={ "help-" (name) }
            {
                @for Choice { value, label } in &choices.options {
                    option value=(value) selected[value == widgets.entries.raw(name)] { (label) }
                }
            }
        };
        self.wrap_control(&control)
    }

    pub(super) fn checkbox(self) -> Markup {
        let Self { widgets, name, label, help, .. } = self;
        render_checkbox(name, label, help, widgets.entries.is_on(name))
    }

    /// Surrounds a control with its label and help. If the form's error is about this field, it is
    /// rendered here and marked as shown, so that [`Widgets::render_form`] does not repeat it.
    pub(super) fn wrap_control(self, control: &Markup) -> Markup {
        let Self { widgets, name, label, help, is_required, .. } = self;
        let labels = &widgets.view.messages().forms;
        let mut error = None;
        if let Some(rejection) = widgets.error
            && let Some(own_error) = rejection.about(name)
        {
            error = Some(FieldError::at(name, own_error));
            // `own_error` may be one of the `others`. Only the main error can go above the form.
            if rejection.field.as_deref() == Some(name) {
                widgets.is_error_shown.set(true);
            }
        }
        html! {
            div.field {
                label for={ "vm-" (name) } {
                    (label)
                    @if is_required { (labels.space) em { (labels.required) } }
                }
                (control)
                div id={ "help-" (name) } {
                    (FieldError::render_at(widgets.view, error.as_ref(), name, name))
                    @if !help.is_empty() { p.help { (with_inline_code(help)) } }
                }
            }
        }
    }
}

/// A part of a form that can be collapsed.
pub(super) struct Group<'g> {
    pub(super) title: &'g str,
    /// A summary of the contents, which is shown beside the title.
    pub(super) about: &'g str,
    pub(super) is_open: bool,
}

impl Group<'_> {
    pub(super) fn render(&self, fields: &Markup) -> Markup {
        html! {
            details.advanced open[self.is_open] {
                summary { b { (self.title) } " " small { (self.about) } }
                div.body.fields.two { (fields) }
            }
        }
    }
}
