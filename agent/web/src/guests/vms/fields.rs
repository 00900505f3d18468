//! Renders and parses the hardware fields of the forms for VMs.
//!
//! The tables in [`peerage_api::vms::fields`] give each field of a VM, disk or network card a
//! [`Control`]: its label, its kind of input, and what leaving it blank means. This module turns a
//! control into HTML, and the submitted text into a part of an API request.

use maud::{Markup, html};
use peerage_api::vms::fields::{
    Blank, Control, DeviceField, Input, Placement, VM_FIELDS, ValueError,
};
use peerage_api::vms::{ByteSize, HardwareItem, VmHost};

use super::choices::Choices;
use super::entries::{Entries, EntryError};
use super::widgets::Widgets;
use crate::view::View;

/// The control of a field, with its name in the form.
pub(super) type NamedControl = (&'static str, &'static Control);

pub(super) fn vm_controls() -> Vec<NamedControl> {
    VM_FIELDS.iter().map(|field| (field.item.as_str(), &field.control)).collect()
}

pub(super) fn device_controls<O, D>(fields: &'static [DeviceField<O, D>]) -> Vec<NamedControl> {
    fields.iter().map(|field| (field.name, &field.control)).collect()
}

/// Returns the translated label of a part of a VM. The label of a disk or card is its name.
pub(super) fn item_label<'i>(view: &View, item: &'i HardwareItem) -> &'i str {
    if let Some(field) = VM_FIELDS.iter().find(|field| field.item == *item) {
        return view.language.pick(field.control.label);
    }
    match item {
        HardwareItem::Boot => view.messages().vms.boot,
        HardwareItem::Cdrom => view.messages().vms.cdrom,
        other => other.as_str(),
    }
}

/// Returns the label of a row of the Hardware page, which is also the heading of its form.
pub(super) fn row_label<'i>(view: &View, row: &'i HardwareItem) -> &'i str {
    match row {
        HardwareItem::Cores => view.messages().vms.processors,
        other => item_label(view, other),
    }
}

/// Returns the label of a choice, or else the value itself.
pub(super) fn value_label<'v>(view: &View, control: &Control, value: &'v str) -> &'v str {
    if let Input::Choice(listed) = control.input
        && let Some(choice) = listed.iter().find(|choice| choice.value == value)
    {
        return view.language.pick(choice.label);
    }
    value
}

/// Returns whether the form that changes a field of a VM starts with its value. A list starts
/// with an option that keeps the value instead, since the host may no longer offer that value.
pub(super) fn is_prefilled(control: &Control) -> bool {
    !matches!(control.input, Input::Choice(_) | Input::HostChoice(_))
}

/// Formats a size with rounding. A host's memory is rarely a whole number of any unit.
pub(super) fn format_rounded(size: ByteSize) -> String {
    peerage_api::ByteSize(size.0).to_binary_units()
}

impl Entries {
    /// Parses the entry `name` into a request, unless it is blank.
    pub(super) fn parse_into<R>(
        &self,
        view: &View,
        name: &'static str,
        set: fn(&mut R, &str) -> Result<(), ValueError>,
        request: &mut R,
    ) -> Result<(), EntryError> {
        let Some(text) = self.text(name) else { return Ok(()) };
        set(request, &text).map_err(|why| match why {
            ValueError::Number(_) => EntryError::at(name, view.messages().vms.enter_number),
            ValueError::VlanTag => EntryError::at(name, view.messages().vms.enter_tag),
            other => EntryError::at(name, other),
        })
    }
}

impl Widgets<'_> {
    /// Renders those of the controls that the Create form always shows.
    pub(super) fn common_controls(&self, host: &VmHost, mut controls: Vec<NamedControl>) -> Markup {
        controls.retain(|(_, control)| control.placement != Placement::Advanced);
        controls.sort_by_key(|(_, control)| control.placement);
        self.controls_with_defaults(host, &controls)
    }

    /// Renders the controls for a new VM or device.
    pub(super) fn controls_with_defaults(
        &self,
        host: &VmHost,
        controls: &[NamedControl],
    ) -> Markup {
        html! {
            @for (name, control) in controls {
                (self.control_with_default(host, name, control, None))
            }
        }
    }

    /// Renders a control that says what leaving it blank means. `known_default` replaces the
    /// table's description of the default.
    pub(super) fn control_with_default(
        &self,
        host: &VmHost,
        name: &str,
        control: &Control,
        known_default: Option<&str>,
    ) -> Markup {
        let language = self.view.language;
        let blank_label = match (control.blank, known_default) {
            (Blank::Unset(meaning), _) => language.pick(meaning).to_owned(),
            (_, Some(value)) => self.default_label(value_label(self.view, control, value)),
            (Blank::Default(description), None) => self.default_label(language.pick(description)),
            (Blank::FirstChoice, None) => String::new(),
        };
        self.control(host, name, control, &blank_label)
    }

    /// Renders a control with `blank_label` as its placeholder, or as its first option.
    pub(super) fn control(
        &self,
        host: &VmHost,
        name: &str,
        control: &Control,
        blank_label: &str,
    ) -> Markup {
        let language = self.view.language;
        let labels = &self.view.messages().vms;
        let label = language.pick(control.label);
        let help = match (control.help, control.input) {
            (Some(help), _) => language.pick(help).to_owned(),
            (None, Input::Size(limit)) => (labels.size_help)(&format_rounded(limit(host))),
            (None, Input::Number(limit)) => (labels.number_help)(limit(host)),
            (None, _) => String::new(),
        };

        let field = self.field(name, label).help(&help);
        let mut choices = Choices::default();
        match control.input {
            Input::Text | Input::Size(_) | Input::Number(_) => {
                return field.placeholder(blank_label).input();
            }
            Input::Choice(listed) => {
                for choice in listed {
                    choices = choices.option(choice.value, language.pick(choice.label));
                }
            }
            Input::HostChoice(offered) => choices = choices.names(&offered(host)),
        }
        if !blank_label.is_empty() {
            choices.prepend_blank(blank_label);
        }
        field.select(&choices)
    }
}
