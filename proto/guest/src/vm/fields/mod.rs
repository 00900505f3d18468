//! How users enter and see the hardware fields of a VM and of its devices.
//!
//! The CLI derives its flags and tables from these descriptions, and the web UI its forms and rows.
//! The worker does not trust either, and checks each value again.

mod description;
mod devices;
mod settings;
mod table;
#[cfg(test)]
mod tests;
mod value;

pub use description::{Blank, Choice, Control, DeviceField, Input, Placement, Setter, VmField};
pub use devices::{CD_FIELDS, DISK_FIELDS, DISK_SIZE, NIC_FIELDS};
pub use table::VM_FIELDS;

pub use super::hardware::ValueError;
use super::hardware::item::HardwareItem;

/// Returns the fields that a row of the Hardware page shows.
pub fn fields_in_row(row: &HardwareItem) -> Vec<&'static VmField> {
    VM_FIELDS.iter().filter(|field| field.row == *row).collect()
}
