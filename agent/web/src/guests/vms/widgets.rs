//! The controls of the forms for VMs, which show what was entered, and an error at its field.

use std::cell::Cell;

use maud::{Markup, html};

use super::entries::{Entries, EntryError};
use crate::input::FieldError;
use crate::page::{render_checkbox, with_inline_code};
use crate::view::View;

/// The value and the label of an option.
pub(super) type Choice = (String, String);

/// Renders the controls of one form.
pub(super) struct Widgets<'w> {
    pub(super) view: &'w View,
    pub(super) entries: &'w Entries,
    error: Option<&'w EntryError>,
    /// Set once a field has rendered the error.
    is_error_shown: Cell<bool>,
}

/// Returns the `fixed` options, followed by one for each name.
pub(super) fn choices(fixed: &[(&str, &str)], names: &[String]) -> Vec<Choice> {
    let fixed = fixed.iter().map(|(value, label)| ((*value).to_owned(), (*label).to_owned()));
    fixed.chain(names.iter().map(|name| (name.clone(), name.clone()))).collect()
}

pub(super) fn render_warning(text: &Markup) -> Markup {
    html! { div.notice.warned { i.g.warn aria-hidden="true" {} p.break { (text) } } }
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

    fn is_invalid(&self, name: &str) -> bool {
        self.error.is_some_and(|error| error.field.as_deref() == Some(name))
    }

    /// Renders a text input with `if_empty` as its placeholder. The field `password` is masked, and
    /// is not filled in again.
    pub(super) fn input(&self, name: &str, label: &str, if_empty: &str, help: &str) -> Markup {
        let is_invalid = self.is_invalid(name);
        let is_secret = name == "password";
        let input_type = if is_secret { "password" } else { "text" };
        let autocomplete = if is_secret { "new-password" } else { "off" };
        let value = if is_secret { None } else { Some(self.entries.raw(name)) };
        let control = html! {
            input id={ "vm-" (name) } name=(name) type=(input_type) value=[value]
                placeholder=(if_empty) spellcheck="false" autocapitalize="off"
                autocomplete=(autocomplete) autofocus[is_invalid]
                aria-invalid=[is_invalid.then_some("true")] aria-describedby={ "help-" (name) };
        };
        self.field(name, label, help, &control)
    }

    pub(super) fn textarea(&self, name: &str, label: &str, help: &str) -> Markup {
        let is_invalid = self.is_invalid(name);
        let control = html! {
            textarea id={ "vm-" (name) } name=(name) rows="3" spellcheck="false"
                autofocus[is_invalid] aria-invalid=[is_invalid.then_some("true")]
                aria-describedby={ "help-" (name) }
            {
                (self.entries.raw(name))
            }
        };
        html! { div.wide { (self.field(name, label, help, &control)) } }
    }

    pub(super) fn select(&self, name: &str, label: &str, options: &[Choice], help: &str) -> Markup {
        let is_invalid = self.is_invalid(name);
        let control = html! {
            select id={ "vm-" (name) } name=(name) autofocus[is_invalid]
                aria-invalid=[is_invalid.then_some("true")] aria-describedby={ "help-" (name) }
            {
                @for (value, label) in options {
                    option value=(value) selected[value == self.entries.raw(name)] { (label) }
                }
            }
        };
        self.field(name, label, help, &control)
    }

    pub(super) fn checkbox(&self, name: &str, label: &str, help: &str) -> Markup {
        render_checkbox(name, label, help, self.entries.is_on(name))
    }

    /// Renders a control with its label, its help, and the error if that is about this field.
    pub(super) fn field(&self, name: &str, label: &str, help: &str, control: &Markup) -> Markup {
        let labels = &self.view.messages().forms;
        let is_required = matches!(name, "name" | "image");
        let error = match self.error {
            Some(rejection) if self.is_invalid(name) => {
                Some(FieldError::at(name, &rejection.error))
            }
            _ => None,
        };
        if error.is_some() {
            self.is_error_shown.set(true);
        }
        html! {
            div.field {
                label for={ "vm-" (name) } {
                    (label)
                    @if is_required { (labels.space) em { (labels.required) } }
                }
                (control)
                div id={ "help-" (name) } {
                    (FieldError::render_at(self.view, error.as_ref(), name, name))
                    @if !help.is_empty() { p.help { (with_inline_code(help)) } }
                }
            }
        }
    }

    /// Returns whether any of these fields has an entry or the error, and so must not be collapsed.
    pub(super) fn is_any_used(&self, names: &[&str]) -> bool {
        names.iter().any(|name| self.is_invalid(name) || !self.entries.raw(name).is_empty())
    }
}

/// Renders a part of a form that can be collapsed.
pub(super) fn render_group(title: &str, about: &str, is_open: bool, fields: &Markup) -> Markup {
    html! {
        details.advanced open[is_open] {
            summary { b { (title) } " " small { (about) } }
            div.body.fields.two { (fields) }
        }
    }
}
