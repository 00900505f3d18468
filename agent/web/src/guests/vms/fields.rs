//! Renders and parses the hardware fields of the forms for VMs.
//!
//! The tables in [`peerage_api::guests::vms::fields`] give each field of a VM, disk or network card a
//! [`Control`]: its label, its kind of input, and what leaving it blank means. This module turns a
//! control into HTML, and the submitted text into a part of an API request.

use maud::{Markup, html};
use peerage_api::guests::vms::fields::{
    Blank, Control, DISK_SIZE, DeviceField, Input, Placement, VM_FIELDS, ValueError,
};
use peerage_api::guests::vms::{ByteSize, HardwareItem, VmHost};

use super::widgets::choices::Choices;
use super::widgets::entries::{Entries, EntryError};
use super::widgets::sizes::SIZE_FIELDS;
use super::widgets::{Group, Widgets};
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
    if let Some(listed) = control.choices()
        && let Some(choice) = listed.iter().find(|choice| choice.value == value)
    {
        return view.language.pick(choice.label);
    }
    value
}

/// Returns whether an edit form fills this control with the VM's current value. A drop-down list is
/// not prefilled, because the host may no longer offer that value. It starts on a blank option,
/// which leaves the value unchanged.
pub(super) fn is_prefilled(control: &Control) -> bool {
    !matches!(control.input, Input::Choice(_) | Input::Switch | Input::HostChoice(_))
}

/// Formats a size with rounding. A host's memory is rarely a whole number of any unit.
pub(super) fn format_rounded(size: ByteSize) -> String {
    peerage_api::ByteSize(size.0).to_binary_units()
}

impl Entries {
    /// Passes the text of the field `name` to `set`, which parses it and stores it in `request`.
    /// Does nothing if the field is blank.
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

    /// Renders each control with `render`. The rare ones are in a collapsed group, unless all are.
    pub(super) fn with_rare_folded(
        &self,
        controls: &[NamedControl],
        render: impl Fn(NamedControl) -> Markup,
    ) -> Markup {
        let (rare, common): (Vec<NamedControl>, Vec<NamedControl>) =
            controls.iter().partition(|(_, control)| control.placement == Placement::Rare);
        let render_all =
            |controls: &[NamedControl]| html! { @for &control in controls { (render(control)) } };
        if rare.is_empty() || common.is_empty() {
            return render_all(controls);
        }

        let view = self.view;
        let labels: Vec<&str> =
            rare.iter().map(|(_, control)| view.language.pick(control.label)).collect();
        let group = Group {
            title: view.messages().forms.advanced,
            about: &labels.join(view.messages().forms.separator),
            is_open: rare.iter().any(|(name, _)| self.is_invalid(name)),
        };
        html! { (render_all(&common)) (group.render(&render_all(&rare))) }
    }

    /// Renders the fields of a device. Those of an `existing` one show its values as the defaults.
    pub(super) fn device_fields<Options, Details>(
        &self,
        host: &VmHost,
        fields: &[&'static DeviceField<Options, Details>],
        existing: Option<&Details>,
    ) -> Markup {
        let controls: Vec<NamedControl> =
            fields.iter().map(|field| (field.name, &field.control)).collect();
        self.with_rare_folded(&controls, |(name, control)| {
            let field = fields.iter().find(|field| field.name == name);
            let current = match (field, existing) {
                (Some(field), Some(device)) => (field.get)(device),
                _ => None,
            };
            self.control_with_default(host, name, control, current.as_deref())
        })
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
            (Blank::Unset(meaning), _) => Some(language.pick(meaning).to_owned()),
            (_, Some(value)) => Some(self.default_label(value_label(self.view, control, value))),
            (Blank::Default(description), None) => {
                Some(self.default_label(language.pick(description)))
            }
            (Blank::FirstChoice, None) => None,
        };
        self.control(host, name, control, blank_label.as_deref())
    }

    /// Renders a text input or a drop-down list. `blank_label` becomes the placeholder of the
    /// input, or the first option of the list.
    pub(super) fn control(
        &self,
        host: &VmHost,
        name: &str,
        control: &Control,
        blank_label: Option<&str>,
    ) -> Markup {
        let language = self.view.language;
        let label = language.pick(control.label);
        let help = self.help_text(host, name, control).unwrap_or_default();
        let field = self.field(name, label).help(&help);

        let mut choices = match control.input {
            Input::Text | Input::Size(_) | Input::Number(_) => {
                let field = field.placeholder(blank_label.unwrap_or_default());
                return match SIZE_FIELDS.iter().find(|size| size.name == name) {
                    Some(size) => field.size(size),
                    None => field.input(),
                };
            }
            Input::Choice(_) | Input::Switch => {
                let mut translated = Choices::default();
                for choice in control.choices().unwrap_or_default() {
                    translated = translated.option(choice.value, language.pick(choice.label));
                }
                translated
            }
            Input::HostChoice(names_on) => Choices::from_names(&names_on(host)),
        };
        if let Some(label) = blank_label
            && !label.is_empty()
        {
            choices.prepend_blank(label);
        }
        field.select(&choices)
    }

    /// Returns the control's own help. A size or number without one states the host's limit.
    fn help_text(&self, host: &VmHost, name: &str, control: &Control) -> Option<String> {
        let labels = &self.view.messages().vms;
        // The disk size's own help explains units, but this form offers them in a list.
        if name == DISK_SIZE {
            return Some(labels.disk_size_help.to_owned());
        }
        if let Some(help) = control.help {
            return Some(self.view.language.pick(help).to_owned());
        }
        match control.input {
            Input::Size(limit_of) => Some((labels.at_most)(&format_rounded(limit_of(host)))),
            Input::Number(limit_of) => Some((labels.number_help)(limit_of(host))),
            _ => None,
        }
    }
}
