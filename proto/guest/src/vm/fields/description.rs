//! The types that describe a hardware field, such as a VM's memory. The CLI builds its flags from
//! these descriptions, and the web UI its forms. A [`Help`] is a text in English and Chinese.

use peerage_settings::Help;

use crate::vm::details::{VmDetails, VmHost};
use crate::vm::hardware::ValueError;
use crate::vm::hardware::item::HardwareItem;
use crate::vm::options::{VmChanges, VmOptions};
use crate::vm::size::ByteSize;

/// A field of the VM as a whole.
pub struct VmField {
    /// Its identity, which is also its name in requests and forms.
    pub item: HardwareItem,
    /// The row of the Hardware page that shows it: its own item, or that of a related field.
    pub row: HardwareItem,
    /// Its flag, without the dashes.
    pub flag: &'static str,
    /// What the help calls the flag's value.
    pub value_name: &'static str,
    /// Its control in forms.
    pub control: Control,
    /// Sets it for a new VM.
    pub create: Setter<VmOptions>,
    /// Changes it. `None` if a VM keeps it for life.
    pub change: Option<Setter<VmChanges>>,
    /// Returns its value as users enter it, or `None` if it is not set.
    pub get: fn(&VmDetails) -> Option<String>,
}

/// How a field gets into a request.
pub struct Setter<Request> {
    /// The help of its flag.
    pub help: &'static str,
    /// Parses a value into the request.
    pub set: fn(&mut Request, &str) -> Result<(), ValueError>,
}

/// A field of a disk, a network card or a CD drive.
pub struct DeviceField<Options, Details> {
    /// Its name in requests, and its key in `,KEY=VALUE` on the command line.
    pub key: &'static str,
    /// Its name in forms and errors. The Create form has all fields, so no field of the VM or of
    /// another device may have this name.
    pub name: &'static str,
    /// Its control in forms.
    pub control: Control,
    /// Parses a value into the device's options.
    pub set: fn(&mut Options, &str) -> Result<(), ValueError>,
    /// Returns its value as users enter it, or `None` if it is not set.
    pub get: fn(&Details) -> Option<String>,
}

/// The control of a field in a form.
pub struct Control {
    /// Its label.
    pub label: Help,
    /// The text below it. Without one, a control with a limit states the limit.
    pub help: Option<Help>,
    /// What it accepts.
    pub input: Input,
    /// What it means to give no value.
    pub blank: Blank,
    /// Where the Create form has it.
    pub placement: Placement,
    /// A value so ordinary that an overview of the VM leaves it out.
    pub usual: Option<&'static str>,
}

impl Control {
    /// Returns the values of a control that has a fixed list of them.
    pub fn choices(&self) -> Option<&'static [Choice]> {
        match self.input {
            Input::Choice(choices) => Some(choices),
            Input::Switch => Some(SWITCH),
            _ => None,
        }
    }

    /// Returns a field's value, unless it is the [usual](Self::usual) one.
    pub fn notable(&self, value: Option<String>) -> Option<String> {
        value.filter(|value| Some(value.as_str()) != self.usual)
    }
}

const SWITCH: &[Choice] = &[
    Choice { value: "true", label: translated("Yes", "是") },
    Choice { value: "false", label: translated("No", "否") },
];

pub(super) const fn translated(english: &'static str, chinese: &'static str) -> Help {
    Help { english, chinese }
}

/// Returns a text that is the same in every language.
pub(super) const fn literal(text: &'static str) -> Help {
    translated(text, text)
}

/// Returns a choice whose label is the same in every language.
pub(super) const fn choice(value: &'static str, label: &'static str) -> Choice {
    Choice { value, label: literal(label) }
}

/// What a control accepts.
#[derive(Clone, Copy)]
pub enum Input {
    /// Any text that the field can parse.
    Text,
    /// A size, up to this limit of the host.
    Size(fn(&VmHost) -> ByteSize),
    /// A whole number, up to this limit of the host.
    Number(fn(&VmHost) -> u32),
    /// On or off.
    Switch,
    /// One of these values.
    Choice(&'static [Choice]),
    /// One of the names that the host offers.
    HostChoice(fn(&VmHost) -> Vec<String>),
}

/// One of the values of a field.
pub struct Choice {
    /// The value, as in JSON.
    pub value: &'static str,
    /// Its label.
    pub label: Help,
}

/// What it means to give no value for a field.
#[derive(Clone, Copy)]
pub enum Blank {
    /// A new VM or device gets a default, which the text describes. An existing one is unchanged.
    Default(Help),
    /// The field is cleared. The text describes the result, such as "No VLAN".
    Unset(Help),
    /// The first choice is preselected, so there is always a value.
    FirstChoice,
}

/// Where the Create form has a field.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Placement {
    /// Always visible, at this position among the fields of its table.
    Common(u8),
    /// In the collapsed group Advanced.
    Advanced,
    /// In the collapsed group for what mostly VMs from other hypervisors need.
    Rare,
}
