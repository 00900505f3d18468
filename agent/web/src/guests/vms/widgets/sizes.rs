//! The sizes of memory and of a new disk, each entered as a number and a unit from a list.

use peerage_api::guests::vms::fields::DISK_SIZE;

use super::entries::Entries;

pub(crate) struct SizeField {
    /// The names of the number and of the unit in the form.
    pub(crate) name: &'static str,
    pub(crate) unit_name: &'static str,
    pub(crate) units: &'static [&'static str],
    /// The unit that Proxmox VE has for this field.
    default_unit: &'static str,
}

pub(crate) static SIZE_FIELDS: [SizeField; 2] = [
    SizeField {
        name: "memory",
        unit_name: "memory_unit",
        units: &["MiB", "GiB"],
        default_unit: "MiB",
    },
    SizeField {
        name: DISK_SIZE,
        unit_name: "size_unit",
        units: &["MiB", "GiB", "TiB"],
        default_unit: "GiB",
    },
];

impl Entries {
    pub(crate) fn unit_of(&self, size: &SizeField) -> &'static str {
        let chosen = size.units.iter().find(|unit| **unit == self.raw(size.unit_name));
        chosen.copied().unwrap_or(size.default_unit)
    }

    /// Moves the unit of each size from its text to its list, if the list has that unit.
    pub(crate) fn split_units(&mut self) {
        for size in &SIZE_FIELDS {
            if let Some(text) = self.text(size.name)
                && let Some((number, unit)) = text.split_once(' ')
                && size.units.contains(&unit)
            {
                self.set(size.name, number);
                self.set(size.unit_name, unit);
            }
        }
    }

    /// Appends the chosen unit to each size that is only a number. A unit that was typed stays.
    pub(crate) fn append_units(&mut self) {
        for size in &SIZE_FIELDS {
            if let Some(number) = self.text(size.name)
                && number.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.')
            {
                let unit = self.unit_of(size);
                self.set(size.name, format!("{number} {unit}"));
            }
        }
    }
}
